"""A tiny run of each model family, in this process: sums, one round, scores, samples and a prediction."""

import hashlib
from typing import NamedTuple

import numpy as np

import neurofed
from neurofed.local_fleet import LocalData
from neurofed.options import spec
from neurofed.simulation import run as simulation
from neurofed.v1.control_pb2 import RunSpec
from server.sums.steps import apply_steps
from support.backbones import write_tiny_resnet
from support.common import need
from support.esrgan_source import write_tiny_esrgan
from support.folders import write_folder, write_image, write_image_pair, write_parts, write_recording, write_video
from support.imdn_source import write_tiny_imdn
from support.tiny_clip import write_tiny_clip
from support.tiny_resnet18 import WIDTH, write_tiny_resnet18
from worker.trainer import LocalOptions, Trainer
from workloads.own_data import OwnData, list_examples
from workloads.training.parameters import load_state, state_arrays

SOURCES = {
    "RESNET": lambda folder: write_tiny_resnet(folder / "resnet.safetensors"),
    "RESNET18": write_tiny_resnet18,
    "CLIP": write_tiny_clip,
    "ESRGAN": lambda folder: write_tiny_esrgan(folder / "esrgan.safetensors"),
    "IMDN": lambda folder: write_tiny_imdn(folder / "imdn.safetensors"),
}
"""What writes the file for which a value in `TinyRun.settings` stands."""


class TinyRun(NamedTuple):
    preset: str
    write: object
    settings: str = ""


CLASSES = "classes=left,right"
TINY_RUNS = {
    "image-classification from-scratch": TinyRun("traffic-signs", write_image, f"{CLASSES} partition=iid width=0.1"),
    "image-classification pretrained": TinyRun("pretrained", write_image, f"{CLASSES} backbone=RESNET size=32"),
    "image-classification fine-tuned": TinyRun("fine-tuned", write_image, f"{CLASSES} backbone=RESNET size=32"),
    "image-classification resnet18": TinyRun("resnet18", write_image, f"{CLASSES} weights=RESNET18 width={WIDTH}"),
    "image-classification resnet18-counts": TinyRun(
        "resnet18-counts", write_image, f"{CLASSES} weights=RESNET18 width={WIDTH}"
    ),
    "super-resolution unet": TinyRun("tiny", write_image, "own_patches=1"),
    "super-resolution photos": TinyRun("photos", write_image, "size=32"),
    "super-resolution perceptual": TinyRun("perceptual", write_image, "backbone=ESRGAN size=32"),
    "super-resolution fast": TinyRun("fast", write_image, "size=32"),
    "super-resolution pretrained": TinyRun("pretrained", write_image_pair, "size=32 backbone=IMDN"),
    "tclsta two-streams": TinyRun("tiny", write_video, CLASSES),
    "tclsta motion-only": TinyRun("tiny", write_recording, f"{CLASSES} streams=motion model=nmnist width=0.1"),
    "tclsta events": TinyRun("events", write_recording, f"{CLASSES} channels=4"),
    "tclsta pretrained": TinyRun("pretrained", write_video, f"{CLASSES} backbone=RESNET size=32 frames=4"),
    "tclsta fine-tuned": TinyRun("fine-tuned", write_video, f"{CLASSES} backbone=RESNET size=32 frames=3"),
    "tclsta fused": TinyRun("fused", write_video, f"{CLASSES} backbone=RESNET size=32 frames=3 frozen_backbone=hog"),
    "tclsta loose": TinyRun("loose", write_video, f"{CLASSES} backbone=RESNET size=16 frames=3"),
    "video-captioning from-scratch": TinyRun("tiny", write_video),
    "video-captioning pretrained": TinyRun("pretrained", write_video, "backbone=RESNET size=32 min_count=1"),
    "video-captioning clip": TinyRun("clip", write_video, "backbone=CLIP text_tower=CLIP size=64 min_count=1"),
}
"""By workload and family."""


def describe_run(case, folder):
    """A run on the private data `own`."""
    tiny = TINY_RUNS[case]
    settings = dict(pair.split("=") for pair in tiny.settings.split())
    settings |= {name: str(SOURCES[value](folder)) for name, value in settings.items() if value in SOURCES}
    run = spec.default_spec()
    run.MergeFrom(RunSpec(workload=case.split()[0], preset=tiny.preset, settings=settings, data="own"))
    run.MergeFrom(RunSpec(seed=5, rounds=2, local_steps=2))
    return run


def create_trainer(case, folder, **settings):
    """A worker's trainer with four private training examples and two test examples."""
    run = describe_run(case, folder)
    run.settings.update(settings)
    trainer = Trainer(spec.to_run_config(run), "core20_28nm")
    write_folder(folder / "own", TINY_RUNS[case].write, 4, 2)
    trainer.use_own_data(OwnData(folder / "own", list_examples(folder / "own", trainer.layout)))
    return trainer


def train_one_round(trainer):
    """The network after its sums and a round."""
    task = trainer.task
    network = task.build_model()
    task.calibrate(network)

    def collect(step, _size, tensors):
        return trainer.compute_sums(tensors, step, 0, 1, lambda *_: None)

    if (sums := task.sums()) and sums.before_training:
        apply_steps(task, network, collect, is_trained=False, validates=True)
    load_state(network, trainer.train(state_arrays(network), 0, 1, 1, lambda *_: None).arrays)
    return network


def assert_whole_run_completes(case, folder, device):
    """A simulation of one round, with three workers and test data on the aggregator."""
    if not case.startswith(("image", "super")):
        need("av", "video")
    run = describe_run(case, folder)
    run.workers, run.rounds, run.local_steps = 3, 1, 1
    data = LocalData("own", write_parts(folder / "parts", TINY_RUNS[case].write, [4, 4, 4], test_data=True))
    options = simulation.SimulationOptions(run.workers, (run.chip,))
    simulation.train(simulation.begin(folder / "run", run, options, data), options, data=data, devices=(device,))
    report = neurofed.open_run(folder / "run").report
    assert report["state"] == "completed", report["reason"]
    assert not [note for note in report["notes"] if "device" in note]
    assert report["rounds"][-1]["updates"] == run.workers


def digest_weights(network):
    digest = hashlib.sha256()
    for name, array in sorted(state_arrays(network).items()):
        digest.update(name.encode() + np.ascontiguousarray(array).tobytes())
    return digest.hexdigest()


def train_first_round(trainer, *, describes_step=True):
    network = trainer.task.build_model()
    trainer.task.calibrate(network)
    options = LocalOptions(describes_step=describes_step)
    return trainer.train(state_arrays(network), 0, 1, 1, lambda *_: None, options=options)

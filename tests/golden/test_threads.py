"""One seed gives one model, with any number of threads."""

import numpy as np
import pytest
import torch
from support.backbones import write_tiny_resnet
from support.folders import write_image, write_parts, write_recording, write_video
from threadpoolctl import threadpool_limits

import neurofed
from neuro_engine.engines import dispatch
from neuro_engine.layers import SpikingConv2d
from neuro_engine.threads import borrow_torch_threads, count_threads, use_threads
from neurofed.local_fleet import LocalData
from neurofed.simulation import run as simulation

CLIPS = {"train_clips": 12, "test_clips": 4}
BACKBONE = {"backbone": None, "size": 32}
RUNS = {
    "changing-world tiny": (None, {}),
    "image-classification small": (write_image, {}),
    "image-classification traffic-signs": (write_image, {}),
    "image-classification pretrained": (write_image, BACKBONE),
    "image-classification fine-tuned": (write_image, {**BACKBONE, "size": 64}),
    "interpolation tiny": (write_image, {"size": 32}),
    "super-resolution tiny": (write_image, {}),
    "super-resolution photos": (None, {"data": "leaves", "images": 3}),
    "tclsta tiny": (None, CLIPS),
    "tclsta events": (write_recording, {}),
    "tclsta fused": (write_video, {**BACKBONE, "frozen_backbone": "hog"}),
    "tclsta pretrained": (write_video, BACKBONE),
    "video-captioning tiny": (write_video, {}),
    "video-captioning pretrained": (write_video, {**BACKBONE, "min_count": 1}),
    "video-classification small": (None, CLIPS),
}
"""By workload and preset: what writes the private examples, and settings."""
CI_RUNS = ("image-classification pretrained", "super-resolution tiny", "tclsta events", "video-classification small")


@pytest.fixture(autouse=True)
def restore_threads():
    before = torch.get_num_threads()
    yield
    use_threads(1)
    torch.set_num_threads(before)


@pytest.mark.slow
@pytest.mark.parametrize(
    "case", [pytest.param(case, marks=[pytest.mark.drill] * (case not in CI_RUNS)) for case in RUNS]
)
def test_one_and_three_threads_give_the_same_model(case, tmp_path, monkeypatch):
    workload, preset = case.split()
    write, settings = RUNS[case]
    if "backbone" in settings:
        settings = {**settings, "backbone": write_tiny_resnet(tmp_path / "tiny.safetensors")}
    settings = {f"workload.{name}": str(value) for name, value in settings.items()}
    data = write and LocalData("own", write_parts(tmp_path / "parts", write, (8, 8, 8)))
    digests = []
    for threads in (1, 3):
        for cache in ("NEUROFED_EXAMPLE_CACHE", "NEUROFED_FROZEN_CACHE"):
            monkeypatch.setenv(cache, str(tmp_path / f"cache-{threads}"))
        run = neurofed.run_spec(
            workload, preset=preset, workers=3, rounds=1, local_steps=2, data="own" if data else "", settings=settings
        )
        options = simulation.SimulationOptions(3, (run.chip,))
        folder = tmp_path / f"run-{threads}"
        torch.set_num_threads(threads)
        simulation.train(simulation.begin(folder, run, options, data), options, data=data, own_process=False)
        assert torch.get_num_threads() == threads
        report = neurofed.open_run(folder).report
        assert report["state"] == "completed", report["reason"]
        digests.append([view["model_sha256"] for view in report["rounds"]])
    assert all(digests[0])
    assert digests[0] == digests[1] != []


def test_a_dense_layer_in_parts_has_the_gradients_of_the_whole_and_the_same_bits_on_any_threads(monkeypatch):
    torch.manual_seed(0)
    layer = SpikingConv2d(8, 8, 3, 1, 2, dilation=2, analog_input=True)
    x = torch.randn(1, 7, 8, 32, 32, requires_grad=True)

    def compute(threads):
        use_threads(threads)
        current = layer.current(x)
        return current, *torch.autograd.grad(current.square().mean(), (x, layer.weight))

    whole = compute(1)
    monkeypatch.setattr(dispatch, "_MIN_PART_OPS", 1)
    torch.testing.assert_close(compute(1), whole)
    assert all(map(torch.equal, compute(1), compute(3)))


def test_the_engines_get_the_threads_that_torch_lends():
    torch.set_num_threads(3)
    with borrow_torch_threads(), borrow_torch_threads():
        assert (torch.get_num_threads(), count_threads()) == (1, 3)
    assert torch.get_num_threads() == 3


def test_numpy_gives_the_products_of_one_thread_while_a_run_trains():
    """The reader of videos makes such a product."""
    shares, changes = (np.random.default_rng(0).random(shape, np.float32) for shape in ((16, 90), (90, 149**2)))
    with threadpool_limits(1, "blas"):
        wanted = shares @ changes
    with threadpool_limits(3, "blas"), borrow_torch_threads():
        assert np.array_equal(shares @ changes, wanted)

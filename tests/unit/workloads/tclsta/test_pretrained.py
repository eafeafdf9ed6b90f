"""TCLSTA's presets `pretrained` and `clip`, with tiny backbones, on squares that move left or right."""

import io
import shutil

import numpy as np
import pytest
from PIL import Image
from support.backbones import write_tiny_resnet
from support.folders import write_folder, write_video
from support.tiny_clip import write_tiny_clip

import neurofed
from neuro_engine.chip import Chip
from neurofed.api.exporting import write_onnx
from neurofed.errors import ConfigError, DataError
from neurofed.options import spec
from neurofed.report.cost_remark import describe_cost
from server.models.initial import InitialModel, transfer_weights
from worker.trainer import Trainer
from workloads import registry, samples
from workloads.own_data import OwnData, list_examples
from workloads.prediction import model_file
from workloads.prediction.predictor import Predictor
from workloads.pretrained import frozen
from workloads.tclsta import WORKLOAD
from workloads.training.parameters import load_state, state_arrays


@pytest.fixture(scope="module")
def clips(tmp_path_factory):
    write_folder(folder := tmp_path_factory.mktemp("clips"), write_video, 12, 4)
    (folder / "captions.csv").unlink()
    return folder


@pytest.fixture(scope="module")
def values(tmp_path_factory):
    source = str(write_tiny_resnet(tmp_path_factory.mktemp("backbone") / "tiny.safetensors"))
    pinned = frozen.pin(WORKLOAD.settings("pretrained", {"backbone": source}), "backbone")
    return {"backbone": pinned, "size": "48", "frames": "3", "channels": "8", "hidden": "8", "classes": "left,right"}


def start(values, folder, preset="pretrained", **changes):
    """A trainer, and its model after the round of sums."""
    run = spec.default_spec()
    run.workload, run.preset, run.data = "tclsta", preset, "camera"
    run.settings.update(values | changes)
    trainer = Trainer(spec.to_run_config(run), "core20_28nm")
    trainer.use_own_data(OwnData(folder, list_examples(folder, trainer.layout)))
    task, model = trainer.task, trainer.task.build_model()
    sums = task.sums()
    for step in range(len(sums.list_sizes(model)) if sums else 0):
        sums.apply_totals(model, step, sums.compute(model, step, 0, 1, lambda *_: None))
    return trainer, state_arrays(model)


def train(trainer, arrays, rounds):
    for number in range(1, rounds + 1):
        arrays = trainer.train(arrays, 0, 1, number, lambda *_: None).arrays
    return arrays


@pytest.mark.parametrize(
    ("preset", "name", "value"),
    [
        *(("pretrained", *pair) for pair in (("model", "vgg9"), ("streams", "motion"), ("colour", "true"))),
        *(("pretrained", *pair) for pair in (("motion", "events"), ("data", "nmnist"), ("backbone", "resnet18"))),
        *(
            ("small", *pair)
            for pair in (("spikes", "7"), ("start", "random"), ("backbone", "hog"), ("features", "fine"))
        ),
    ],
)
def test_a_setting_that_does_not_fit_is_refused_by_name(preset, name, value):
    with pytest.raises(ConfigError, match=name):
        WORKLOAD.settings(preset, {name: value})


@pytest.mark.slow
@pytest.mark.parametrize(
    "changes",
    [
        {},
        {"backbone": "hog", "collaboration": "both", "temporal": "lstm", "motion": "farneback", "fit": "pad"},
        {"features": "coarse", "collaboration": "both", "temporal": "lstm"},
        {"start": "random", "weighted_pool": "false", "local_epochs": "6"},
        {"schedule": "staged", "spatial_rounds": "1", "temporal_rounds": "1", "joint_rounds": "0"},
        {"collaboration": "fixed", "balance_classes": "true", "micro_batch": "3", "carry_state": "false"},
    ],
    ids=str,
)
def test_it_learns_and_predicts_as_it_was_trained(values, clips, changes):
    trainer, first = start(values, clips, **changes)
    trained, task = train(trainer, first, 3), trainer.task
    changed = {name for name in first if not np.array_equal(first[name], trained[name])}
    assert {"layers.backbones.static.weight", "layers.backbones.motion.weight"} <= changed
    assert not any(name.startswith("linear.") for name in changed)
    assert ("fusion" in changed) == ("start" in changes), "weights of the sums stay"
    scores = trainer.evaluate(trained)
    assert scores["accuracy/motion"] == 1
    assert scores["accuracy"] == 1 or changes["collaboration"] == "fixed", "the static stream cannot tell the classes"
    predictor = Predictor(task, task.file_input(), trained, Chip.load("core20_28nm"))
    prediction = predictor.predict(clips / "train/left/0.avi", attention=True)
    probabilities = predictor.trained(task.collate(task.data.train.read([0])).inputs)[0].detach().softmax(0)
    assert (prediction.label, prediction.confidence) == ("left", float(probabilities[0]))
    assert prediction.unknown is (None if "start" in changes else False)
    assert Image.open(io.BytesIO(prediction.png)).width == 3 * 132
    assert (task.trace_backbone(0, 1) is None) == ("backbone" in changes)


@pytest.mark.slow
def test_the_cost_has_the_backbone_and_names_the_hosts_share(values, clips):
    trainer, arrays = start(values, clips)
    assert {name.split(".")[0] for name in trainer.task.trace_backbone(0, 1).layers} == {"backbone"}
    scores = trainer.evaluate(arrays)
    assert scores["host-flow-pixels"] == 2 * 3 * 96**2
    remark = describe_cost(None, {f"workers/{name}": value for name, value in scores.items()})
    assert "multiply-accumulates" in remark
    assert "optical flow of 55.3 k pixels" in remark


@pytest.mark.slow
def test_samples_fit_their_limit(values, clips):
    trainer, arrays = start(values, clips)
    load_state(model := trainer.task.build_model(), arrays)
    left, right, confusion, fusion = trainer.task.samples(model)
    assert [sample.caption.split()[0] for sample in (left, right, confusion, fusion)] == [
        *("left", "right", "true", "weight")
    ]
    assert left.picture.nbytes < samples.MAX_PICTURE_BYTES


@pytest.mark.slow
def test_a_class_that_initial_adds_is_learnt(values, clips, tmp_path):
    for split in ("train", "test"):
        for name in ("left", "other"):
            shutil.copytree(clips / split / "left", tmp_path / split / name)
    _, old = start(values, tmp_path, classes="left,other")
    trainer, fresh = start(values, clips, local_epochs="6")
    task = trainer.task
    first = transfer_weights(
        fresh, task.classes, task.head_names(task.build_model()), InitialModel("", old, ("left", "other"), {})
    ).model
    assert trainer.evaluate(train(trainer, first, 3))["accuracy"] == 1


@pytest.mark.slow
def test_a_model_file_of_clip_predicts_without_data_and_source_and_onnx_is_refused(values, clips, tmp_path):
    source = write_tiny_clip(tmp_path)
    pinned = frozen.pin(WORKLOAD.settings("clip", {"backbone": str(source)}), "backbone")
    source.unlink()
    trainer, weights = start(values, clips, "clip", backbone=pinned)
    task = trainer.task
    plain = start(values, clips)[0].task
    macs = [one.count_host_work(one.build_model())["host-macs/inference"] for one in (task, plain)]
    assert macs[0] > macs[1], "the attention pool runs on the host"
    model = model_file.TrainedModel("tclsta", task.settings, "clip", 0, "core20_28nm", weights, "r", 1)
    model_file.write(model.make_standalone(task.file_input()), tmp_path / "model.safetensors")
    (prediction,) = neurofed.predict([clips / "test/right/1.avi"], model=tmp_path / "model.safetensors")
    assert prediction.label == "right"
    assert len(write_onnx(model, tmp_path / "model.onnx", check=clips / "test/right").checks) == 2


@pytest.mark.slow
def test_a_recording_is_left_out_with_a_reason(values, tmp_path):
    (file := tmp_path / "a.aedat").touch()
    with pytest.raises(DataError, match="needs videos, but this is an event recording"):
        registry.create_file_reader("tclsta", WORKLOAD.settings("pretrained", values))(file)


@pytest.mark.slow
def test_a_published_set_is_divided_by_its_groups(values, clips, tmp_path):
    names = {}
    for number, file in enumerate(sorted(clips.glob("*/*/*.avi"))):
        split, label = file.parts[-3:-1]
        name = f"{label}/v_{label}_g{number // 2:02}_c{number % 2:02}.avi"
        (tmp_path / "UCF-101" / label).mkdir(parents=True, exist_ok=True)
        shutil.copy(file, tmp_path / "UCF-101" / name)
        names.setdefault(split, []).append(name)
    (lists := tmp_path / "ucfTrainTestlist").mkdir()
    (lists / "classInd.txt").write_text("1 left\n2 right\n")
    for split, listed in names.items():
        (lists / f"{split}list01.txt").write_text("\n".join(listed))
    changes = {"data": "ucf101", "folder": str(tmp_path), "partition": "group", "classes": ""}
    task = WORKLOAD.prepare(WORKLOAD.settings("pretrained", values | changes), 0)
    assert (task.classes, task.partition_sizes(3), len(task.data.test)) == (("left", "right"), [4, 4, 4], 4)
    assert task.score(task.build_model())["video/clip-s"] == pytest.approx(0.8)


@pytest.mark.slow
def test_other_presets_advise_this_one_for_videos(clips):
    examples = list_examples(clips, WORKLOAD.presets["small"].takes)
    advice = [registry.advise_on_files(WORKLOAD.presets[name], clips, examples) for name in ("small", "pretrained")]
    assert "--preset fused" in advice[0]
    assert not advice[1]

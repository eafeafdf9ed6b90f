"""Image classification on a pretrained backbone, with a tiny one."""

import json
import logging
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
import torch
from click.testing import CliRunner
from PIL import Image
from support.backbones import write_tiny_resnet
from support.exported import list_constant_nodes

from neuro_engine.chip import Chip
from neuro_engine.kernels.integer_check import choose_instructions
from neurofed.api import trained_model
from neurofed.api.exporting import write_onnx
from neurofed.api.local_run import prepare_local_run
from neurofed.cli import cli
from neurofed.cli.hardware.target import load_target
from neurofed.cli.predict.remote import request_prediction
from neurofed.errors import ConfigError
from neurofed.options import spec
from neurofed.security.options import Security
from neurofed.storage import frozen_store
from server.models.initial import InitialModel, transfer_weights
from worker.continual.replay import ReplayMemory
from worker.serving import ports
from worker.serving.model import MODEL_FILE, ServedModel
from worker.trainer import LocalOptions, ReceivedModel, Trainer
from workloads.image_classification import WORKLOAD
from workloads.image_classification.pretrained import PretrainedClassification
from workloads.image_classification.settings import PRESETS
from workloads.own_data import DecodeCache, OwnData, list_examples
from workloads.prediction import model_file
from workloads.prediction.predictor import Predictor
from workloads.pretrained import frozen, progress
from workloads.pretrained.statistics import RidgeHead
from workloads.training.parameters import state_arrays

COLOURS = {"blue": (40, 60, 200), "green": (40, 190, 60), "red": (200, 50, 40)}


def write_photos(folder, each, shape=(36, 48)):
    rng = np.random.default_rng(0)
    for split, count in (("train", each), ("test", 4)):
        for name, colour in COLOURS.items():
            (folder / split / name).mkdir(parents=True)
            for n in range(count):
                pixels = rng.normal(colour + rng.normal(0, 12, 3), 15, (*shape, 3)).clip(0, 255)
                Image.fromarray(pixels.astype(np.uint8)).save(folder / split / name / f"{n}.png")
    return folder


@pytest.fixture(scope="module")
def photos(tmp_path_factory):
    return write_photos(tmp_path_factory.mktemp("photos"), 15)


@pytest.fixture(scope="module")
def stripes(tmp_path_factory):
    path = tmp_path_factory.mktemp("other") / "stripes.png"
    Image.fromarray(np.tile(np.repeat(np.uint8([0, 255]), 4), (32, 4))).save(path)
    return path


@pytest.fixture(scope="module")
def values(tmp_path_factory):
    source = str(write_tiny_resnet(tmp_path_factory.mktemp("backbone") / "tiny.safetensors"))
    pinned = frozen.pin(WORKLOAD.settings("pretrained", {"backbone": source}), "backbone")
    return {"backbone": pinned, "size": "32", "data": "own", "classes": ",".join(COLOURS)}


def prepare(values, folder, cache=None, **changes):
    task = WORKLOAD.prepare(WORKLOAD.settings("pretrained", values | changes), 0)
    task.use_own_data(OwnData(folder, list_examples(folder, task.settings.takes), cache))
    return task


def start_model(task):
    model = task.build_model()
    task.calibrate(model)
    sums = task.sums()
    for step in range(len(sums.list_sizes(model)) if sums else 0):
        sums.apply_totals(model, step, sums.compute(model, step, 0, 1, lambda *_: None))
    return model


def train(values, folder, rounds=1, options=None, initial=None, **changes):
    run = spec.default_spec()
    run.workload, run.preset, run.data = "image-classification", "pretrained", "camera"
    run.settings.update(values | changes)
    trainer = Trainer(spec.to_run_config(run), "core20_28nm")
    trainer.use_own_data(OwnData(folder, list_examples(folder, trainer.layout)))
    first = arrays = state_arrays(start_model(trainer.task))
    if initial:
        heads = trainer.task.head_names(trainer.task.build_model())
        first = arrays = transfer_weights(first, trainer.task.classes, heads, initial).model
    for number in range(1, rounds + 1):
        arrays = trainer.train(arrays, 0, 1, number, lambda *_: None, options=options or LocalOptions()).arrays
    return trainer, first, arrays


def write_model(task, path):
    weights = state_arrays(start_model(task))
    model = model_file.TrainedModel(WORKLOAD.name, task.settings, "pretrained", 0, "core20_28nm", weights, "r", 1)
    model_file.write(model.make_standalone(task.file_input()), path)
    return str(path)


@pytest.fixture
def batches(monkeypatch):
    """The size of each batch that goes through the backbone."""
    sizes, extract = [], PretrainedClassification.extract_features
    monkeypatch.setattr(
        PretrainedClassification, "extract_features", lambda task, x: sizes.append(len(x)) or extract(task, x)
    )
    return sizes


def read_all(task):
    return np.stack([vector for vector, _ in task.data.train.read(range(len(task.data.train)))])


@pytest.mark.parametrize(
    ("preset", "name", "value"),
    [
        *(("pretrained", *pair) for pair in (("model", "vgg9"), ("channels", "8"), ("width", "0.5"))),
        *(("pretrained", *pair) for pair in (("norm", "batch"), ("local_contrast", "true"), ("augment", "true"))),
        *(("pretrained", *pair) for pair in (("distort", "true"), ("backbone", "resnet18"), ("spikes", "256"))),
        *(("small", *pair) for pair in (("spikes", "7"), ("stages", "3"), ("train_stages", "1"), ("start", "random"))),
    ],
)
def test_a_setting_without_effect_is_refused_by_name(preset, name, value):
    with pytest.raises(ConfigError, match=f"setting '{name}'"):
        WORKLOAD.settings(preset, {name: value})


@pytest.mark.slow
def test_stages_and_spikes_must_fit_the_backbone(values, photos):
    with pytest.raises(ConfigError, match=r"'train_stages': expected at most workload\.stages=2"):
        prepare(values, photos, stages="2", train_stages="3")
    with pytest.raises(ConfigError, match="'spikes': the backbone was converted for 31"):
        prepare(values, photos, spikes="7").build_model()


@pytest.mark.slow
def test_features_are_computed_once_for_each_file_size_and_fit(values, tmp_path, batches):
    folder = write_photos(tmp_path, 8)
    first = read_all(prepare(values, folder))
    assert batches == [20, 4]
    assert np.array_equal(read_all(prepare(values, folder)), first)
    assert batches == [20, 4]
    Image.new("RGB", (9, 9)).save(folder / "train" / "red" / "0.png")
    assert (read_all(prepare(values, folder)) != first).any(axis=1).sum() == 1
    for changes in ({"size": "24"}, {"fit": "pad"}, {"stages": "3"}, {"train_stages": "1"}):
        batches.clear()
        read_all(prepare(values, folder, **changes))
        assert sum(batches) == 24


@pytest.mark.slow
def test_the_backbone_is_counted_again_only_for_other_files(values, tmp_path, batches):
    folder = write_photos(tmp_path, 2)
    first = list(prepare(values, folder).trace_backbone(0, 1))
    batches.clear()
    assert list(prepare(values, folder).trace_backbone(0, 1)) == first
    assert not batches
    for file in sorted(folder.glob("train/*/0.png")):
        Image.new("RGB", (9, 9)).save(file)
        earlier, first = first, list(prepare(values, folder).trace_backbone(0, 1))
        assert first != earlier


@pytest.mark.slow
@pytest.mark.parametrize("changes", [{}, {"train_stages": "1"}])
def test_its_graph_computes_no_constant(values, photos, tmp_path, changes):
    model = trained_model.read(Path(write_model(prepare(values, photos, **changes), tmp_path / "m.safetensors")))
    assert list_constant_nodes(write_onnx(model, tmp_path / "m.onnx").folder) == []


@pytest.mark.slow
def test_features_stay_in_memory_without_a_disk_and_do_not_depend_on_their_batch(values, photos, batches, monkeypatch):
    monkeypatch.setenv("NEUROFED_EXAMPLE_CACHE_MIB", "0")
    cache = DecodeCache()
    task = prepare(values, photos, cache)
    together = read_all(task)
    assert task.trace_backbone(0, 1).samples == 20
    batches.clear()
    read_all(prepare(values, photos, cache))
    assert not batches
    assert np.array_equal(read_all(prepare(values, photos, micro_batch="1")), together)
    assert set(batches) == {1}


@pytest.mark.slow
def test_an_unreadable_file_is_left_out_and_the_first_pass_shows_progress(values, tmp_path, caplog, monkeypatch):
    monkeypatch.setattr(progress, "_LOG_INTERVAL_S", 0.0)
    folder = write_photos(tmp_path, 2)
    for split in ("train", "test"):
        (folder / split / "blue" / "0.png").write_text(f"no image in {split}")
    task = prepare(values, folder)
    with caplog.at_level(logging.INFO):
        assert [label for _, label in task.data.train.read(range(6))] == [0, 1, 1, 2, 2]
    assert "features of 5 of at most 6 examples" in caplog.text
    assert task.trace_backbone(0, 1).samples == 5
    assert len(task.samples(task.build_model())) in (7, 8)


@pytest.mark.slow
def test_digits_need_no_files(values, batches):
    task = WORKLOAD.prepare(WORKLOAD.settings("pretrained", {"backbone": values["backbone"], "size": "8"}), 0)
    examples = task.data.train.read([3, 1]) + task.data.train.read([1, 2])
    assert [label for _, label in examples] == [3, 1, 1, 2]
    assert batches == [2, 1]


@pytest.mark.slow
@pytest.mark.parametrize(("classes", "steps"), [(2, 4), (6, 4), (43, 4), (6, 1)])
def test_the_spiking_head_counts_the_scores_of_ridge_regression(values, tmp_path, classes, steps):
    model = prepare(values, tmp_path, classes=",".join(map(str, range(classes))), steps=str(steps)).build_model()
    generator = torch.Generator().manual_seed(0)
    ridge = RidgeHead(0.02 * torch.randn(classes, 48, generator=generator), torch.full((classes,), 0.4), 1.0)
    model.load_ridge(ridge)
    x = torch.randn(1, 50, 48, generator=generator).clamp(-1, 1)
    scores, logits = x[0] @ ridge.weight.T + ridge.bias, model(x).detach()
    assert torch.corrcoef(torch.stack([scores.flatten(), logits.flatten()]))[0, 1] > 0.97
    assert (scores.amax(1) - scores.gather(1, logits.argmax(1, keepdim=True))[:, 0]).max() < 1 / (12 * steps)


@pytest.mark.slow
@pytest.mark.parametrize(
    "changes",
    [
        {},
        {"start": "random"},
        {"train_stages": "1", "micro_batch": "7", "size": "35"},
        {"stages": "2", "train_stages": "2"},
        {"balance_classes": "true", "leak": "0.5", "steps": "2", "optimizer": "sgd", "precision": "fp32"},
    ],
    ids=str,
)
def test_it_learns_and_predicts_as_it_was_trained(values, photos, stripes, changes):
    options = LocalOptions(replay=ReplayMemory(5, {}, (0, 0, 1)))
    trainer, first, trained = train(values, photos, 3 if "start" in changes else 1, options, **changes)
    task, changed = trainer.task, {name for name in first if not np.array_equal(first[name], trained[name])}
    assert trainer.evaluate(trained)["accuracy"] == 1
    assert {name.split(".")[1] for name in changed} == {"hidden", "readout"} | (
        {"stages"} if "train_stages" in changes else set()
    )
    predictor = Predictor(task, task.file_input(), trained, Chip.load("core20_28nm"))
    like, unlike = predictor.predict(photos / "train" / "blue" / "0.png"), predictor.predict(stripes)
    logits = predictor.trained(task.collate(task.data.train.read([0])).inputs)[0].detach()
    assert (like.label, like.confidence) == ("blue", float(logits.softmax(0)[0]))
    assert (like.unknown, unlike.unknown) == ((None, None) if "start" in changes else (False, True))
    assert (task.trace_backbone(0, 1) is None) == ("stages" in changes)


@pytest.mark.slow
@pytest.mark.parametrize("changes", [{}, {"train_stages": "1"}])
@pytest.mark.parametrize("in_integers", [True, False])
def test_a_batch_gives_each_file_its_own_answer_and_cost(values, photos, tmp_path, monkeypatch, changes, in_integers):
    if not in_integers:  # the float engines count only whole batches
        monkeypatch.setattr("neuro_engine.models.pretrained.stages.choose_instructions", lambda: None)
    task = prepare(values, photos, micro_batch="4", **changes)
    predictor = Predictor(task, task.file_input(), state_arrays(start_model(task)), Chip.load("core20_28nm"))
    (tmp_path / "damaged.png").write_bytes(b"no image")
    files = sorted((photos / "test").rglob("*.png"))[:10]
    files[1:1] = tmp_path / "damaged.png", tmp_path / "absent.png", tmp_path
    files.insert(6, tmp_path / "damaged.png")
    alone = [predictor.predict(file) for file in files]
    assert list(predictor.predict_files(files)) == alone
    assert [one.file for one in alone if one.error] == [*files[1:4], files[6]]
    assert len({one.energy_j for one in alone}) > 5


@pytest.mark.slow
def test_a_folder_is_read_batch_by_batch(values, photos):
    task = prepare(values, photos, micro_batch="4")
    spec, read, sizes = task.file_input(), [], []

    def extract(network, images):
        sizes.append(images.shape[1])
        return spec.batched.extract(network, images)

    batched = replace(spec.batched, extract=extract)
    watched = replace(spec, read=lambda path: read.append(path) or spec.read(path), batched=batched)
    predictor = Predictor(task, watched, state_arrays(start_model(task)), Chip.load("core20_28nm"))
    files = sorted((photos / "test").rglob("*.png"))[:10]
    timelines = predictor.predict_timelines(files)
    assert ([one.file for one in next(timelines)], read) == (files[:1], files[:4])
    assert [one.file for (one,) in timelines] == files[1:]
    assert sizes == ([4, 4, 2] if choose_instructions() else [4])


@pytest.mark.slow
def test_a_class_that_initial_adds_is_learnt_and_never_called_unknown(values, photos):
    two = prepare(values, photos, classes="blue,green")
    trainer, _, trained = train(
        values, photos, 3, initial=InitialModel("", state_arrays(start_model(two)), two.classes, {})
    )
    assert trainer.evaluate(trained)["accuracy"] == 1
    predictor = Predictor(trainer.task, trainer.task.file_input(), trained, trainer.chip)
    assert predictor.predict(photos / "test" / "red" / "0.png").unknown is None


@pytest.mark.slow
def test_other_presets_point_to_it_for_large_photos(photos, tmp_path, caplog):
    def check(folder, preset):
        arguments = ["data", "check", str(folder), "--workload", WORKLOAD.name, "--preset", preset, "--json"]
        return json.loads(CliRunner().invoke(cli, arguments).stdout)["findings"].get("better preset")

    large = write_photos(tmp_path / "worker-0", 1, (128, 160))
    assert "--preset pretrained" in check(large, "small")["advice"]
    assert check(large, "pretrained") is check(photos, "small") is None
    run = spec.default_spec()
    run.workload, run.data, run.workers = WORKLOAD.name, "camera", 1
    prepare_local_run(run, ["core20_28nm"], tmp_path / "runs", data_folder=tmp_path)
    assert "at 32x32 pixels, and starts from random weights: --preset pretrained" in caplog.text


@pytest.mark.slow
def test_profile_has_the_head_and_names_the_backbone(values, monkeypatch):
    tiny = replace(PRESETS["pretrained"], backbone=values["backbone"], size=8)
    monkeypatch.setitem(vars(WORKLOAD), "presets", {"pretrained": tiny})
    shape = load_target("workload:image-classification", "pretrained").shape
    assert list(shape.layers) == ["hidden", "readout"]
    assert "without the frozen backbone, whose one pass of each example takes" in shape.description


@pytest.mark.slow
def test_the_model_has_no_frozen_weights_but_a_prediction_pays_for_them(values, photos, stripes):
    task, chip = prepare(values, photos), Chip.load("core20_28nm")
    weights, reading = state_arrays(task.build_model()), task.file_input()
    assert {name.split(".")[1] for name in weights if "." in name} == {"statistics", "hidden", "readout"}
    vector = task.collate(task.data.train.read([0])).inputs
    head = replace(reading, read=lambda _: vector, complete=None, classify=None)
    whole_j, head_j = (Predictor(task, one, weights, chip).predict(stripes).energy_j for one in (reading, head))
    assert whole_j > 2 * head_j > 0


@pytest.mark.slow
def test_a_full_worker_keeps_the_backbone_of_its_deployed_model(values, photos, stripes, tmp_path, monkeypatch):
    trainer, weights, _ = train(values, photos, rounds=0)
    served = ServedModel(state_dir := tmp_path / "state")
    state_dir.mkdir()
    served.update(ReceivedModel("r", 1, spec.to_run_config(trainer.run), trainer, weights))
    expected = served.predict(stripes)[0]
    store = frozen_store.FrozenStore(state_dir)
    (backbone,) = store.folder.iterdir()
    store.add(b"the backbone of a later run")
    monkeypatch.setattr(frozen_store, "KEEP_BYTES", 0)
    store.prune([])
    assert list(store.folder.iterdir()) == [backbone]

    monkeypatch.setattr(frozen_store, "_opened", {})  # as after a restart, with an empty cache
    monkeypatch.setenv("NEUROFED_FROZEN_CACHE", str(tmp_path / "cache"))
    assert ServedModel(state_dir).predict(stripes)[0] == expected


@pytest.mark.slow
@pytest.mark.parametrize("start", ["ridge", "random"])
def test_commands_and_a_worker_mark_what_is_unknown(values, photos, stripes, tmp_path, start):
    model = write_model(prepare(values, photos, start=start), tmp_path / MODEL_FILE)
    files, detects = [str(photos / "train" / "red" / "0.png"), str(stripes)], start == "ridge"
    for n in range(5):
        (tmp_path / "mixed" / "red").mkdir(parents=True, exist_ok=True)
        (tmp_path / "mixed" / "red" / f"{n}.png").write_bytes(stripes.read_bytes())

    def invoke(*arguments):
        result = CliRunner().invoke(cli, [*arguments, "--model", model], catch_exceptions=False)
        assert result.exit_code == 0, result.output
        return result.stdout.splitlines()

    assert [": unknown (" in line for line in invoke("predict", *files)] == [False, detects]
    like, unlike = map(json.loads, invoke("predict", "--json", *files))
    assert (like.get("unknown"), unlike.get("unknown")) == ((False, True) if detects else (None, None))
    assert len(unlike["classes"]) == 3
    (scored,) = map(json.loads, invoke("evaluate", "--json", str(tmp_path / "mixed")))
    assert scored.get("unknown") == ([f"red/{n}.png" for n in range(5)] if detects else None)
    assert ("are unlike the training data: train on" in str(scored["warnings"])) == detects
    _, server, address = ports.serve(ServedModel(tmp_path), "0", Security())
    try:
        assert request_prediction(address, Security(), stripes, 1)[0].unknown_score == unlike.get("unknown_score")
    finally:
        server.stop(0)

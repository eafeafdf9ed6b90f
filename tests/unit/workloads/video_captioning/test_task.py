"""The task: its promises to the federation, its scores and samples, what is refused, and what costs what."""

from dataclasses import fields

import numpy as np
import pytest
import torch
from hypothesis import given
from hypothesis import strategies as st
from support.common import calibrated

from neuro_engine.trace import Engine
from neurofed import metrics
from neurofed.errors import ConfigError, DataError
from neurofed.options import spec
from neurofed.v1.control_pb2 import RunSpec
from worker.trainer import Trainer
from workloads import registry
from workloads.settings import override
from workloads.training.parameters import state_arrays
from workloads.video_captioning import WORKLOAD
from workloads.video_captioning.settings import PRESETS
from workloads.video_captioning.text.vocabulary import BLANK, Vocabulary


def prepare(seed=0, **overrides):
    return WORKLOAD.prepare(WORKLOAD.settings("tiny", {k: str(v) for k, v in overrides.items()}), seed)


def quiet(_done, _steps, _numbers):
    pass


def test_the_workload_comes_through_the_public_door():
    assert registry.load("video-captioning") is WORKLOAD


@pytest.mark.parametrize("preset", PRESETS)
def test_presets_keep_to_their_own_rules(preset):
    settings = WORKLOAD.settings(preset, {})
    assert override(settings, {f.name: getattr(settings, f.name) for f in fields(settings)}) == settings


@pytest.mark.slow
def test_equal_arguments_give_equal_models_and_batches():
    one, two = prepare(3), prepare(3)
    models = (state_arrays(calibrated(task, anew=True)) for task in (one, two))
    assert all((a == b).all() for a, b in zip(*(model.values() for model in models), strict=True))
    for a, b in zip(one.train_batches(1, 3, 2, 0), two.train_batches(1, 3, 2, 0), strict=True):
        assert a.inputs.equal(b.inputs)
        assert a.targets.equal(b.targets)


@pytest.mark.slow
def test_building_and_calibrating_leave_the_global_generator_alone():
    torch.manual_seed(5)
    expected = torch.rand(1)
    torch.manual_seed(5)
    calibrated(prepare(), anew=True)
    assert torch.rand(1) == expected


@pytest.mark.slow
def test_a_pass_shows_each_clip_of_the_part_once_with_captions_that_are_its_own():
    task = prepare(augment=False)
    sizes = task.partition_sizes(4)
    assert sum(sizes) == 48
    own = {
        tuple(task.vocabulary.encode(words, task.settings.max_words))
        for n in range(48)
        for words in task.data.train.captions(n)
    }
    batches = list(task.train_batches(2, 4, 1, 0))
    assert sum(batch.size for batch in batches) == sizes[2]
    for batch in batches:
        taught = task.build_model().layout.unpack(batch.inputs).captions
        assert taught.equal(batch.targets), "what teaches is what is asked for"
        assert all(tuple(caption.tolist()) in own for clip in batch.targets for caption in clip)


def test_loss_is_the_mean_over_words_without_blanks():
    task = prepare()
    outputs = torch.log(torch.tensor([0.5, 0.25, 0.25])).expand(1, 2, 1, 3, 3)
    targets = torch.tensor([[[2, 1, 2, BLANK]]])
    # Words 1 and 2 cost log 4 each in each of the two branches.
    assert task.loss(outputs, targets).item() == pytest.approx(2 * np.log(4))


@pytest.mark.slow
def test_blanks_after_the_longest_caption_are_not_computed_and_cost_nothing():
    task = prepare()
    model = calibrated(task)
    batch = next(task.test_batches())
    with torch.no_grad():
        outputs = model(batch.inputs)
        longest = int((batch.targets != BLANK).sum(2).max())
        assert outputs.shape[3] == longest - 1 < task.settings.max_words - 1
        padded = torch.nn.functional.pad(outputs, (0, 0, 0, task.settings.max_words - longest))
    assert task.loss(outputs, batch.targets).item() == pytest.approx(task.loss(padded, batch.targets).item(), rel=1e-6)


@pytest.mark.slow
@pytest.mark.parametrize("order", ["frames", "unordered", "forward", "backward", "bidirectional", "forward-twice"])
def test_every_order_trains_and_is_scored(order):
    run = spec.default_spec()
    settings = {"order": order, "assignment": "gru"} if order == "backward" else {"order": order}
    run.MergeFrom(RunSpec(workload="video-captioning", preset="tiny", seed=1, settings=settings))
    trainer = Trainer(spec.to_run_config(run), "core20_28nm")
    task = prepare(1, **settings)
    model = calibrated(task)
    before = state_arrays(model)
    result = trainer.train(before, 0, 2, 1, quiet)
    changed = {name for name, array in result.arrays.items() if not (array == before[name]).all()}
    unused = ("object", "place_features") if order == "frames" else ()
    expected = {name for name in before if not any(part in name for part in unused)}
    assert expected - changed == set(), "everything learns"
    assert result.metrics[metrics.ENERGY_J] > 0
    scores = task.evaluate(model)
    assert {"bleu-4", "cider", "meteor", "rouge-l", "detail/object", "detail/compositional/cider"} <= set(scores)
    assert all(np.isfinite(value) for value in scores.values())
    assert scores[metrics.DIFFERENT_CAPTIONS] >= 1


@pytest.mark.slow
def test_a_round_done_twice_gives_the_same_bits():
    run = spec.default_spec()
    run.MergeFrom(RunSpec(workload="video-captioning", preset="tiny", seed=2))
    arrays = state_arrays(calibrated(prepare(2)))
    one, two = (Trainer(spec.to_run_config(run), "core20_28nm").train(arrays, 1, 3, 2, quiet).arrays for _ in range(2))
    assert all((one[name] == two[name]).all() for name in one)


@pytest.mark.slow
def test_the_core_group_runs_the_backbone_and_nothing_else():
    run = spec.default_spec()
    run.MergeFrom(RunSpec(workload="video-captioning", preset="tiny", seed=1))
    trainer = Trainer(spec.to_run_config(run), "core20_28nm")
    numbers = trainer.train(state_arrays(calibrated(prepare(1))), 0, 4, 1, quiet).metrics
    layers = {name.removeprefix("spike-rate/") for name in numbers if name.startswith("spike-rate/")}
    assert layers == {f"backbone.conv{n}" for n in (1, 2, 3)}
    assert all(numbers[f"{metrics.OPS_EXECUTED}/{engine}"] > 0 for engine in (Engine.FP, Engine.BP, Engine.WG))


@pytest.mark.slow
def test_learning_lowers_the_loss():
    task = prepare(train_clips=12, augment=False, lr=0.01, captions=1)
    model = calibrated(task)
    optimizer = task.optimizer(model)
    losses = []
    for epoch in range(25):
        for batch in task.train_batches(0, 1, 1, epoch):
            optimizer.zero_grad()
            loss = task.loss(model(batch.inputs), batch.targets)
            loss.backward()
            optimizer.step()
            losses.append(loss.item())
    assert losses[-1] < 0.6 * losses[0]


def test_gradients_longer_than_the_limit_are_cut():
    task = prepare(clip=0.5)
    model = task.build_model()
    optimizer = task.optimizer(model)
    for parameter in model.parameters():
        parameter.grad = torch.full_like(parameter, 10.0)
    optimizer.step()
    assert max(parameter.grad.norm().item() for parameter in model.parameters()) <= 0.5 + 1e-4


@pytest.mark.slow
def test_the_fusion_weight_is_that_of_the_best_validation_score(monkeypatch):
    task = prepare()
    model = calibrated(task)
    right = [captions[0] for captions in task.data.others["validation"].references()]
    wrong = [("a",)] * len(right)
    monkeypatch.setattr(task, "_write", lambda _model, _batches, w, _beam: right if w == (0.25, 0.75) else wrong)
    assert task.choose_branch_weights(model) == (0.25, 0.75)


@pytest.mark.slow
def test_samples_show_trajectories_and_what_is_said():
    task = prepare()
    model = calibrated(task)
    samples = task.samples(model)
    assert len(samples) == 6
    for number, sample in enumerate(samples):
        _, _, reference = sample.caption.partition(" | ")
        assert reference == " ".join(task.data.test.captions(number)[0])
        assert sample.picture.dtype == np.uint8
        assert sample.picture.shape[1] >= 4 * 48
        coloured = sample.picture.max(2).astype(int) - sample.picture.min(2)
        assert coloured.max() > 100, "boxes are drawn in colour"
    assert model.training
    assert all((a.picture == b.picture).all() for a, b in zip(samples, task.samples(model), strict=True))


@pytest.mark.slow
def test_telling_a_test_clip_and_what_is_no_clip(tmp_path):
    task = prepare()
    arrays = state_arrays(calibrated(task))
    told = task.caption(arrays, {"detail/fusion-weight": 0.25}, "test:3")
    assert told == task.caption(arrays, {"detail/fusion-weight": 0.25}, "test:3")
    assert told.references[0] == " ".join(task.data.test.captions(3)[0])
    assert told.png.startswith(b"\x89PNG")
    for wrong in ("test:12", "test:-1", "test:x", str(tmp_path / "absent.mp4")):
        with pytest.raises(ConfigError, match=r"no (test clip|file) "):
            task.caption(arrays, {"detail/fusion-weight": 0.5}, wrong)


@pytest.mark.slow
def test_a_clip_without_objects_and_boxes_outside_are_told_all_the_same():
    task = prepare(regions="motion")
    model = calibrated(task)
    words, picture = task.writer.describe(model, (0.5, 0.5), np.full((4, 48, 48), 0.5, np.float32))
    assert isinstance(words, tuple)
    assert picture.shape[2] == 3


def test_another_vocabulary_is_refused_before_the_first_round(tmp_path):
    Vocabulary(("a", "cat")).save(tmp_path / "v.json")
    own = prepare().vocabulary
    assert prepare(vocabulary_sha256=own.sha256).vocabulary == own
    run = spec.default_spec()
    settings = {"vocabulary": str(tmp_path / "v.json"), "vocabulary_sha256": own.sha256}
    run.MergeFrom(RunSpec(workload="video-captioning", preset="tiny", settings=settings))
    with pytest.raises(ConfigError, match=r"the federation's vocabulary is .*, the one here is .* \(2 words\)"):
        Trainer(spec.to_run_config(run), "core20_28nm")
    (tmp_path / "v.json").write_text("{}")
    with pytest.raises(DataError, match="not a vocabulary"):
        prepare(vocabulary=tmp_path / "v.json")


def test_a_worker_with_a_folder_of_its_own_trains_on_all_of_it():
    assert prepare(partition="own").partition_sizes(3) == [48, 48, 48]


@pytest.mark.slow
@pytest.mark.parametrize("partition", ["iid", "dirichlet"])
@given(parts=st.integers(1, 12))
def test_partitions_are_whole(partition, parts):
    task = prepare(partition=partition)
    sizes = task.partition_sizes(parts)
    assert sum(sizes) == 48
    assert min(sizes) >= 1


def test_more_workers_than_clips_are_refused():
    with pytest.raises(ConfigError, match="expected from 1 to 48 workers"):
        prepare().partition_sizes(49)


@pytest.mark.slow
def test_what_the_host_computes_is_counted():
    scores = prepare().evaluate(calibrated(prepare()))
    frames_only = prepare(order="frames")
    less = frames_only.evaluate(calibrated(frames_only))
    assert scores["host-macs/training"] > 3 * scores["host-macs/inference"] > 0
    assert less["host-macs/inference"] < scores["host-macs/inference"] / 2


def test_another_vocabulary_keeps_the_weights_of_its_words():
    task = prepare(1)
    model = task.build_model()
    rows = {name for name, array in state_arrays(model).items() if array.shape[:1] == (len(task.vocabulary),)}
    assert task.vocabulary.decode([len(task.classes) - 1]) == task.classes[-1:]
    assert set(task.head_names(model)) == rows != set()

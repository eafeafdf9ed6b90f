"""Sums on a trained model, with the real apps and a tiny backbone."""

import contextlib
from dataclasses import replace

import numpy as np
import pytest
import torch
from PIL import Image
from support.backbones import write_tiny_resnet
from support.folders import write_image, write_parts, write_video
from support.standing import Boards, create_grid, reopen, start_cameras

from neurofed import flower
from neurofed.events.preparation import find_sums_warnings
from neurofed.options import spec
from neurofed.transport.record_names import SUMS_QUERY
from neurofed.v1.control_pb2 import RunState
from server.flower_runtime.app import new_run, run_app
from server.flower_runtime.grid import ObservedGrid
from server.rounds.checkpoint import CYCLE_START_KEY
from worker.trainer import Trainer
from workloads import registry
from workloads.training.constants import store_constants
from workloads.training.parameters import load_state, state_arrays

pytestmark = pytest.mark.slow
LOSSY = {"codec": "top-k", "codec_settings": {"turns": "false", "down": "top-k"}}


@pytest.fixture
def start(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    write_parts(tmp_path / "parts", write_image, [12])
    settings = {"backbone": str(write_tiny_resnet(tmp_path / "tiny.safetensors")), "size": "16", "stages": "2"}
    settings |= {"data": "folder", "folder": str(tmp_path / "parts/worker-0"), "lr": "0.01"}

    def start_run(name="run", rounds=2, preset="pretrained", **options):
        run = spec.default_spec()
        run.MergeFrom(type(run)(workload="image-classification", preset=preset, workers=3, **options))
        run.rounds, run.local_steps, run.trace = rounds, 1, False
        run.settings.update(settings | ({"train_stages": "1"} if preset == "pretrained" else {}))
        return new_run(tmp_path / name, run)

    return start_run


def train(run, grid=None, rounds=0):
    """Returns the models by round."""
    observed, options = ObservedGrid(grid or create_grid(), run.log.emit), run.snapshot.spec
    options.rounds = rounds or options.rounds
    run.train_with(lambda: run_app(run.services, observed, options, 1))
    assert run.snapshot.state == RunState.RUN_STATE_COMPLETED, run.snapshot.reason
    return {checkpoint.round_number: dict(checkpoint.model) for checkpoint in run.checkpoints.load_all()}


def test_the_last_model_has_the_sums_of_its_own_stages_and_the_workers_get_all_of_it(start, monkeypatch):
    # The run goes on below
    monkeypatch.setattr("server.choice.selection.ModelSelection.after_last_round", lambda *_: None)
    saved = train(run := start(**LOSSY))
    mean = "layers.statistics.mean"
    assert np.array_equal(saved[0][mean], saved[1][mean])
    assert not np.array_equal(saved[1][mean], saved[2][mean])
    task = registry.load("image-classification").prepare(registry.read_settings(run.snapshot.spec), 0)
    load_state(model := task.build_model(), saved[2])
    for step in range(2):
        task.apply_totals(model, step, task.compute_sums(model, step, 0, 1, lambda *_: None))
    np.testing.assert_equal(state_arrays(model), saved[2])
    assert len(list((run.folder / "frozen").iterdir())) == 2, "the backbone, and the newest constants"

    reading, batch = task.file_input(), task.collate(task.data.train.read([0]))
    image = task.scale_images(torch.tensor(np.stack(task.data.train.read_source_batch([0]))))
    expected = model.statistics.unknown_scores(model.compute_features(batch.inputs))
    torch.testing.assert_close(reading.classify(reading.complete(model), image)[1], expected)

    received = []
    train(reopen(run), create_grid(received.append), rounds=3)
    np.testing.assert_equal([dict(model.weights) for model in received], [saved[2]] * 3)


@pytest.mark.parametrize("options", [LOSSY, {"preset": "fine-tuned", "codec": "int8"}], ids=["last stage", "all"])
def test_a_run_that_is_killed_in_or_between_its_rounds_of_sums_resumes_to_the_same_bits(start, options):
    expected, run, grid = train(start("whole", **options)), start("killed", **options), create_grid()
    for kind, replies in [(SUMS_QUERY, 2), ("train", 2), (SUMS_QUERY, 1), (SUMS_QUERY, 2)]:
        left = iter(range(replies - 1))

        def kill(records, left=left):
            if next(left, None) is None:
                raise KeyboardInterrupt
            return records

        grid.changes = {(kind, 3): kill}
        with pytest.raises(KeyboardInterrupt):
            train(run, grid)
        run = reopen(run)
    grid.changes = {}
    assert run.checkpoints.newest().round_number == 1
    np.testing.assert_equal(train(run, grid), expected)


def test_workers_get_a_whole_model_only_if_they_lack_its_body_and_train_the_same_bits(start, monkeypatch):
    def count_whole_models(run):
        return sum(w.bytes_down > model_bytes for view in run.snapshot.rounds for w in view.workers)

    options = {"preset": "fine-tuned", "codec": "int8", "codec_settings": {"down": "int8"}}
    expected = train(older := start("older", **options))
    model_bytes = sum(array.nbytes for name, array in expected[0].items() if "stages" in name)
    monkeypatch.setattr(ObservedGrid, "can_omit_tensors", lambda _: True)
    np.testing.assert_equal(train(run := start(**options)), expected)
    assert count_whole_models(older) >= 3
    assert count_whole_models(run) == 0
    assert len(list((run.folder / "frozen").iterdir())) == len(list((older.folder / "frozen").iterdir()))

    build_initial = Trainer.build_initial_shared
    monkeypatch.setattr(Trainer, "build_initial_shared", lambda t: {n: a + 1 for n, a in build_initial(t).items()})
    np.testing.assert_equal(train(other := start("another initial model", **options)), expected)
    assert count_whole_models(other) >= 3


def test_without_enough_workers_for_the_sums_the_trained_model_stays(start):
    grid = create_grid()
    grid.changes["train", 3] = lambda records: grid.fails.add((SUMS_QUERY, 3)) or records
    saved = train(run := start(rounds=1, privacy="secure-aggregation"), grid)
    assert saved[1]["summed_classes"] == saved[0]["summed_classes"] > 0
    assert any(note.startswith("round 1: no head refit") for note in run.snapshot.notes)
    assert "round 1: board-3 failed: gone" in run.snapshot.notes


def write_night(folder, count, seed):
    """Frames of the class `left` that look like nothing so far."""
    rng = np.random.default_rng(seed)
    for number in range(count):
        pixels = rng.integers(0, 40, (16, 16, 3), np.uint8)
        pixels[::2] += 200
        Image.fromarray(pixels).save(folder / f"train/left/night-{seed}-{number}.png")


def test_a_burst_renews_the_sums_if_a_board_has_enough_new_examples_and_none_is_away(tmp_path):
    boards, night = start_cameras(tmp_path), np.zeros((1, 16, 16, 3), np.uint8) + 20
    night[:, ::2] += 200

    def burst(number):
        model, notes = boards.train(number)
        features = torch.tensor(boards.task.extract_features(night)).float()
        return int(model.statistics.examples), bool(model.statistics.unknown_scores(features) > 1), notes

    first, is_unknown, _ = burst(1)
    assert is_unknown
    write_night(tmp_path / "worker-0", 9, 1)
    assert burst(2)[:2] == (first, True)
    assert "no worker has 10 new training examples" in boards.run.snapshot.notes[-1]
    write_night(tmp_path / "worker-0", 3, 2)
    write_night(tmp_path / "worker-1", 2, 3)
    boards.grid.apps[5], boards.grid.configs[5] = boards.grid.apps.pop(4), boards.grid.configs[4]
    assert "the feature statistics would lack board-4" in burst(3)[2]
    boards.served.clear()
    examples, is_unknown, notes = burst(4)
    assert (examples, is_unknown) == (first + 2 * 12, False), "the two frames of the other board wait"
    assert "have refitted the head" in notes
    assert {model.round_number for model in boards.served} == {0, 3}, "no board predicts with a burst's start"
    assert len(list((boards.run.folder / "frozen").iterdir())) == 2, "the backbone, and the constants"


def test_bursts_have_the_same_bits_with_and_without_a_wait_between_them(tmp_path):
    waiting, hurried = (start_cameras(tmp_path / name, burst=2, **LOSSY) for name in ("waiting", "hurried"))
    waiting.train(2)
    write_night(waiting.folder / "worker-0", 12, 1)
    waiting.grid.changes["train", 3] = lambda _: (_ for _ in ()).throw(KeyboardInterrupt)
    with pytest.raises(KeyboardInterrupt):
        waiting.train(4)
    waiting.grid.changes.clear()
    waiting.train(4)
    rounds = iter(range(2, 5))
    hurried.train(4, lambda: next(rounds) == 3 and write_night(hurried.folder / "worker-0", 12, 1))
    saved = [
        {one.round_number: dict(one.model) for one in run.checkpoints.load_all()} for run in (waiting.run, hurried.run)
    ]
    np.testing.assert_equal(*saved)
    assert saved[0][3]["layers.statistics.examples"] > saved[0][2]["layers.statistics.examples"]


def test_a_burst_of_fine_tuning_learns_a_new_class_and_ends_with_sums(tmp_path):
    write_parts(tmp_path, write_image, [12, 12, 12])
    settings = {"backbone": str(write_tiny_resnet(tmp_path / "tiny.safetensors")), "size": "16", "stages": "2"}
    boards = Boards(tmp_path, "image-classification", settings, preset="fine-tuned", new_classes=True)
    first, _ = boards.train(1)
    write_night(tmp_path / "worker-0", 12, 1)
    (night := tmp_path / "worker-0/train/night").mkdir()
    for file in (tmp_path / "worker-0/train/left").glob("night-*"):
        file.rename(night / file.name)
    model, notes = boards.train(2, classes="left,night,right")
    assert notes.count("have refitted the head") == 2
    assert not torch.equal(*(one.get_parameter("layers.stages.stage1.stem.weight") for one in (first, model)))
    frames = np.stack([np.asarray(Image.open(file)) for file in night.iterdir()])
    with torch.no_grad():
        assert {boards.task.classes[answer] for answer in model(boards.task.encode(frames)).argmax(1)} == {"night"}


def test_tclsta_learns_a_new_class_in_one_burst_and_keeps_the_old_ones(tmp_path):
    write_parts(tmp_path, write_video, [8, 8, 8])
    settings = {"backbone": "hog", "size": "32", "frames": "3", "channels": "8", "hidden": "8"}
    boards = Boards(tmp_path, "tclsta", settings, new_classes=True)
    boards.train(1)
    for split, count in (("train", 10), ("test", 2)):
        (folder := tmp_path / "worker-0" / split / "still").mkdir()
        for number in range(count):
            write_still_video(folder / f"{number}.avi", 3 * number + count)
    model, notes = boards.train(2, classes="left,right,still")
    assert "have refitted the head" in notes
    assert model.linear.has_sums
    assert boards.run.snapshot.rounds[-1].metrics["accuracy"] == 1


@pytest.mark.parametrize("adds_clips", [False, pytest.param(True, marks=pytest.mark.drill)])
def test_the_last_sums_leave_the_frozen_streams_out_unless_there_are_new_clips(tmp_path, monkeypatch, adds_clips):
    """Either way, the model is that of whole sums."""
    settings = {"backbone": str(write_tiny_resnet(tmp_path / "tiny.safetensors")), "frozen_backbone": "hog"}
    settings |= {"size": "32", "frames": "3", "data": "own", "classes": "left,right"}

    def train_fused(name):
        write_parts(parts := tmp_path / name / "parts", write_video, [4, 4, 4])
        run = spec.default_spec()
        run.MergeFrom(type(run)(workload="tclsta", preset="fused", workers=3, data="c", settings=settings))
        run.rounds, run.local_steps, run.trace = 2, 1, False
        run, grid = new_run(parts.with_name("run"), run), create_grid()
        for node in grid.apps:
            own = {"data-c": f"{parts}/worker-{node - 2}", "state-dir": f"{parts.parent}/state-{node}"}
            grid.configs[node] = own | {"trust-aggregator": True}

        def add_clips():
            if adds_clips and run.snapshot.rounds:
                write_video(next(parts.glob("worker-0/train/left")) / "new", "left", np.random.default_rng(9))

        with contextlib.closing(run.log):
            services = replace(run.services, between_rounds=add_clips)
            run_app(services, ObservedGrid(grid, run.log.emit), run.snapshot.spec, 1)
        replies = [flower.array_records(records) for kind, _, records in grid.seen if kind == SUMS_QUERY]
        return dict(run.checkpoints.newest().model), sum(reply["masked"].count_bytes() for reply in replies if reply)

    monkeypatch.setattr("server.choice.selection.ModelSelection.after_last_round", lambda *_: None)
    model, sent_bytes = train_fused("today")
    monkeypatch.setattr("server.sums.head_refit.HeadRefit._can_keep_frozen_part", lambda *_: False)
    whole_model, whole_bytes = train_fused("whole")
    np.testing.assert_equal(model, whole_model)
    assert (sent_bytes < 0.7 * whole_bytes) != adds_clips


def write_still_video(path, top):
    with pytest.importorskip("av").open(str(path), "w") as container:
        stream = container.add_stream("ffv1", rate=10)
        stream.width = stream.height = 32
        pixels = np.full((32, 32, 3), 30, np.uint8)
        pixels[top % 24 :][:8] = 230 - top
        for _ in range(8):
            container.mux(stream.encode(pytest.importorskip("av").VideoFrame.from_ndarray(pixels, format="rgb24")))
        container.mux(stream.encode())


@pytest.mark.parametrize(("trusting", "has_sums"), [([True], True), ([True, True], True), ([True, False], False)])
def test_fewer_than_three_boards_have_sums_only_if_each_trusts(tmp_path, trusting, has_sums):
    boards = start_cameras(tmp_path, min_workers=1)
    boards.grid.apps = dict(list(boards.grid.apps.items())[: len(trusting)])
    for node, trusts in zip(boards.grid.apps, trusting, strict=True):
        boards.grid.configs[node]["trust-aggregator"] = trusts
    model, _ = boards.train(1)
    assert int(model.statistics.examples) == has_sums * 12 * len(trusting)
    assert any(kind == SUMS_QUERY for kind, *_ in boards.grid.seen) == has_sums


@pytest.mark.parametrize("trusts", [False, True])
@pytest.mark.parametrize("options", [{}, {"privacy": "secure-aggregation"}], ids=["two are left", "privacy"])
def test_totals_that_would_isolate_a_removed_board_need_its_own_trust(tmp_path, options, trusts):
    count = 4 if options else 3
    boards = start_cameras(tmp_path, count, min_workers=count - 1, **options)
    for node, config in boards.grid.configs.items():
        config["trust-aggregator"] = trusts or node != 4
    boards.train(1)
    del boards.grid.apps[4]
    boards.removed.add("board-4")
    model, _ = boards.train(2)
    assert int(model.statistics.examples) == 12 * (count - trusts)
    assert ("--trust-aggregator" in find_sums_warnings(boards.run.snapshot).get("pending-sums", "")) != trusts


@pytest.mark.parametrize("change", ["leaves", "joins"])
def test_with_privacy_the_sums_after_fine_tuning_isolate_no_board(tmp_path, change):
    options = {"preset": "fine-tuned", "privacy": "secure-aggregation", "join_timeout_s": 0.01}
    boards = start_cameras(tmp_path, 4, min_workers=3, **options)
    everyone = boards.grid.apps
    others = {node: app for node, app in everyone.items() if node != 4}
    before, after = (everyone, others) if change == "leaves" else (others, everyone)
    boards.grid.apps = before
    boards.train(1)
    boards.grid.apps = after
    boards.train(2)
    assert boards.run.snapshot.sums.contributors == len(before)
    assert "board-4" in " ".join(find_sums_warnings(boards.run.snapshot).values())


def test_the_sums_of_a_refused_model_are_pending_until_a_later_burst(tmp_path, monkeypatch):
    boards = start_cameras(tmp_path, max_drop=0.9)
    boards.train(1)
    write_night(tmp_path / "worker-0", 12, 1)
    with monkeypatch.context() as patch:
        patch.setattr("server.choice.trials.find_failed", lambda trials: trials[0])
        assert int(boards.train(2)[0].statistics.examples) == 36
    assert "because it is worse" in find_sums_warnings(boards.run.snapshot).get("pending-sums", "")
    assert int(boards.train(3)[0].statistics.examples) == 36 + 2 * 12
    assert not find_sums_warnings(boards.run.snapshot)


def test_a_burst_that_version_0_8_has_begun_is_compared_with_the_same_start(tmp_path):
    def store_as_0_8(run):
        newest, fallback = run.checkpoints.newest(), run.checkpoints.load_fallback()
        assert fallback.cycle_start, "the sums have changed the head"
        start = dict(newest.state[CYCLE_START_KEY])
        del start["fallback_round"]
        start["file"] = store_constants(run.folder, {**fallback.model, **fallback.cycle_start})
        run.checkpoints.save(replace(newest, state={**newest.state, CYCLE_START_KEY: start}))
        for path in run.checkpoints.folder.glob("finished-*"):
            path.unlink()

    def stop():
        raise KeyboardInterrupt

    results = []
    for name, convert in (("today", lambda _run: None), ("0.8", store_as_0_8)):
        boards = start_cameras(tmp_path / name, burst=2)
        boards.train(2)
        write_night(boards.folder / "worker-0", 12, 1)
        with pytest.raises(KeyboardInterrupt):
            boards.train(4, stop)
        convert(boards.run)
        boards.train(4)
        results.append((boards.run.snapshot.replacement, dict(boards.run.checkpoints.newest().model)))
    assert results[0][0].round == 4
    np.testing.assert_equal(*results)

"""However a run ends, users get a finished model that knows all classes. Only the last board has the class `right`."""

import contextlib
import functools
import random
import shutil

import numpy as np
import pytest
from support.families import TINY_RUNS, describe_run
from support.folders import write_parts
from support.standing import create_grid, reopen, start_cameras

from neurofed import open_run
from neurofed.errors import CheckpointError, RunStateError, StoppedError, UnfinishedModelError
from neurofed.local_fleet import LocalData
from neurofed.report.data import report_data
from neurofed.simulation import run as simulation
from neurofed.simulation.baselines import train_baselines
from neurofed.transport.record_names import SUMS_QUERY
from neurofed.v1.control_pb2 import RunSpec
from server.flower_runtime.app import new_run, run_app
from server.flower_runtime.grid import ObservedGrid
from server.models.versions import choose_version
from server.runs.models_in_use import ModelsInUse
from server.stored_run import StoredRun
from server.sums.absence import list_lost_classes

TUNED, COUNTS = "image-classification fine-tuned", "image-classification resnet18-counts"
FAMILIES = [TUNED, COUNTS, "image-classification pretrained", "video-captioning pretrained", "video-captioning clip"]
FAMILIES += [
    "tclsta pretrained",
    "tclsta fine-tuned",
    "tclsta fused",
    "tclsta loose",
    "image-classification from-scratch",
]
BOARDS, LAST_NODE = 4, 5
TRAINING, LAST_SUMS = (2, "train"), (2, "query")


def describe_skewed_run(family, folder, **options):
    write_parts(folder / "parts", TINY_RUNS[family].write, [6] * BOARDS)
    run = describe_run(family, folder)
    if "classes" in run.settings:
        for path in list(folder.glob("parts/worker-[012]/*/right")):
            shutil.rmtree(path)
    run.MergeFrom(RunSpec(**{"workers": BOARDS, "local_steps": 1, "join_timeout_s": 0.01, **options}))
    run.trace = False
    if family == TUNED:
        run.settings.update({"size": "16", "stages": "2"})
    return run


class Fleet:
    """The real apps. `phases` has the round and the kind of each exchange of messages."""

    def __init__(self, folder, options, name="run", *, trusts=True):
        self.run = new_run(folder / name, options)
        self.grid = create_grid(workers=options.workers)
        self.everyone = dict(self.grid.apps)
        for node in self.everyone:
            own = {"data-own": f"{folder}/parts/worker-{node - 2}", "state-dir": f"{folder}/{name}/state-{node}"}
            self.grid.configs[node] = own | {"trust-aggregator": trusts}

    def train(self, fault="", at=None, node=LAST_NODE):
        """`at` is a phase, or the index of an exchange."""
        self.run = run = reopen(self.run)
        self.grid.apps = dict(self.everyone)
        self.phases = []
        observed = ObservedGrid(self.grid, run.log.emit)
        send = observed.send_and_receive
        faults = [fault]

        def exchange(messages, **options):
            phase = len(run.snapshot.rounds), messages[0].metadata.message_type.partition(".")[0]
            if at in (phase, len(self.phases)) and faults:
                self._inject(faults.pop(), node)
            self.phases.append(phase)
            if fault == "two stops" and run.is_finishing:
                run.stop()
            if run.stopping:
                raise StoppedError("the run was stopped")
            return send([one for one in messages if one.metadata.dst_node_id in self.grid.apps], **options)

        observed.send_and_receive = exchange
        if fault == "restart":
            observed.await_return = lambda *_: self.grid.apps.update(self.everyone)
        with contextlib.closing(run.log), contextlib.suppress(KeyboardInterrupt):
            run.train_with(lambda: run_app(run.services, observed, run.snapshot.spec, 1))
        assert run.snapshot.exit_code in (0, StoppedError.exit_code, UnfinishedModelError.exit_code), (
            run.snapshot.reason
        )
        return self

    def _inject(self, fault, node):
        if fault == "crash":
            raise KeyboardInterrupt
        if fault in ("away", "restart"):
            del self.grid.apps[node]
        else:
            self.run.stop()

    def load(self, choice=None):
        return StoredRun(self.run.folder).load_checkpoint(choice)


def find_warning(run, kind="unfinished"):
    return " ".join(one["text"] for one in report_data(run.snapshot)["warnings"] if one["kind"] == kind)


def count_erased_classes(checkpoint):
    """Sums without a class give it a row of zeros."""
    heads = [array for name, array in checkpoint.model.items() if name.endswith("weight") and array.shape[0] == 2]
    return sum(not row.any() for head in heads for row in head)


def assert_model_is_finished(fleet, fault):
    snapshot = fleet.run.snapshot
    try:
        kept = fleet.load()
    except CheckpointError:
        if newest := fleet.run.checkpoints.newest():
            assert (snapshot.plan.start, fault != "stop") == ("random", True)
            assert fault == "crash" or "has no model to use yet" in find_warning(fleet.run)
            assert report_data(snapshot)["state"] != "completed"
            assert fleet.load(newest.round_number).model
            opened = open_run(fleet.run.folder)
            assert (opened.accuracy, opened.metrics) == (None, {})
        return
    if kept.model_round and snapshot.plan.sums_after_training:
        assert (snapshot.sums.round, snapshot.sums.obstacle) == (kept.model_round, "")
    assert count_erased_classes(kept) <= (count_erased_classes(fleet.load(0)) if snapshot.plan.start == "sums" else 0)
    assert report_data(snapshot)["final"]["round"] == kept.model_round
    in_use = ModelsInUse(fleet.run.folder.parent, list, stored=False)
    in_use.follow(snapshot)
    assert in_use.list_models()["own"].round_number == kept.model_round


def check_faults(family, folder, choose_cases):
    """Each fault comes at a random exchange of its phase. Afterwards the run is resumed."""
    options = describe_skewed_run(family, folder)
    whole = Fleet(folder, options).train()
    rng = random.Random(family)
    for number, (phase, fault) in enumerate(choose_cases(dict.fromkeys(whole.phases), rng)):
        at = rng.choice([index for index, other in enumerate(whole.phases) if other == phase])
        fleet = Fleet(folder, options, f"run-{number}-at-{at}").train(fault, at)
        assert_model_is_finished(fleet, fault)
        assert_model_is_finished(fleet.train(), "stop")
        assert not find_warning(fleet.run)
        if fault != "away":
            np.testing.assert_equal(dict(fleet.load().model), dict(whole.load().model))


@pytest.mark.slow
@pytest.mark.parametrize("family", [TUNED, COUNTS])
def test_a_fault_in_the_last_round_leaves_a_finished_model(family, tmp_path):
    check_faults(family, tmp_path, lambda *_: [(TRAINING, "away"), (LAST_SUMS, "stop")])


@pytest.mark.drill
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("family", FAMILIES)
def test_a_fault_in_any_phase_leaves_a_finished_model(family, tmp_path):
    def choose_cases(phases, rng):
        return [(phase, fault) for phase in phases for fault in ("away", rng.choice(("stop", "two stops", "crash")))]

    check_faults(family, tmp_path, choose_cases)


@pytest.fixture
def describe(tmp_path):
    return functools.partial(describe_skewed_run, folder=tmp_path)


@pytest.mark.slow
def test_the_last_sums_do_without_a_board_whose_classes_others_have_and_the_verdict_names_it(tmp_path, describe):
    fleet = Fleet(tmp_path, describe(TUNED)).train("away", TRAINING, node=2)
    assert fleet.load(2).is_finished
    assert "no scores from board-2, so classes" in report_data(fleet.run.snapshot)["gain"]["text"]


@pytest.mark.slow
def test_the_last_sums_are_repeated_for_a_board_that_returns_in_time(tmp_path, describe):
    snapshot = Fleet(tmp_path, describe(TUNED)).train("restart", LAST_SUMS).run.snapshot
    assert (snapshot.sums.round, snapshot.sums.contributors) == (2, BOARDS)


@pytest.mark.slow
def test_max_drop_compares_only_the_finished_model_with_round_0(tmp_path, describe, monkeypatch):
    monkeypatch.setattr("server.choice.trials.find_failed", lambda trials: trials[0])
    fleet = Fleet(tmp_path, describe(TUNED, max_drop=0.1)).train("away", TRAINING)
    assert not fleet.run.snapshot.models_refused
    assert "lack board-5, and so the classes right. So the run keeps the model of round 0" in find_warning(fleet.run)
    first = fleet.load()
    assert fleet.train().run.snapshot.models_refused == 1
    np.testing.assert_equal(dict(fleet.run.checkpoints.newest().model), dict(first.model))


@pytest.mark.slow
def test_two_boards_that_allow_no_sums_still_get_their_model(tmp_path, describe):
    fleet = Fleet(tmp_path, describe(COUNTS, workers=2), trusts=False)
    assert fleet.train("stop", TRAINING).load().model_round == 1
    assert fleet.train().load().model_round == 2
    assert not any(kind == SUMS_QUERY for kind, *_ in fleet.grid.seen)


@pytest.mark.slow
def test_a_user_can_choose_an_unfinished_model(tmp_path, describe):
    fleet = Fleet(tmp_path, describe(TUNED)).train("stop", TRAINING)
    assert fleet.load().model_round == fleet.load("best").model_round == 0
    run = reopen(fleet.run)
    with contextlib.closing(run.log):
        choose_version(run.checkpoints, run.log, 1)
    assert fleet.load().model_round == 1


@pytest.mark.slow
@pytest.mark.parametrize("preset", [pytest.param("pretrained", marks=pytest.mark.drill), "fine-tuned"])
def test_no_burst_erases_the_class_of_a_board_that_stays_away(tmp_path, preset):
    boards = start_cameras(tmp_path, BOARDS, preset=preset, burst=2, join_timeout_s=0.01)
    for path in list(tmp_path.glob("worker-[012]/*/right")):
        shutil.rmtree(path)
    boards.train(2)
    boards.grid.configs[2]["trust-aggregator"] = True
    next(tmp_path.glob("worker-0/train/left/*")).unlink()
    app = boards.grid.apps.pop(LAST_NODE)
    boards.train(5)
    kept = StoredRun(boards.run.folder).load_checkpoint()
    assert not count_erased_classes(kept)
    assert kept.model_round == (2 if preset == "fine-tuned" else 5)
    assert "the classes right" in find_warning(boards.run, "pending-sums")
    boards.grid.apps[LAST_NODE] = app
    boards.train(8)
    assert StoredRun(boards.run.folder).load_checkpoint().model_round == 8


def simulate(folder, options, last_client, prepare=lambda _run: None):
    population = {"clients": [{"count": BOARDS - 1}, {"count": 1, **last_client}]}
    plan = simulation.SimulationOptions(1, ["core20_28nm"], population=population)
    data = LocalData("own", folder / "parts")
    if (folder / "run").exists():
        run, plan = simulation.resume(folder / "run", data)
    else:
        run = simulation.begin(folder / "run", options, plan, data)
    prepare(run)
    simulation.train(run, plan, data=data)
    return run.snapshot


@pytest.mark.slow
@pytest.mark.parametrize(("back_s", "unfinished_round"), [(50.0, 0), (500.0, 1)])
def test_a_simulated_client_is_awaited_in_simulated_time(tmp_path, describe, back_s, unfinished_round):
    options = describe(TUNED, rounds=1, join_timeout_s=100)
    options.trace = True
    client = {"online": [[0.0, 1e-9], [back_s, 1000.0]]}
    assert simulate(tmp_path, options, client).unfinished_round == unfinished_round
    assert simulate(tmp_path, options, client).sums.round == 1


@pytest.mark.slow
def test_a_simulated_dropout_gives_no_last_sums_until_the_run_is_resumed(tmp_path, describe, monkeypatch):
    monkeypatch.setattr(simulation.Population, "drops_out", lambda _, client, number: (client.index, number) == (3, 1))
    options = describe(TUNED, rounds=1)
    assert simulate(tmp_path, options, {}).unfinished_round == 1
    assert simulate(tmp_path, options, {}).sums.round == 1


@pytest.mark.slow
def test_baselines_wait_for_the_finished_model(tmp_path, describe):
    fleet = Fleet(tmp_path, describe(TUNED)).train("away", TRAINING)
    with pytest.raises(RunStateError, match="finished model"):
        train_baselines(fleet.run.folder, LocalData("own", tmp_path / "parts"))


@pytest.mark.slow
def test_a_stop_within_a_simulated_task_logs_no_failure(tmp_path, describe, monkeypatch, caplog):
    def stop_in_round_2(run):
        def pass_on(*_):
            if len(run.snapshot.rounds) == 2:
                run.stop()

        monkeypatch.setattr("worker.handlers.training.pass_on_model", pass_on)

    snapshot = simulate(tmp_path, describe(COUNTS), {}, stop_in_round_2)
    assert (snapshot.exit_code, snapshot.model_round, snapshot.sums.round) == (StoppedError.exit_code, 1, 1)
    assert "failed" not in caplog.text


def test_a_class_is_lost_with_more_than_half_of_its_examples():
    assert list_lost_classes({"a": 5, "b": 4, "new": 0}, {"a": 10, "b": 10}) == ["b"]
    assert list_lost_classes({"a": 30, "rare": 1, "empty": 0}, {}) == ["empty"]

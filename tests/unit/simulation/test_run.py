"""Simulated runs: resumed, in several processes, with clients that come and go, they give the same bits."""

import json
from importlib.metadata import EntryPoint

import pytest
from support.testbed.stub import StubTask, StubWorkload

from neurofed import plugins
from neurofed.errors import ConfigError, RunNotFoundError
from neurofed.options import spec
from neurofed.report import report_data
from neurofed.simulation import run as simulation
from neurofed.v1.control_pb2 import RunState
from workloads import registry

CHIP = "core20_28nm"
SKEWED = {"clients": [{"dropout": 0.3}, {"chip": "core20_28nm", "link_bytes_per_s": 1e5}]}


def _wish(**chosen):
    run = spec.default_spec()
    run.preset, run.workers, run.rounds, run.seed, run.chip = "tiny", 4, 3, 5, ""
    run.min_workers = 1
    run.settings.update({"train_clips": "32", "test_clips": "4", "local_epochs": "1"})
    for name, value in chosen.items():
        setattr(run, name, value)
    return run


def _trained(folder, processes=1, population=None, **chosen):
    plan = simulation.SimulationOptions(1, [CHIP], population=population or {})
    run = simulation.begin(folder, _wish(**chosen), plan)
    simulation.train(run, plan, processes)
    return run


def _digests(run):
    assert run.snapshot.state == RunState.RUN_STATE_COMPLETED, run.snapshot.reason
    return [view.model_sha256 for view in run.snapshot.rounds]


@pytest.mark.slow
def test_several_processes_train_the_bits_of_one(tmp_path):
    one = _trained(tmp_path / "one", codec="top-k", population=SKEWED)
    two = _trained(tmp_path / "two", processes=2, codec="top-k", population=SKEWED)
    assert _digests(one) == _digests(two)
    told = [json.loads((run.folder / simulation.SIMULATION_FILE).read_text())["outcome"] for run in (one, two)]
    assert [t.pop("processes") for t in told] == [1, 2]
    assert told[0] == told[1]
    assert told[0]["dropped"] > 0
    assert told[0]["now_s_modelled"] > 0


@pytest.mark.slow
def test_a_run_that_was_stopped_goes_on_with_the_same_bits_and_the_same_clock(tmp_path):
    whole = _trained(tmp_path / "whole", codec="top-k", population=SKEWED)
    plan = simulation.SimulationOptions(1, [CHIP], population=SKEWED)
    run = simulation.begin(tmp_path / "cut", _wish(codec="top-k"), plan)
    run.log.subscribe(lambda event: run.stop() if event.WhichOneof("payload") == "checkpoint_written" else None)
    simulation.train(run, plan)
    assert run.snapshot.state == RunState.RUN_STATE_STOPPED
    for _ in range(2):
        run, again = simulation.resume(tmp_path / "cut")
        assert again == plan
        simulation.train(run, again)
    assert _digests(run) == _digests(whole)
    told = [json.loads((tmp_path / name / simulation.SIMULATION_FILE).read_text()) for name in ("whole", "cut")]
    assert told[0] == told[1]


@pytest.mark.slow
def test_the_report_says_who_did_what(tmp_path):
    run = _trained(tmp_path / "r", selection="uniform")
    report = report_data(run.snapshot)
    assert [len(row["workers"]) for row in report["rounds"]] == [2, 2, 2]
    assert report["final"]["energy_j"] > 0
    assert report["final"]["bytes_up"] > report["model_bytes"]
    assert report["final"]["emulated_s"] > 0
    assert {worker["chip"] for worker in report["fleet"]} == {CHIP}


@pytest.mark.slow
def test_clients_have_the_chips_of_their_groups(tmp_path):
    chips = {"clients": [{"chip": "core20_28nm"}, {"chip": "edge_tiny"}]}
    from neuro_engine.chip import available

    names = sorted(available())[:2]
    for group, name in zip(chips["clients"], names, strict=True):
        group["chip"] = name
    run = _trained(tmp_path / "r", population=chips, rounds=1)
    assert {w.name: w.chip for w in run.snapshot.workers} == {f"worker-{k}": names[k % 2] for k in range(4)}
    energies = [part.metrics["energy-j"] for part in run.snapshot.rounds[0].workers]
    assert len({round(energy, 12) for energy in energies}) > 1


@pytest.mark.parametrize(
    ("chosen", "told"), [({"buffer": 1}, "buffer"), ({"privacy": "secure-aggregation"}, "secure aggregation")]
)
def test_what_only_real_clients_do_is_refused_before_anything_is_written(tmp_path, chosen, told):
    with pytest.raises(ConfigError, match=told):
        _trained(tmp_path / "r", **chosen)
    assert not (tmp_path / "r").exists()


def test_only_a_simulated_run_can_be_gone_on_with(tmp_path):
    with pytest.raises(RunNotFoundError, match=r"simulation\.json"):
        simulation.resume(tmp_path)


class Uneven(StubTask):
    """Part 0 has no examples; with seed 0 no part has any."""

    def partition_sizes(self, partitions):
        return [0 if self._is_empty(part) else size for part, size in enumerate(super().partition_sizes(partitions))]

    def train_batches(self, partition, *where):
        return iter(()) if self._is_empty(partition) else super().train_batches(partition, *where)

    def _is_empty(self, part):
        return part == 0 or self._seed == 0


class UnevenWorkload(StubWorkload):
    def prepare(self, settings, seed):
        return Uneven(settings, seed)


UNEVEN = UnevenWorkload("uneven")


@pytest.fixture
def uneven(monkeypatch):
    point = EntryPoint("uneven", f"{__name__}:UNEVEN", registry.GROUP)
    monkeypatch.setattr(EntryPoint, "load", lambda _: UNEVEN)
    monkeypatch.setattr(plugins, "find_entry_points", lambda group: [point] if group == registry.GROUP else [])


def _uneven(folder, seed):
    wish = spec.default_spec()
    wish.workload, wish.preset, wish.workers, wish.rounds, wish.seed = "uneven", "small", 3, 2, seed
    plan = simulation.SimulationOptions(1, [CHIP])
    run = simulation.begin(folder, wish, plan)
    simulation.train(run, plan)
    return run.snapshot


@pytest.mark.slow
def test_a_part_without_examples_is_told_and_the_others_train(tmp_path, uneven):
    snapshot = _uneven(tmp_path / "r", seed=1)
    assert snapshot.state == RunState.RUN_STATE_COMPLETED, snapshot.reason
    assert [view.updates for view in snapshot.rounds] == [2, 2]
    (reason,) = {part.reason for view in snapshot.rounds for part in view.workers if part.reason}
    assert "no training examples in partition 0 (of 3)" in reason


def test_a_run_without_any_examples_says_so(tmp_path, uneven):
    snapshot = _uneven(tmp_path / "r", seed=0)
    assert snapshot.state == RunState.RUN_STATE_FAILED
    assert "but has 0, 3 failed: " in snapshot.reason
    assert "no training examples" in snapshot.reason
    assert "bring the workers back" not in snapshot.reason


@pytest.mark.slow
def test_a_simulation_that_continues_on_another_device_notes_it(tmp_path, monkeypatch):
    plan = simulation.SimulationOptions(1, [CHIP])
    run = simulation.begin(tmp_path / "r", _wish(), plan)
    run.log.subscribe(lambda event: run.stop() if event.WhichOneof("payload") == "checkpoint_written" else None)
    simulation.train(run, plan)
    run, _ = simulation.resume(tmp_path / "r")
    monkeypatch.setattr(simulation.device, "use", lambda *_: "cuda:0 (NVIDIA H200)")
    simulation.train(run, plan)
    assert [note for note in run.snapshot.notes if "trained on cpu before, and continues on NVIDIA H200" in note]

"""Whole runs with privacy, on a grid without a network: reports, resuming, what is refused before the start."""

import contextlib
import shutil
import sys

import numpy as np
import pytest
from support.apps import AppGrid
from support.folders import write_image, write_parts

from neurofed import metrics
from neurofed.api import trained_model
from neurofed.errors import ConfigError, CredentialsError, UnknownSettingError
from neurofed.events.log import EventLog
from neurofed.options import spec
from neurofed.options.compatibility import RunSetup
from neurofed.privacy import accountant
from neurofed.report.data import report_data
from neurofed.report.html import render_html
from neurofed.storage.run_folder import PRIVACY_KEY_FILE
from neurofed.v1 import monitor_pb2
from neurofed.v1.control_pb2 import RunSpec
from server.aggregation import rule
from server.flower_runtime.app import new_run
from server.models.lineage import UNKNOWN_DATA, Lineage
from server.privacy import SecAggSettings, find_protection, protect_rule
from server.privacy.central import AdaptiveDPSettings, DPSettings
from server.rounds.checkpoint import CheckpointStore
from server.runs import validation
from server.runs.run import Run
from server.training.services import AppServices
from server.training_app import run_app
from worker.client_app import build_app


def run_of(privacy="dp", rounds=2, workers=3, strategy="fedavg", **settings):
    run = spec.default_spec()
    run.preset, run.trace, run.workers, run.rounds = "tiny", False, workers, rounds
    run.strategy, run.privacy, run.local_steps = strategy, privacy, 1
    run.settings.update({"frames": "2", "channels": "1", "test_clips": "4"})
    run.privacy_settings.update({key: str(value) for key, value in settings.items()})
    return run


class CrashError(Exception):
    pass


def train(folder, run, crash_after=0):
    """A run in a folder; returns its events and its checkpoint."""
    events = []

    def between_rounds():
        if crash_after and len([e for e in events if isinstance(e, monitor_pb2.CheckpointWritten)]) == crash_after:
            raise CrashError

    store = CheckpointStore(folder / "checkpoints")
    folder.mkdir(exist_ok=True)
    try:
        grid = AppGrid({number: build_app() for number in range(1, run.workers + 1)})
        run_app(AppServices(events.append, store, between_rounds), grid, run, 1)
    except CrashError:
        pass
    return events, store.newest()


def bits(checkpoint):
    return {name: array.tobytes() for name, array in {**checkpoint.model, **checkpoint.memory}.items()}


@pytest.mark.slow
def test_a_resumed_run_is_bit_equal_and_needs_its_key(tmp_path):
    pytest.importorskip("dp_accounting", reason="needs the extra `privacy`")
    run = run_of("dp-adaptive", strategy="fedavgm", noise=0.05, delta=1e-3)
    events, whole = train(tmp_path / "whole", run)
    rounds = [e.train_metrics for e in events if isinstance(e, monitor_pb2.RoundAggregated)]
    assert 0 < rounds[0][metrics.EPSILON] < rounds[1][metrics.EPSILON]
    assert whole.state["typical"] == 0.0, "no length of an update is remembered"

    other = tmp_path / "other"
    other.mkdir()
    shutil.copy(tmp_path / "whole" / PRIVACY_KEY_FILE, other / PRIVACY_KEY_FILE)
    _, first = train(other, run, crash_after=1)
    assert first.round_number == 1
    _, resumed = train(other, run)
    assert bits(resumed) == bits(whole)

    (other / PRIVACY_KEY_FILE).unlink()
    with pytest.raises(CredentialsError, match="key of the run's noise"):
        train(other, run)


@pytest.mark.slow
def test_a_masked_run_is_the_open_run_to_the_bit(tmp_path):
    events, masked = train(tmp_path / "masked", run_of("secure-aggregation"))
    _, plain = train(tmp_path / "open", run_of("none"))
    assert bits(masked) == bits(plain)
    assert [e.updates for e in events if isinstance(e, monitor_pb2.RoundAggregated)] == [3, 3]


def test_the_report_says_what_was_spent(tmp_path):
    pytest.importorskip("dp_accounting", reason="needs the extra `privacy`")
    log = EventLog(tmp_path / "events.jsonl")
    numbers = {metrics.LOSS: 1.0, metrics.EPSILON: 2.5, metrics.DELTA: 1e-6, metrics.CLIP: 0.25}
    log.emit(monitor_pb2.RoundStarted(round=1))
    log.emit(monitor_pb2.RoundAggregated(round=1, train_metrics=numbers))
    log.emit(monitor_pb2.RoundStarted(round=2))
    report = report_data(log.snapshot())
    log.close()
    assert report["final"]["privacy"] == report["rounds"][0]["privacy"] == {"epsilon": 2.5, "delta": 1e-6, "clip": 0.25}
    assert report["provenance"]["privacy"] == "modelled"
    page = render_html(report)
    assert "epsilon 2.500 at delta 1.0e-06" in page


def continued(folder, run, initial=""):
    """A run with its event log. Returns its last epsilon, and its notes."""
    run.initial = initial
    logged = new_run(folder, run)
    logged.train_with(lambda: run_app(logged.services, AppGrid(dict.fromkeys((1, 2, 3), build_app())), run, 1))
    snapshot = logged.snapshot
    return snapshot.rounds[-1].train_metrics.get(metrics.EPSILON), " ".join(snapshot.notes)


@pytest.mark.slow
def test_epsilon_carries_over_through_runs_and_model_files(tmp_path):
    pytest.importorskip("dp_accounting", reason="needs the extra `privacy`")
    settings = {"noise": 0.5, "clip": 0.01, "rounds": 1}
    continued(tmp_path / "first", run_of(**settings))
    second, notes = continued(tmp_path / "second", run_of(**settings), "first")
    assert second == pytest.approx(accountant.compute_epsilon(0.5, 2, 1e-5))
    assert "epsilon includes" in notes
    (tmp_path / "elsewhere").mkdir()
    trained_model.write(
        trained_model.load_from_run("second", tmp_path), file := tmp_path / "elsewhere" / "m.safetensors"
    )
    shutil.rmtree(tmp_path / "first")
    assert continued(tmp_path / "third", run_of(**settings), str(file))[0] == pytest.approx(
        accountant.compute_epsilon(0.5, 3, 1e-5)
    )
    assert continued(tmp_path / "rest", run_of(epsilon=20, clip=0.01), "second")[0] == pytest.approx(20)
    with pytest.raises(ConfigError, match=r"has already spent 15\.5 of 12"):
        continued(tmp_path / "none-left", run_of(epsilon=12), "second")


@pytest.mark.slow
def test_no_epsilon_is_reported_after_a_training_without_noise(tmp_path):
    pytest.importorskip("dp_accounting", reason="needs the extra `privacy`")
    continued(tmp_path / "open", run_of("none", rounds=1))
    trained_model.write(trained_model.load_from_run("open", tmp_path), file := tmp_path / "m.safetensors")
    for privacy, initial in (("dp", "open"), ("dp-adaptive", "open"), ("dp", str(file))):
        with pytest.raises(ConfigError, match="has learned these data without this noise"):
            continued(tmp_path / "next", run_of(privacy, noise=0.01, rounds=1), initial)


@pytest.mark.parametrize(
    ("spent", "says"),
    [
        ({"public": None, "own": 2.0}, ""),
        ({"own": None}, "without this noise"),
        ({UNKNOWN_DATA: None}, "no full record"),
    ],
)
def test_a_resumed_run_needs_a_record_of_noise_for_its_own_data(spent, says):
    run, lineage = RunSpec(data="own", privacy="dp", initial="first"), Lineage(inherited_privacy=spent)
    assert lineage.inherited_cost(RunSpec(data="own", privacy="none")) == 0
    with pytest.raises(ConfigError, match=says) if says else contextlib.nullcontext():
        assert lineage.inherited_cost(run) == 2.0


def on_local_images(privacy="dp", **options):
    run = spec.default_spec()
    run.MergeFrom(RunSpec(workload="image-classification", preset="tiny", data="own", workers=3, rounds=1, **options))
    run.privacy, run.privacy_settings["noise"] = privacy, "0.5"
    return run


@pytest.mark.parametrize("privacy", ["dp", "dp-adaptive"])
@pytest.mark.parametrize(
    ("options", "says"),
    [
        ({}, "cannot take the names of classes"),
        ({"settings": {"classes": "a,b"}, "new_classes": True, "every_s": 9}, "cannot take the names of classes"),
        ({"settings": {"classes": "a,b"}, "max_drop": 0.1}, "does not cover the workers' scores"),
    ],
)
def test_nothing_exact_from_the_workers_may_shape_the_model(privacy, options, says):
    with pytest.raises(ConfigError, match=says):
        validation.check(on_local_images(privacy, **options), setup=RunSetup(test_data=False))


@pytest.mark.slow
def test_a_stored_run_with_the_workers_classes_does_not_go_on(tmp_path):
    pytest.importorskip("dp_accounting", reason="needs the extra `privacy`")
    stored = Run(tmp_path / "r")
    stored.log.emit(monitor_pb2.RunSubmitted(run_id="r", spec=on_local_images(), version="0.9.0"))
    stored.log.emit(monitor_pb2.DataAgreed(name="own", classes=["a", "b"], settings={"classes": "a,b"}))
    with contextlib.closing(stored.log), pytest.raises(ConfigError, match="cannot take the names of classes"):
        run_app(stored.services, AppGrid({}), stored.snapshot.spec, 1)


@pytest.mark.slow
def test_a_private_model_has_no_exact_scores_of_the_workers(tmp_path):
    pytest.importorskip("dp_accounting", reason="needs the extra `privacy`")
    write_parts(tmp_path / "parts", write_image, [4, 4, 4])
    logged = new_run(tmp_path / "r", on_local_images(settings={"classes": "left,right"}))
    logged.log.emit(monitor_pb2.DataAgreed(name="own", classes=["left", "right"]))
    grid = AppGrid(dict.fromkeys((2, 3, 4), build_app()))
    for node in grid.apps:
        grid.configs[node] = {"data-own": f"{tmp_path}/parts/worker-{node - 2}", "state-dir": f"{tmp_path}/{node}"}
    logged.train_with(lambda: run_app(logged.services, grid, logged.snapshot.spec, 1))
    assert metrics.ACCURACY in logged.snapshot.rounds[-1].metrics
    assert not trained_model.load_from_run("r", tmp_path).scores


@pytest.mark.slow
def test_two_runs_have_other_noise(tmp_path):
    pytest.importorskip("dp_accounting", reason="needs the extra `privacy`")
    run = run_of(noise=0.05, rounds=1)
    models = [train(tmp_path / name, run)[1].model for name in ("one", "two")]
    assert any(not np.array_equal(models[0][name], models[1][name]) for name in models[0])


@pytest.mark.parametrize(
    ("change", "says"),
    [
        ({"strategy": "krum"}, "--strategy krum needs single updates: choose one of fedavg"),
        ({"buffer": 2}, "cannot be used with --buffer"),
        ({"selection": "data-size"}, "--selection data-size would reveal"),
    ],
    ids=["robust rule", "overlapping rounds", "selection by what workers say"],
)
def test_what_does_not_go_with_noise_is_refused_before_the_start(change, says):
    run = run_of(noise=1.0)
    for field, value in change.items():
        setattr(run, field, value)
    with pytest.raises(ConfigError, match=says):
        validation.check(run)


@pytest.mark.parametrize(
    ("change", "says"),
    [
        ({"strategy": "median"}, "--strategy median needs single updates"),
        ({"codec": "top-k"}, "cannot be used with a codec"),
        ({"buffer": 2}, "cannot be used with --buffer"),
        ({"workers": 2}, "at least 3 workers, got 2"),
        ({"selection": "uniform"}, "cannot be used with --selection uniform"),
        ({"updates": 2}, "--updates of at least 3, its threshold, not 2"),
    ],
    ids=["robust rule", "codec", "overlapping rounds", "two workers", "selection", "too few updates"],
)
def test_what_does_not_go_with_masks_is_refused_before_the_start(change, says):
    run = run_of("secure-aggregation")
    for field, value in change.items():
        setattr(run, field, value)
    with pytest.raises(ConfigError, match=says):
        validation.check(run)


def test_an_epsilon_out_of_reach_is_refused_with_the_choices():
    pytest.importorskip("dp_accounting", reason="needs the extra `privacy`")
    with pytest.raises(ConfigError, match="10 rounds with noise 1 spend"):
        validation.check(run_of(noise=1.0, epsilon=2.0, rounds=10))


def test_without_the_accountant_no_private_run_starts(monkeypatch):
    monkeypatch.setitem(sys.modules, "dp_accounting", None)
    with pytest.raises(ConfigError, match=r"pip install .*\[privacy\]'"):
        validation.check(run_of(noise=1.0))


def test_settings_by_name():
    assert find_protection("none", {}) is None
    assert find_protection("dp", {"noise": "2", "clip": 0.5}) == DPSettings(clip=0.5, noise=2.0)
    assert find_protection("dp-adaptive", {"rate": "0.1"}) == AdaptiveDPSettings(rate=0.1)
    assert find_protection("secure-aggregation", {"threshold": "4"}) == SecAggSettings(4)
    for name, settings in [("none", {"clip": "1"}), ("dp", {"quantile": "0.5"}), ("dp", {"threshold": "3"})]:
        with pytest.raises(UnknownSettingError):
            find_protection(name, settings)
    for value in ("0", "65", "nan", "-1"):
        with pytest.raises(ConfigError, match="clip"):
            find_protection("dp", {"clip": value})


def test_without_noise_a_rule_stays_as_it_is(tmp_path):
    for chosen in (None, SecAggSettings()):
        krum = rule("krum")
        assert protect_rule(krum, chosen, tmp_path / "checkpoints") is krum
    assert not list(tmp_path.iterdir())

"""A run keeps the settings with which it began, whatever a preset or a default becomes later or on a worker."""

import dataclasses
from dataclasses import dataclass, replace
from pathlib import Path

import pytest

from neurofed.compat.presets import find_earlier_preset, find_inherited_values
from neurofed.errors import ConfigError
from neurofed.events.fold import fold_all
from neurofed.options import spec
from neurofed.options.compatibility import RunSetup
from neurofed.report.data import report_data
from neurofed.v1.control_pb2 import RunSpec
from neurofed.v1.monitor_pb2 import Event, RunSubmitted
from server.models.lineage import Lineage
from server.runs.submission import prepare_submission
from worker.trainer import Trainer, run_key
from workloads import registry
from workloads.plugin import Plugin
from workloads.settings import TrainSettings

IMAGES = registry.load("image-classification")


@dataclass(frozen=True, kw_only=True)
class OwlSettings(TrainSettings):
    hidden: int = 64
    token: str = "a secret of the aggregator"
    colour: str = "grey"


@dataclass(frozen=True, kw_only=True)
class NewerOwlSettings(OwlSettings):
    hidden: int = 128
    token: str = "a secret of the worker"
    dropout: float = 0.0


def define_owls(settings):
    return Plugin("owls", "", {"small": settings}, "")


def submit(tmp_path, workload, preset, **changes):
    """The snapshot of a new run."""
    run = spec.default_spec()
    run.MergeFrom(RunSpec(workload=workload, preset=preset, settings=changes))
    return fold_all([Event(seq=1, run_submitted=prepare_submission(run, tmp_path, RunSetup()))])


def load_stored(version, workload, preset, **changes):
    run = RunSpec(workload=workload, preset=preset, settings=changes)
    return fold_all([Event(seq=1, run_submitted=RunSubmitted(spec=run, version=version))]).spec


def send(run):
    return Lineage().task_config(run, 1.0)


def test_a_run_keeps_its_values_and_its_report_names_only_the_changed_ones(tmp_path):
    snapshot = submit(tmp_path, IMAGES.name, "tiny", **{"batch-size": "3"})
    began = registry.read_settings(snapshot.spec)
    with registry.provide(IMAGES.with_preset("tiny", IMAGES.presets["fine-tuned"])):
        assert registry.read_settings(snapshot.spec) == began == replace(IMAGES.presets["tiny"], batch_size=3)
    report = report_data(snapshot)
    assert report["settings"] == {"batch-size": 3}
    assert report["resolved_settings"] == dataclasses.asdict(began)


def test_a_submission_does_not_take_over_the_values_of_another_run(tmp_path):
    run = submit(tmp_path, IMAGES.name, "tiny").spec
    run.preset = "small"
    assert registry.resolve_settings(run).channels == 32
    assert prepare_submission(run, tmp_path, RunSetup()).spec.resolved_settings["channels"] == "32"


def test_only_a_submission_and_its_previews_resolve_settings():
    """Any other module would give a stored run the values of today's preset. It must call `read_settings`."""
    root = Path(__file__).resolve().parents[3]
    files = (path for package in ("neurofed", "server", "worker") for path in (root / package).rglob("*.py"))
    resolving = {path.relative_to(root).as_posix() for path in files if b"resolve_settings(" in path.read_bytes()}
    submission = {
        "neurofed/api/local_run.py",
        "neurofed/api/simulated_run.py",
        "server/models/initial.py",
        "server/runs/submission.py",
        "server/runs/validation.py",
    }
    previews = {
        "neurofed/cli/data/commands.py",
        "neurofed/cli/estimate.py",
        "neurofed/cli/simulate.py",
        "server/runs/announcements.py",
        "server/web/preview.py",
        "server/web/run_settings.py",
        "worker/estimate.py",
    }
    assert not resolving - submission - previews


def test_a_worker_follows_the_numbers_of_a_plug_in_but_keeps_its_own_texts(tmp_path):
    with registry.provide(define_owls(OwlSettings(lr=0.5))):
        snapshot = submit(tmp_path, "owls", "small", colour="brown")
        task = send(snapshot.spec)
    assert "secret" not in f"{snapshot} {task}"
    with registry.provide(define_owls(NewerOwlSettings(dropout=0.5))):
        settings = registry.read_settings(spec.from_run_config(task))
    assert settings == NewerOwlSettings(lr=0.5, hidden=64, colour="brown", dropout=0.0)


def test_a_worker_refuses_a_setting_that_it_lacks_but_a_stored_run_opens_without_it(tmp_path):
    with registry.provide(define_owls(NewerOwlSettings())):
        run = submit(tmp_path, "owls", "small").spec
        task = send(run)
    with registry.provide(define_owls(OwlSettings())):
        with pytest.raises(ConfigError, match=r"'dropout'.*install the aggregator's version"):
            Trainer(task, spec.DEFAULT_CHIP)
        assert registry.read_settings(run).hidden == 128
        assert "dropout" not in str(send(run))


def test_runs_with_other_values_share_no_trainer():
    runs = [RunSpec(resolved_settings={"lr": lr}) for lr in ("0.1", "0.2")]
    assert len({run_key(spec.to_task_config(run)) for run in runs}) == 2


@pytest.mark.parametrize("text", ["", "3", "[1,2]", '{"lr": 1}', "[" * 5000], ids=lambda text: text[:5])
def test_malformed_values_in_a_task_are_refused(text):
    with pytest.raises(ConfigError, match="resolved-settings: expected a JSON object"):
        spec.from_run_config({spec.RESOLVED_SETTINGS_KEY: text})


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ({}, {"family": "resnet18-counts", "max_spikes": 15, "head": "last-stage", "last_sums": True}),
        ({"max_spikes": "1", "steps": "4"}, {"family": "resnet18", "batch_size": 192}),
        ({"model": "vgg9", "max_spikes": "1", "weights": "random"}, {"family": "from-scratch", "size": 32}),
    ],
)
def test_a_run_of_0_9_keeps_its_values_when_its_preset_changes(changes, expected):
    run = load_stored("0.9.0+g27386827", IMAGES.name, "resnet18-counts", **changes)
    with registry.provide(IMAGES.with_preset("resnet18-counts", IMAGES.presets["fine-tuned"])):
        assert dataclasses.asdict(registry.read_settings(run)).items() >= expected.items()
    assert run.settings == changes


@pytest.mark.parametrize(("version", "workload"), [("0.10.0", IMAGES.name), ("", IMAGES.name), ("0.9.0", "owls")])
def test_the_table_has_only_the_built_in_presets_up_to_0_9(version, workload):
    assert not find_earlier_preset(workload, "small", version, {})


@pytest.mark.parametrize(
    ("workload", "preset", "version", "inherited"),
    [
        ("video-captioning", "pretrained", "0.8.0", {"movement_gain": "1"}),
        ("video-captioning", "clip", "0.8.0", {"movement_gain": "1", "frames_gain": "0.1"}),
        ("video-captioning", "clip", "0.9.0", {}),
        ("image-classification", "fine-tuned", "0.4.0", {"recipe": "direct"}),
        ("image-classification", "resnet18-counts", "0.9.0", {"head": "last-stage"}),
        ("image-classification", "resnet18-counts", "0.10.0", {}),
        ("tclsta", "pretrained", "0.4.0", {}),
    ],
)
def test_a_new_run_takes_the_values_that_the_weights_of_its_initial_model_need(workload, preset, version, inherited):
    run = load_stored(version, workload, preset)
    run.data = "own"
    assert find_inherited_values(workload, preset, registry.read_settings(run), {}) == inherited


def test_a_new_run_takes_the_earlier_network_from_its_initial_model():
    run = load_stored("0.3.0", "tclsta", "pretrained", hidden="8")
    run.data = "own"
    inherited = find_inherited_values("tclsta", "pretrained", registry.read_settings(run), {"local-epochs": "1"})
    assert inherited.items() >= {"features": "coarse", "hidden": "8", "temporal": "lstm"}.items()
    assert "local_epochs" not in inherited

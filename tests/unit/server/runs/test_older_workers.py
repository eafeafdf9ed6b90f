"""A run that begins with an older worker keeps the earlier value of its preset, if that worker needs it."""

from types import SimpleNamespace

import pytest

import neurofed
from neurofed.transport import protocol
from neurofed.v1.fleet_pb2 import DataOffer
from server.flower_runtime.app import new_run
from server.runs.outdated import describe_outdated, is_refused
from server.runs.run_data import RunDataTracker
from workloads import registry


def create_worker(version, capabilities):
    return SimpleNamespace(name=f"board-{version}", version=version, capabilities=capabilities)


OLD = create_worker("0.5.0", protocol.CAPABILITIES - {protocol.PLAIN_RECIPE, protocol.PRESET_VALUES})
NEW = create_worker("0.6.0", protocol.CAPABILITIES)


@pytest.mark.parametrize(
    ("present", "settings", "recipe"),
    [([NEW, OLD], {}, "gradual"), ([NEW], {}, "plain"), ([NEW, OLD], {"workload.recipe": "plain"}, "plain")],
)
def test_only_a_worker_that_is_there_at_the_start_changes_the_recipe(tmp_path, present, settings, recipe):
    run = new_run(tmp_path / "run", neurofed.run_spec("image-classification", preset="fine-tuned", settings=settings))
    tracker = RunDataTracker(run.log, SimpleNamespace(workers=lambda: present))
    tracker.participants = SimpleNamespace(include=lambda _worker: True)
    assert tracker.takes_part(OLD) == (not settings)
    tracker.adapt_to_older_workers()
    assert registry.resolve_settings(run.snapshot.spec).recipe == recipe
    assert (tracker.takes_part(NEW), tracker.takes_part(OLD)) == (True, recipe == "gradual")
    assert any("so the run has workload.recipe=gradual" in note for note in run.snapshot.notes) == (recipe == "gradual")
    run.log.close()


@pytest.mark.parametrize(
    ("workload", "version", "rules", "labels", "text"),
    [
        ("video-captioning", "0.6.0", 6, "CAPTIONS", ""),
        ("video-captioning", "0.6.0", 8, "CAPTIONS", "reads the columns split and group"),
        ("video-captioning", "0.7.0", 6, "CAPTIONS", "reads the columns split and group"),
        ("video-captioning", "0.6.0", 7, "NONE", "finds no captions"),
        ("tclsta", "0.7.0", 8, "NONE", "finds no classes"),
        ("tclsta", "0.7.0", 7, "CLASSES", ""),
        ("image-classification", "0.6.0", 8, "CLASSES", ""),
    ],
)
def test_a_worker_with_other_reading_rules_is_named_and_refused_if_it_lacks_labels(
    workload, version, rules, labels, text
):
    run = neurofed.run_spec(workload, preset="small", data="own")
    worker = create_worker(version, protocol.CAPABILITIES - {protocol.STATED_RULES})
    worker.data = {"own": DataOffer(name="own", labels=f"LABEL_KIND_{labels}")}
    line = describe_outdated(run, worker, rules=rules)
    assert line.startswith(f"board-{version} has neurofed {version}, which {text}") if text else not line
    assert is_refused(run, worker, rules) == (labels == "NONE")

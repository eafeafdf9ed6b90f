"""A run that begins with an older worker keeps the earlier value of its preset, if that worker needs it."""

from types import SimpleNamespace

import pytest

import neurofed
from neurofed.transport import protocol
from server.flower_runtime.app import new_run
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

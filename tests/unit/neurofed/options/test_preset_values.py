"""A worker resolves a task's preset as its aggregator does, or refuses it."""

import json

import pytest

import neurofed
from neurofed.errors import ConfigError
from neurofed.options import spec
from worker.trainer import run_key
from workloads import registry


def create_task(**settings):
    run = neurofed.run_spec("image-classification", preset="fine-tuned")
    run.settings.update(settings)
    return spec.to_task_config(run)


def change_preset(task, usual=(), chosen=(), without=""):
    """The task as an aggregator with another preset sends it."""
    tables = json.loads(task[spec.PRESET_VALUES_KEY])
    for table, values in zip(tables, (usual, chosen), strict=True):
        table.update(values)
        table.pop(without, None)
    return {**task, spec.PRESET_VALUES_KEY: json.dumps(tables)}


def test_equal_versions_add_no_setting():
    for workload in registry.load_all():
        for preset in workload.presets:
            run = spec.default_spec()
            run.workload, run.preset = workload.name, preset
            assert spec.from_run_config(spec.to_task_config(run)) == run


@pytest.mark.parametrize(
    ("change", "added"),
    [
        ({"chosen": {"lr": 0.125, "balance_classes": True}}, {"lr": "0.125", "balance_classes": "true"}),
        ({"chosen": {"batch_size": 7}}, {}),
        ({"usual": {"newer_setting": 0}}, {}),
        ({"without": "recipe"}, {"recipe": "direct"}),
    ],
)
def test_a_worker_follows_the_aggregators_values_below_the_runs_own(change, added):
    own = {"batch-size": "3"}
    assert spec.from_run_config(change_preset(create_task(**own), **change)).settings == {**own, **added}


@pytest.mark.parametrize("chosen", [{"newer_setting": 1}, {"recipe": "newer"}])
def test_what_a_worker_does_not_know_is_refused_by_name(chosen):
    with pytest.raises(ConfigError, match=next(iter(chosen))):
        registry.resolve_settings(spec.from_run_config(change_preset(create_task(), chosen=chosen)))


@pytest.mark.parametrize("text", ["", "3", "[1,2]", "[{}]", '"ab"', "[" * 5000], ids=lambda text: text[:5])
def test_malformed_values_are_refused(text):
    with pytest.raises(ConfigError, match="two JSON objects"):
        spec.from_run_config({**create_task(), spec.PRESET_VALUES_KEY: text})


def test_runs_with_other_values_share_no_trainer():
    tasks = [create_task(), create_task(recipe="direct"), create_task(recipe="gradual")]
    assert len({task["settings"] for task in tasks}) == 3, "workers up to 0.6 compare only this"
    tasks.append(change_preset(tasks[0], chosen={"lr": 0.125}))
    assert len(set(map(run_key, tasks))) == 4

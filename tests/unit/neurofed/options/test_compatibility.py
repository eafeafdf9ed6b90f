"""The table of options that conflict."""

import pytest

from neurofed.errors import ConfigError
from neurofed.options import spec
from neurofed.options.compatibility import CONFLICTS, RunSetup
from neurofed.v1.control_pb2 import RunSpec
from server.runs import validation
from workloads.registry import find_all_conflicts, resolve_settings

MASKED = {"privacy": "secure-aggregation", "data": "own", "workload": "image-classification"}


def run_with(**options):
    run = spec.default_spec()
    run.MergeFrom(RunSpec(**options))
    return run


@pytest.mark.parametrize(
    ("options", "says"),
    [
        ({}, ""),
        ({"max_staleness": 3}, "no effect without --buffer"),
        ({"warm_up": 3}, "--warm-up has no effect"),
        ({"late_layers": 1}, "random weights"),
        ({"late_layers": 1, "initial": "door"}, ""),
        ({"late_layers": 1, "warm_up": 3, "rounds": 3}, "all rounds belong to --warm-up"),
        ({"replay": 9, "rounds": 1}, "--replay has no effect"),
        (MASKED, "--local-steps hides it"),
        ({**MASKED, "local_steps": 4}, "no modelled cost"),
        ({**MASKED, "local_steps": 4, "scale_work": True}, "exact time"),
        ({"workload": "interpolation", "initial": "door"}, "anew"),
        ({"workload": "tclsta", "settings": {"norm": "batch"}}, "workload.norm has no effect"),
        ({"workload": "tclsta", "settings": {"norm": "batch", "model": "vgg9"}}, ""),
    ],
)
def test_options_without_their_expected_effect_run_and_get_a_note(options, says):
    run = run_with(**options)
    settings = resolve_settings(run)
    assert not find_all_conflicts(run, settings, RunSetup(), refused=True)
    assert [says in note for note in find_all_conflicts(run, settings, RunSetup(), refused=False)] == [True] * bool(
        says
    )


@pytest.mark.parametrize(
    ("options", "setup"),
    [
        ({"buffer": 2}, RunSetup(engine="flower")),
        ({"buffer": 2}, RunSetup(engine="simulation")),
        ({"every_s": 5.0}, RunSetup(engine="flower")),
        ({"buffer": 2, "data": "own", "workload": "tclsta"}, RunSetup(test_data=False)),
    ],
)
def test_what_only_some_aggregators_can_do(options, setup):
    validation.check(run_with(**options))
    with pytest.raises(ConfigError, match=r"^--(buffer|every-s) needs"):
        validation.check(run_with(**options), setup=setup)


def test_every_message_can_be_formatted():
    assert not any("{" in row.text.format(run=run_with(), setup=RunSetup()) for row in CONFLICTS)


@pytest.mark.parametrize(
    "chosen", [{"preset": "pretrained"}, {"settings": {"backbone": "hog", "data": "own", "motion": "dis"}}]
)
def test_a_conflict_follows_the_settings_and_not_the_name_of_the_preset(chosen):
    run = run_with(workload="tclsta", data="own", new_classes=True, every_s=1, replay=5, **chosen)
    with pytest.raises(ConfigError, match="--new-classes needs a refit"):
        validation.check(run)

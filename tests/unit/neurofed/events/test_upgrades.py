"""A run that another version continues says from which round, and its costs have the rule of their round."""

import pytest

from neurofed.events.fold import MAX_NOTES
from neurofed.events.log import EventLog
from neurofed.options.plan import RunPlan, read_plan
from neurofed.report.data import report_data
from neurofed.v1 import monitor_pb2 as m
from neurofed.v1.control_pb2 import RunSpec
from neurofed.version import __version__
from server.compat.upgrades import record_upgrade


def train_round(log, number, worker_version):
    log.emit(m.WorkerJoined(name="a", version=worker_version))
    log.emit(m.RoundStarted(round=number, workers=["a"]))
    log.emit(m.ResultReceived(worker="a", round=number))
    log.emit(m.RoundAggregated(round=number, updates=1, train_metrics={"step/batch": 1}))


@pytest.fixture
def log(tmp_path, version):
    with EventLog(tmp_path / "events.jsonl") as log:
        log.emit(m.RunSubmitted(spec=RunSpec(rounds=3, trace=True, chip="core20_28nm"), version=version))
        train_round(log, 1, "0.9.0")
        yield log


@pytest.mark.parametrize(("version", "rules"), [("0.7.1+g12", ["0.7", "0.8"]), ("0.9.0", ["0.8"])])
def test_the_first_resume_is_recorded_once(log, version, rules):
    assert report_data(log.snapshot())["cost_rules"] == rules[:1]
    for number in (2, 3):
        record_upgrade(log.emit, log.snapshot(), number)
        assert report_data(log.snapshot())["step"]["cost_rule"] == rules[0 if number == 2 else -1]
        train_round(log, number, __version__)
    for _ in range(MAX_NOTES):
        log.emit(m.RunNoted(text="a worker has rejoined"))

    report = report_data(log.snapshot())
    assert [(one["from_version"], one["first_round"]) for one in report["upgrades"]] == [(version, 2)]
    assert report["notes"][0].startswith(f"from round 2 on, the run follows the rules of NeuroFed {__version__}")
    assert ("modelled cost" in report["notes"][0]) == (len(rules) == 2)
    assert report["cost_rules"] == rules


@pytest.mark.parametrize("version", [__version__, ".".join([*__version__.split(".")[:2], "99"])])
def test_the_same_minor_version_is_no_upgrade(log):
    record_upgrade(log.emit, log.snapshot(), 2)
    assert not log.snapshot().upgrades


@pytest.mark.parametrize("version", ["0.4.0"])
def test_a_log_without_a_plan_gets_one_and_keeps_its_first_scores(log):
    log.emit(m.ModelEvaluated(round=0, metrics={"accuracy": 0.5}))
    plan = RunPlan(start="sums", rounds=3, choice="compared", choice_data="workers")
    record_upgrade(log.emit, log.snapshot(), 2, plan)
    assert (read_plan(log.snapshot()), dict(log.snapshot().initial_metrics)) == (plan, {"accuracy": 0.5})

"""A burst compares two models on the same old and new examples, and the best model has won the last burst."""

from types import SimpleNamespace

import numpy as np
import pytest
from support.standing import start_cameras

from neurofed.events.log import EventLog, fold_rounds
from neurofed.options.standing import ends_burst, find_burst_start
from neurofed.report.data import report_data
from neurofed.report.gain import summarize_bursts
from neurofed.report.html import render_html
from neurofed.scoring.best import find_best_round
from neurofed.v1 import monitor_pb2 as m
from neurofed.v1.control_pb2 import RunSpec
from worker.continual.burst_scores import find_old_examples
from worker.state import StateStore

RUN = RunSpec(data="gate", rounds=10**6, new_examples=10)


def scores(worker, number, old, new=None, purpose=""):
    """`old` and `new` are an accuracy and a number of examples."""
    groups = {name: group for name, group in (("old", old), ("new", new)) if group}
    examples = sum(n for _, n in groups.values())
    metrics = {"accuracy": sum(value * n for value, n in groups.values()) / examples}
    for name, (value, n) in groups.items():
        metrics |= {f"burst/{name}": value, f"burst/{name}/examples": n}
    return m.ScoresReceived(worker=worker, round=number, examples=examples, metrics=metrics, purpose=purpose)


def test_harder_examples_do_not_make_an_old_model_the_best(tmp_path):
    with EventLog(tmp_path / "events.jsonl") as log:
        log.emit(m.RunSubmitted(run_id="gate", spec=RUN))
        before = [scores("a", 2, (0.9, 10), (0.2, 10), "in-use"), scores("b", 2, (0.5, 30), (0.0, 5), "in-use")]
        after = [scores("a", 2, (0.8, 10), (0.6, 10)), scores("b", 2, (0.5, 30), (1.0, 4))]  # b has lost a file
        for number, accuracy, replies in ((1, 0.9, [scores("a", 1, (0.9, 10))]), (2, 0.7, before + after)):
            for event in (m.BurstStarted(round=number), m.RoundStarted(round=number, workers=["a", "b"]), *replies):
                log.emit(event)
            metrics = {"accuracy": accuracy, "workers/accuracy": accuracy}
            log.emit(m.ModelEvaluated(round=number, metrics=metrics))
            log.emit(m.CheckpointWritten(round=number))
        log.emit(m.RunPaused(until_examples=70))
        report = report_data(log.snapshot())

    assert report["best"]["round"] == find_best_round(fold_rounds(tmp_path / "events.jsonl")) == 2
    assert [burst["text"] for burst in report["bursts"]] == [
        "Training cycle of round 2: accuracy on 40 old examples 60.0 % → 57.5 % (-2.5 points), "
        "on 10 new examples 20.0 % → 60.0 % (+40.0 points)."
    ]
    page = render_html(report)
    assert all(text in page for text in ("<h1>gate ", ">standing<", "after 2 rounds", "on 10 new examples"))


@pytest.mark.parametrize(("warm_up", "burst"), [(0, 0), (0, 3), (2, 3), (5, 1)])
def test_a_burst_starts_after_the_last_one_has_ended(warm_up, burst):
    run, start = RunSpec(every_s=1, warm_up=warm_up, burst=burst), 1
    for number in range(12):
        assert find_burst_start(run, number) == start
        start = number + 1 if ends_burst(run, number) else start


def test_an_example_is_old_if_it_was_held_out_when_the_model_was_accepted_whatever_its_name_is_now(tmp_path):
    state = SimpleNamespace(store=StateStore(tmp_path / "state"), run_id="r")

    def find_old(number, files, accepted):
        for file in files:
            (tmp_path / file).write_text(file.lower())
        data = SimpleNamespace(folder=tmp_path, test=[SimpleNamespace(path=file) for file in files])
        known = {"data": "gate", "unseen_by": "", "initial_model": "", "burst_round": number}
        task = SimpleNamespace(evaluated_round=number, accepted_round=accepted, **known)
        return "".join(np.array(list(files))[find_old_examples(data, state, task)])

    assert find_old(1, "ab", None) == ""
    assert find_old(2, "abcd", 1) == "ab"
    assert find_old(3, "Abcdef", 1) == "Ab", "round 2 was refused"
    assert find_old(4, "AbCdefgh", 3) == "AbCdef"


@pytest.mark.parametrize(("examples", "is_shown"), [(4, False), (40, True)])
def test_a_few_answers_are_not_shown_as_a_change(examples, is_shown):
    group = {"name": "new", "examples": examples, "before": 0.9, "after": 0.5}
    snapshot = m.Snapshot(spec=RUN, model_round=2, bursts=[{"round": 2, "score": "accuracy", "groups": [group]}])
    assert ("→" in summarize_bursts(snapshot)[0]["text"]) == is_shown


@pytest.mark.slow
def test_the_old_model_is_scored_on_all_new_labels_but_not_on_moved_files(tmp_path):
    boards = start_cameras(tmp_path)
    numbers = iter((2, 3))

    def begin_burst():
        number = next(numbers)
        boards.run.log.emit(m.BurstStarted(round=number))
        if number == 2:
            for path in sorted(tmp_path.glob("worker-[01]/*/left/*")):
                path.rename(path.parent.with_name("right") / f"wrong-{path.name}")
            for path in sorted(tmp_path.glob("worker-2/*/left/*")):
                path.rename(path.with_name(f"moved-{path.name}"))

    boards.train(3, begin_burst)
    *_, second, third = summarize_bursts(boards.run.snapshot)
    assert second["new_labels"] == {"examples": 14, "before": 0.0}
    assert "had 0.0 % on all 14 new labels" in second["text"]
    assert third["new_labels"] is None

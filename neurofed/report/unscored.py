"""Says why a run on private data has no score, and how to get one."""

from __future__ import annotations

from typing import Final

from neurofed import metrics
from neurofed.options.compatibility import protects_examples
from neurofed.system.deployment import read_deployment
from neurofed.v1.control_pb2 import RunSpec, RunState
from neurofed.v1.monitor_pb2 import Snapshot

NO_SCORE: Final = "no-score"


def explain_missing_score(run: RunSpec) -> str:
    """The reason and the remedy, for a run whose workers hold out nothing and whose aggregator has no test data."""
    test_data = (
        f"the aggregator test examples: `neurofed server --data {run.data}=FOLDER`, or a folder `test` in that of "
        "`neurofed run`"
    )
    if read_deployment() == "compose":
        test_data = "the aggregator test examples: name their folder with NEUROFED_TEST_DATA in deploy/.env"
    if protects_examples(run):
        return (
            f"The run gets no score, because --privacy {run.privacy} withholds the workers' scores. Give {test_data}."
        )
    return (
        "The run gets no score, because no worker has held-out examples for one. Give a worker three people, sessions "
        f"or single files of a class, or the folders `train` and `test`. Or give {test_data}."
    )


def describe_unscored_run(snapshot: Snapshot) -> str:
    """The warning of a run that has no score, or that is known to get none; else empty."""
    if not snapshot.spec.data or snapshot.initial_metrics or any(view.metrics for view in snapshot.rounds):
        return ""
    asked = (view.evaluated and view.round >= snapshot.spec.score_every for view in snapshot.rounds)
    has_asked = snapshot.state == RunState.RUN_STATE_COMPLETED or any(asked)
    if not (has_asked or snapshot.expects_no_score):
        return ""
    if any(worker.metrics.get(f"{metrics.OWN}/held-out") for view in snapshot.rounds for worker in view.workers):
        return (
            "The run has no score, although workers hold out examples. Those of people or sessions that also train "
            "give no score: add more people or sessions, or give the aggregator test examples. Otherwise the workers' "
            "scores have not arrived: see their logs."
        )
    return explain_missing_score(snapshot.spec)

"""Scores of classifiers from confusion matrices, and runs with such scores as events."""

from neurofed.scoring.scores import Evaluation, Tally
from neurofed.v1 import control_pb2 as c
from neurofed.v1 import monitor_pb2 as m
from server.rounds.evaluation import combine_scores, create_evaluated_event, filter_scores, read_scores
from support.monitor import a_spec
from worker.privacy.disclosure import disclose_scores

ANIMALS = ("deer", "dog")
ALL_DEER, GOOD = [[160, 0], [8, 0]], [[158, 2], [3, 97]]


def evaluate(matrix, classes=ANIMALS):
    """What a task's `score` returns."""
    tally = Tally()
    for true, row in enumerate(matrix):
        for predicted, count in enumerate(row):
            tally.add([true] * count, [predicted] * count)
    scores = tally.compute_scores(classes)
    return Evaluation({"accuracy": scores.accuracy, "loss": 1.0}, scores)


def reply(matrix, classes=ANIMALS, by_class=True, privacy="none"):
    """The metrics that a worker sends."""
    return disclose_scores(c.RunSpec(privacy=privacy), evaluate(matrix, classes), 1, by_class=by_class)


def scored_round(number, matrix, classes=ANIMALS, allowed=(True, True), privacy="none", refused=False):
    """A round in which each worker gets this matrix. `allowed` says which workers send counts by class."""
    replies = {f"board-{n}": reply(matrix, classes, by_class, privacy) for n, by_class in enumerate(allowed, 1)}
    scores = combine_scores(read_scores(sent, classes) for sent in replies.values())
    return [
        m.RoundStarted(round=number, workers=replies),
        *(m.ResultReceived(worker=name, round=number, examples=9, metrics={"loss": 1.0}) for name in replies),
        m.RoundAggregated(round=number, updates=len(replies)),
        *(
            m.ScoresReceived(worker=name, round=number, examples=sent["num-examples"], metrics=filter_scores(sent))
            for name, sent in replies.items()
        ),
        create_evaluated_event(number, scores, 1.0, 0.0, refused=refused),
        m.CheckpointWritten(round=number, model_round=number - 1 if refused else None),
    ]


def scored_run(*matrices, classes=ANIMALS, privacy="none", **options):
    """A run on private data with a round for each matrix. It has not ended."""
    spec = a_spec(workers=2, rounds=len(matrices))
    spec.data, spec.privacy = "camera", privacy
    rounds = (scored_round(n, matrix, classes, privacy=privacy, **options) for n, matrix in enumerate(matrices, 1))
    return [
        m.RunSubmitted(run_id="scored", spec=spec, version="1.0"),
        m.DataAgreed(name="camera", classes=classes),
        m.RunStarted(first_round=1, classes=classes),
        *(event for events in rounds for event in events),
    ]

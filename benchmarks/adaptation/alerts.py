"""When the alert for unknown answers comes. Answers are drawn independently, and judged after each one."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import numpy as np

from benchmarks.support.ledger import Row
from neurofed.scoring.unknown_answers import has_many_unknown
from worker.serving.activity import RECENT_ANSWERS, Activity
from workloads.prediction import Prediction
from workloads.pretrained.statistics import FALSE_ALARM_RATE

_CHANGED_SHARE = 0.3
_CHANGES = 100


def measure_alerts(normal_answers: int, seed: int) -> Row:
    """The answers with an alert at the normal share, and the delays after changes of the scene."""
    rng = np.random.default_rng(seed)
    activity = Activity()
    known, unknown = (Prediction(Path(), (("open", 1.0),), unknown_score=score) for score in (0.5, 2.0))

    def iter_alerts(share: float, answers: int) -> Iterator[bool]:
        for _ in range(answers):
            activity.add_answer(unknown if rng.random() < share else known)
            sent = activity.describe("size")
            yield has_many_unknown(sent.unknown, sent.answers)

    false_alerts = sum(iter_alerts(FALSE_ALARM_RATE, normal_answers))
    delays = []
    for _ in range(_CHANGES):
        alerts = enumerate(iter_alerts(_CHANGED_SHARE, normal_answers), 1)
        delays.append(next((number for number, alert in alerts if alert), normal_answers))
        list(iter_alerts(FALSE_ALARM_RATE, RECENT_ANSWERS))
    return {"false_alerts": false_alerts, "median_answers": float(np.median(delays)), "most_answers": max(delays)}

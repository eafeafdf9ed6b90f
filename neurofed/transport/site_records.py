"""The entries of a task that scores a model at a site, and those of its reply."""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import Final, NamedTuple

from neuro_engine.nesting import parse_json
from neurofed.errors import DataError

MAX_MODELS: Final = 8
"""The most models that one request compares."""
DEFAULT_TIMEOUT_S: Final = 600.0

ORIGINS: Final = "model-origins"
"""Entry of the task: the `ModelOrigin` of each model of the comparison. No scored example has trained any of them."""
TIMEOUT: Final = "timeout-s"
"""Entry of the task: how long its sender waits. A relay must answer before."""
COUNTS_OPERATIONS: Final = "counts-operations"
"""Entry of the task: the reply must have `PREDICTIONS`."""

SITE: Final = "site"
"""The record of a worker's reply. It has the scores, and the entries below. A relay sends `site/WORKER` for each."""
CAUSE: Final = "site-cause"
"""Why there are no scores."""
AGREEMENT: Final = "site-agreement"
"""True if the model may have been trained on the scored examples."""
HOLDS_BACK: Final = "site-holds-back"
"""True if examples are left out, because they alone would make the difference to an earlier reply."""
INTERVAL: Final = "site-interval"
"""The 95 % interval of a main score that is a mean over the examples."""
EXCHANGED: Final = "site-exchanged"
"""The indices of two classes that seem exchanged. Empty if the worker keeps the names of its classes."""
PREDICTIONS: Final = "site-predictions"
"""The bytes of a `PredictionsCounted`."""


class ModelOrigin(NamedTuple):
    """What a worker needs to find the examples that a model was trained on.

    Attributes:
        run_id: the model's run; empty for the run of the task.
        begun_unix_s: when it was submitted.
        initial: the model that it started from; empty if there is none.
        took_part: whether this worker has trained in it. None if the aggregator cannot tell, as behind a relay.
    """

    run_id: str
    begun_unix_s: float
    initial: str
    took_part: bool | None


def format_origins(origins: Sequence[ModelOrigin]) -> str:
    """The value of `ORIGINS`."""
    return json.dumps(origins)


def parse_origins(text: object) -> list[ModelOrigin]:
    """The inverse of `format_origins`. Raises `DataError` for anything else."""
    try:
        origins = [
            ModelOrigin(str(a), float(b), str(c), d if d is None else bool(d)) for a, b, c, d in parse_json(str(text))
        ]
    except (TypeError, ValueError):
        origins = []
    if not 1 <= len(origins) <= MAX_MODELS:
        raise DataError(f"{ORIGINS}: expected the origins of 1 to {MAX_MODELS} models, got {text!r:.80}")
    return origins

"""The metrics that a worker may report. Counts by class leave it only if its owner allows them.

Secure aggregation hides the worker's number of examples. Counts and costs are multiples of that number. A mean is a
fraction with it as the denominator, so all its digits would show it too. On private data, only the metrics named here
then leave the worker, and they are rounded.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Mapping, Sequence
from typing import Final

from neurofed import metrics
from neurofed.errors import UpdateError
from neurofed.options.compatibility import is_masked, protects_examples
from neurofed.scoring.score_counts import pack_counts
from neurofed.scoring.scores import Evaluation
from neurofed.secagg.messages import MIN_WORKERS
from neurofed.transport.record_names import SUMS_STEP
from neurofed.v1.control_pb2 import RunSpec

_LOG = logging.getLogger(__name__)
TRUSTS_AGGREGATOR: Final = "trust-aggregator"
"""Key of the node's configuration, which no task can set: sums need no least number of workers or of changes."""
CLASS_COUNTS: Final = "class-counts"
"""Entry in a node's configuration: true if its owner allows counts by class. A task cannot ask for them."""
CLASS_NAMES: Final = "class-names"
"""Likewise, true if the aggregator may learn the names of the classes."""
_MEAN_DIGITS: Final = 3
_MEANS: Final = (metrics.LOSS, metrics.SPIKE_RATE, metrics.GRADIENT_DENSITY)
_EXACT_METRICS: Final = (
    metrics.STEPS,
    metrics.SKIPPED_STEPS,
    metrics.OWN_LIST,
    metrics.MISSING_STATES,
    metrics.CHANGED_ROUND,
    metrics.LINK_BYTES_PER_S,
    metrics.LINK_PJ_PER_BIT,
)
_COSTS: Final = (metrics.ENERGY_J, metrics.DRAM_BYTES, metrics.CYCLES, metrics.CHIP_S, metrics.BACKBONE_J)
"""Without `--local-steps`, the number of steps allows an estimate anyway. Then these are reported with one digit."""


def disclose_training(run: RunSpec, values: Mapping[str, float]) -> dict[str, float]:
    """What the aggregator gets of the metrics of a training task, or of its progress."""
    if not is_masked(run):
        return dict(values)
    if not run.data:  # the aggregator can compute the partitions itself
        return {name: value for name, value in values.items() if name != metrics.NUM_EXAMPLES}
    exact = {name: value for name, value in values.items() if name in _EXACT_METRICS}
    if run.scale_work and metrics.CHIP_S in values:  # the backbone's time is a multiple of the number of examples
        exact[metrics.CHIP_S] = metrics.subtract_backbone(values)[metrics.CHIP_S]
    means = {name: _round(value, _MEAN_DIGITS) for name, value in values.items() if name.partition("/")[0] in _MEANS}
    costs = {name: _round(value, 1) for name, value in values.items() if name in _COSTS and not run.local_steps}
    return means | costs | exact


def trusts_aggregator(node_config: Mapping[str, object]) -> bool:
    """Whether the worker's owner has given `--trust-aggregator`."""
    return node_config.get(TRUSTS_AGGREGATOR) is True


def tells_classes(node_config: Mapping[str, object]) -> bool:
    """Whether the worker's owner lets the aggregator learn the class names, as with `--data-tells classes`."""
    return node_config.get(CLASS_NAMES) is True or node_config.get(CLASS_COUNTS) is True


def tells_counts(node_config: Mapping[str, object], evaluation: Evaluation, classes: Sequence[str]) -> bool:
    """Whether the aggregator gets the confusion matrix. That of a network with more outputs than classes stays."""
    confusion = evaluation.scores.confusion if evaluation.scores else None
    return confusion is not None and classes in ((), confusion.classes) and node_config.get(CLASS_COUNTS) is True


def require_masked_sums(threshold: int, config: Mapping[str, object], *, trusts: bool = False) -> None:
    """Check that sums will be hidden among those of other workers, and tell the worker's owner that they are sent.

    Raises:
        UpdateError: if the secure aggregation would open a total of too few workers.
    """
    if threshold < MIN_WORKERS and not trusts:
        raise UpdateError(
            f"feature statistics leave this worker only for a total of at least {MIN_WORKERS} workers, not {threshold}"
        )
    if config.get("data") and not config.get(SUMS_STEP):
        text = (
            "data %r: sending masked feature statistics of the training examples; only a total of at least %d "
            "workers is revealed"
        )
        _LOG.info(text, config["data"], threshold)


def disclose_progress(run: RunSpec, done: int, total: int) -> tuple[int, int]:
    """The progress of sums or features. Under secure aggregation it is in tenths, as `total` counts examples."""
    if protects_examples(run):  # only a sign of life
        return 0, 0
    return (10 * done // total, 10) if is_masked(run) and total else (done, total)


def disclose_scores(
    run: RunSpec, evaluation: Evaluation, held_out: int, *, by_class: bool = False
) -> dict[str, float | list[int]]:
    """What the aggregator gets of an evaluation. Under secure aggregation, all workers' scores have the same weight."""
    scores = {name: float(score) for name, score in evaluation.items() if math.isfinite(score)}
    counts = evaluation.scores
    if counts:
        scores[metrics.BALANCED_ACCURACY] = counts.balanced_accuracy
    if not is_masked(run):
        examples = counts.examples if counts else held_out  # without the files that could not be read
        return {**scores, **pack_counts(counts, by_class=by_class), metrics.NUM_EXAMPLES: examples}
    rounded = {name: _round(score, _MEAN_DIGITS) for name, score in scores.items()}
    return {**rounded, metrics.NUM_EXAMPLES: min(1, held_out)}


def _round(value: float, significant_digits: int) -> float:
    return float(f"{value:.{significant_digits}g}")

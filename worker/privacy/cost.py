"""The modelled cost of a round with `--privacy dp-examples`.

The engines' counts would reveal the examples and their number. So the engines also run a batch of public images, and
its counts are scaled to the noisy number of examples that the aggregator already has.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import replace

import numpy as np

from neuro_engine.chip import Chip
from neuro_engine.cost import cost
from neuro_engine.trace import Trace
from neurofed import metrics
from worker.trainer import ADDITIVE, compute_cost_metrics, compute_trace_metrics
from worker.training.backbone_cost import compute_backbone_metrics
from workloads.pretrained.private.sums import Query, compute_sums
from workloads.task import AnyTask
from workloads.task.private_head import require_private_head


class PublicCost:
    """The cost of a run's gradients on a chip. `query` is any of their queries."""

    def __init__(self, task: AnyTask, chip: Chip, query: Query) -> None:
        examples, self._backbone_trace = require_private_head(task.private_head()).make_public_examples()
        trace = Trace()
        self._chip = chip
        compute_sums(replace(query, weight=np.ones_like(query.weight)), examples, trace=trace)
        trace.steps = 1
        trace.samples = len(examples.units)
        counted = compute_trace_metrics(trace) | compute_cost_metrics(cost(trace, chip), chip)
        self._link = {name: counted[name] for name in (metrics.LINK_BYTES_PER_S, metrics.LINK_PJ_PER_BIT)}
        self._example = {name: n / trace.samples for name, n in counted.items() if name.partition("/")[0] in ADDITIVE}

    def estimate(self, gradients: float, backbone_passes: int) -> dict[str, float]:
        """The metrics of a round with so many examples in the head, and in the backbone."""
        values = Counter({name: value * gradients for name, value in self._example.items()})
        if backbone_passes and self._backbone_trace is not None:
            values.update(compute_backbone_metrics(self._backbone_trace, backbone_passes, self._chip))
        return {**values, **self._link}

"""What a meter has counted of one kind of work: training, or predictions."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field, replace

from neuro_engine.trace import Trace


@dataclass(slots=True)
class Tally:
    """Sums over batches. They depend on no chip.

    Attributes:
        trace: the counts of the engines.
        one_step_ops: each layer's dense operations in one time step, for all examples. A trace has only the time steps
            of its first batch.
        recomputed_ops: each layer's dense operations in FP that checkpoints have repeated.
        time_steps: the most of a batch.
        guessed_examples: whether a batch has not declared its examples.
        guessed_steps: whether a batch has not declared its time steps.
        misdeclared_batches: number of the batches whose tensors contradict their declared size.
    """

    trace: Trace = field(default_factory=Trace)
    one_step_ops: Counter[str] = field(default_factory=Counter)
    recomputed_ops: Counter[str] = field(default_factory=Counter)
    time_steps: int = 1
    guessed_examples: bool = False
    guessed_steps: bool = False
    misdeclared_batches: int = 0

    @property
    def has_work(self) -> bool:
        """Whether anything is counted."""
        return bool(self.trace.layers)

    def copy(self) -> Tally:
        """A tally that later batches do not change."""
        trace = Trace()
        trace += self.trace
        trace.is_prediction = self.trace.is_prediction
        operations = self.one_step_ops.copy()
        return replace(self, trace=trace, one_step_ops=operations, recomputed_ops=self.recomputed_ops.copy())


@dataclass(frozen=True, slots=True)
class MeterCounts:
    """All that a meter has found out about a module.

    Attributes:
        network: the name of the module's class.
        training: the batches with gradients or updates.
        prediction: the others.
        counted_share: the fraction of the synaptic operations that they include, if it is known.
        uncounted_layers: the names of what they leave out.
    """

    network: str
    training: Tally = field(default_factory=Tally)
    prediction: Tally = field(default_factory=Tally)
    counted_share: float | None = None
    uncounted_layers: tuple[str, ...] = ()

"""A batch: the forward passes on the same examples. Without a declaration, each pass is a batch."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field, replace

from neuro_engine.cost.arrays import input_steps
from neuro_engine.meter.counters import SynapseCounter
from neuro_engine.meter.engine_inputs import InspectingTrace
from neuro_engine.meter.forward_pass import BatchSize, ForwardPass
from neuro_engine.meter.tally import Tally
from neuro_engine.trace import BatchKind, Engine, EngineCount, Trace


class BatchTrace(InspectingTrace):
    """The counts of one batch. A backward pass or an update may follow after it has joined a sum, which gets them."""

    def __init__(self) -> None:
        super().__init__()
        self._joined: tuple[Trace, BatchKind] | None = None

    def join(self, total: Trace) -> None:
        """Add the batch to a sum."""
        total += self
        self._joined = total, total.find_newest_kind() if self.steps else None

    def record(self, layer: str, engine: Engine, count: EngineCount) -> None:
        """Add a count of what `engine` did for `layer`."""
        count = self.complete(layer, engine, count)
        super().record(layer, engine, count)
        if self._joined is not None:
            total, kind = self._joined
            if kind is not None:
                total.continue_kind(kind)
            total.record(layer, engine, count)


@dataclass(eq=False)
class Batch:
    """Its passes record their own counts. It records their shapes, which depend on all of them.

    Attributes:
        tally: gets the batch. It may change until then.
        declared: its size, as far as it is known.
        passes: a backward pass or an update ends each. They divide the time steps or the examples, or repeat the batch.
        repeats: the parts of them that a checkpoint has computed again.
        trace: the counts of all these.
    """

    tally: Tally
    declared: BatchSize
    passes: list[ForwardPass] = field(default_factory=list)
    repeats: list[ForwardPass] = field(default_factory=list)
    trace: BatchTrace = field(default_factory=BatchTrace)

    def record(self) -> None:
        """Record the batch, after its last pass has ended."""
        if self.passes:
            self._record_passes()
        for repeat in self.repeats:
            self.tally.recomputed_ops.update(repeat.dense_ops)
            for name, shape in repeat.describe_layers(repeat.size).items():
                self.trace.describe(name, shape)
        if self.passes or self.repeats:
            self.trace.join(self.tally.trace)

    def _record_passes(self) -> None:
        declared, tally = self.declared, self.tally
        divides_examples = sum(x.found.examples for x in self.passes) == declared.examples
        has_windows = len(self.passes) > 1 and not divides_examples
        divides_steps = has_windows and sum(x.found.steps for x in self.passes) == declared.steps
        operations = Counter[str]()
        shape_steps = set()
        for forward in self.passes:
            examples = forward.found.examples if divides_examples else forward.size.examples
            steps = forward.found.steps if divides_steps else forward.size.steps
            for name, shape in forward.describe_layers(BatchSize(examples, steps)).items():
                if not (divides_steps and name in operations):
                    operations[name] += forward.dense_ops[name] // input_steps(shape)
                is_stepped = divides_steps and shape.steps == steps
                whole = replace(shape, steps=declared.steps, static=False) if is_stepped else shape
                self.trace.describe(name, whole)
                shape_steps.add(whole.steps)
        tally.one_step_ops.update(operations)
        self.trace.steps = 1
        self.trace.samples = self.passes[0].size.examples
        tally.time_steps = max(tally.time_steps, declared.steps or self.passes[0].size.steps)
        tally.guessed_examples |= not declared.examples
        tally.guessed_steps |= not declared.steps
        has_steps = divides_steps or self._fits_steps(shape_steps)
        has_examples = divides_examples or self._fits_examples()
        if not (has_steps and has_examples):
            tally.misdeclared_batches += 1
        first = self.passes[0]
        first.coverage.guessed_steps = max([first.found.steps, *shape_steps]) if first.are_steps_guessed() else 0
        first.coverage.fits_steps = has_steps

    def _fits_steps(self, shape_steps: set[int]) -> bool:
        steps = self.declared.steps
        if not (steps and shape_steps):
            return True
        return steps in shape_steps and all(x.found.steps in (1, steps) for x in self.passes)

    def _fits_examples(self) -> bool:
        """Whether a layer has had the same number of inputs for each example."""
        first = self.passes[0]
        rows = [x.rows * x.repeats for x in first.synapses.values() if isinstance(x, SynapseCounter)]
        if not (self.declared.examples and rows):
            return True
        return any(count % self.declared.examples == 0 for count in rows)

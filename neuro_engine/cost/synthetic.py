"""Models the trace of a training step from a network's shape and sparsity.

The trace contains what the engines would record (`neuro_engine.engines`), with expected values instead of counts. rho
is the density of a layer's input, delta that of the gradient of its current, and N the number of synaptic operations
without padding (`neuro_engine.cost.networks.window`). The executed operations are

    FP  rho N        BP  delta N        WG  rho delta N

FP and BP are exact on average if non-zeros are spread evenly over an image, also if they are correlated. WG also
assumes that the spike of an input and the gradient of an output are independent. Trained networks can differ from that.
Each count is rounded to a whole number once and then spread evenly over the time steps, so that the steps add up to it.
"""

from __future__ import annotations

from dataclasses import dataclass

from neuro_engine.cost.networks.shape import NetworkShape, suggest_names
from neuro_engine.cost.sparsity import Density, LayerSparsity, Sparsity
from neuro_engine.geometry import Geometry
from neuro_engine.trace import (
    Engine,
    EngineCount,
    TensorClass,
    TensorCount,
    Trace,
    batch_norm_passes,
    gradients_written,
    weights_updated,
)

__all__ = ["LayerSparsity", "Sparsity", "synthetic_trace"]


def synthetic_trace(
    shape: NetworkShape, sparsity: Sparsity | None = None, batch: int = 1, optimizer_moments: int = 1
) -> Trace:
    """The modelled trace of one training step.

    Args:
        shape: the network.
        sparsity: the sparsity of its tensors; None for `Sparsity.assumed`.
        batch: number of examples in the step.
        optimizer_moments: numbers that the optimizer keeps for each weight: 0 for plain SGD, 1 with momentum, 2 for
            Adam.

    Raises:
        ValueError: if the batch is below 1, the moments are negative, or `sparsity` has a layer that the network does
            not have.
    """
    if batch < 1 or optimizer_moments < 0:
        raise ValueError(
            f"expected a batch of at least 1 and 0 or more optimizer moments, got {batch} and {optimizer_moments}"
        )
    sparsity = sparsity or Sparsity.assumed(shape)
    for name in sparsity.layers:
        if name not in shape.layers:
            raise ValueError(
                f"sparsity: network {shape.name!r} has no layer {name!r}{suggest_names(name, shape.layers)}"
            )
    trace = Trace()
    trace.steps, trace.samples = 1, batch
    for name, geometry in shape.layers.items():
        samples = max(1, round(batch * shape.passes.get(name, 1)))
        layer = _LayerCounts(shape, name, geometry, sparsity.density(shape, name), samples)
        trace.describe(name, geometry)
        trace.record(name, Engine.FP, layer.forward())
        if name in shape.frozen:
            continue
        trace.record(name, Engine.BP, layer.backward())
        trace.record(name, Engine.WG, layer.weight_gradient())
        if shape.normalised_by_batch and name not in shape.readouts:
            for engine, count in batch_norm_passes(samples * layer.steps * geometry.neurons).items():
                trace.record(name, engine, count)
        parameters = shape.parameters(name)
        trace.record(name, Engine.UPDATE, weights_updated(parameters, parameters * optimizer_moments))
    return trace


@dataclass(frozen=True, slots=True)
class _LayerCounts:
    """A layer, counted as `neuro_engine.engines` would count it."""

    shape: NetworkShape
    name: str
    geometry: Geometry
    density: Density
    batch: int

    @property
    def steps(self) -> int:
        """Time steps for which a current is computed: one if it is the same in all."""
        return 1 if self.geometry.static else self.geometry.steps

    @property
    def neurons(self) -> int:
        return self.batch * self.geometry.steps * self.geometry.neurons

    @property
    def dense(self) -> int:
        return self.batch * self.steps * self.geometry.synapses

    def executed(self, density: float) -> int:
        return round(self.batch * self.steps * self.shape.inside(self.name) * density)

    def input(self) -> dict[TensorClass, TensorCount]:
        elements = self.batch * self.steps * self.geometry.inputs
        nonzeros = round(self.density.input * elements)
        if self.name in self.shape.values:
            return {TensorClass.INPUT: TensorCount.values(elements, nonzeros)}
        return {TensorClass.SPIKES: TensorCount.bitmap(elements, nonzeros)}

    def weights(self, bits: int = 16) -> TensorCount:
        return TensorCount.values(self.geometry.weights, self.geometry.weights, bits)

    def forward(self) -> EngineCount:
        ops, fired = self.executed(self.density.input), round(self.density.spikes * self.neurons)
        fires = self.name not in self.shape.readouts
        is_stored = not fires or self.name not in self.shape.frozen  # a readout's membrane is its output
        writes = {TensorClass.MEMBRANE: TensorCount.values(self.neurons, self.neurons)} if is_stored else {}
        if fires:
            writes[TensorClass.SPIKES] = TensorCount.bitmap(self.neurons, fired)
        return EngineCount(
            dense_ops=self.dense,
            executed_ops=ops,
            multiplies=self.name in self.shape.values,
            neuron_updates=self.neurons,
            reads={**self.input(), TensorClass.WEIGHTS: self.weights()},
            writes=writes,
            step_ops=_spread_over_steps(ops, self.steps),
            step_events=_spread_over_steps(fired, self.geometry.steps) if fires else (),
        )

    def backward(self) -> EngineCount:
        elements = self.batch * self.steps * self.geometry.neurons
        nonzeros = round(self.density.gradient * elements)
        gradient = TensorCount.sparse(elements, nonzeros)
        reads = {TensorClass.MEMBRANE: TensorCount.values(self.neurons, self.neurons)}
        propagates = any(source not in self.shape.frozen for source in self.shape.sources(self.name))
        if propagates:
            reads |= {TensorClass.WEIGHTS: self.weights(), TensorClass.GRADIENT: gradient}
        else:  # only WG needs the gradient, and reads it from the buffer that it shares with BP
            gradient = TensorCount(elements, nonzeros, bytes=0)
        ops = self.executed(self.density.gradient) if propagates else 0
        return EngineCount(
            dense_ops=self.dense if propagates else 0,
            executed_ops=ops,
            multiplies=True,
            neuron_updates=self.neurons,
            reads=reads,
            writes={TensorClass.GRADIENT: gradient},
            step_ops=_spread_over_steps(ops, self.steps) if propagates else (),
            step_events=_spread_over_steps(nonzeros, self.steps),
        )

    def weight_gradient(self) -> EngineCount:
        ops = self.executed(self.density.input * self.density.gradient)
        return EngineCount(
            dense_ops=self.dense,
            executed_ops=ops,
            multiplies=self.name in self.shape.values,
            reads=self.input(),
            writes=gradients_written(self.shape.parameters(self.name)).writes,
            step_ops=_spread_over_steps(ops, self.steps),
        )


def _spread_over_steps(total: int, steps: int) -> tuple[int, ...]:
    """Spread a total over the time steps, as evenly as whole numbers allow."""
    return tuple(total * (step + 1) // steps - total * step // steps for step in range(steps))

"""Counts for layers that run some of their time steps at a time."""

from __future__ import annotations

from dataclasses import replace

from neuro_engine.engines.forward import LayerSpec
from neuro_engine.geometry import Geometry
from neuro_engine.trace import Engine, EngineCount, TensorClass, Trace

RECURRENT = ".recurrent"
"""What follows the name of a layer in that of its recurrent synapse."""
Counted = set[tuple[str, Engine, TensorClass]]
_KEPT_IN_CORE = (TensorClass.WEIGHTS, TensorClass.WEIGHT_GRADIENT)


class StepTrace(Trace):
    """Records time steps of a recurrent layer, from `step` on, at their position in time.

    The weights stay in the core from step to step, and their gradient stays in its accumulators, so both are counted
    once in a call of the layer. For NAME.recurrent, the layer's own synapse counts the write of the current's
    gradient.
    """

    def __init__(self, trace: Trace, step: int, of_steps: int, counted: Counted) -> None:
        super().__init__()
        self._trace, self._step, self._of_steps, self._counted = trace, step, of_steps, counted

    def describe(self, layer: str, geometry: Geometry) -> None:
        """Store the shape of a layer's synapses. The recurrent synapse runs at each step but the first."""
        self._trace.describe(layer, replace(geometry, steps=self._of_steps))

    def record(self, layer: str, engine: Engine, count: EngineCount) -> None:
        """Add a count of what `engine` did for `layer` in this step."""
        once = {kind for kind in _KEPT_IN_CORE if (layer, engine, kind) in self._counted}
        self._counted.update((layer, engine, kind) for kind in (*count.reads, *count.writes))
        shared = TensorClass.GRADIENT if layer.endswith(RECURRENT) else None
        writes = {k: replace(v, bytes=0) if k is shared else v for k, v in count.writes.items()}
        before = (0,) * self._step
        self._trace.record(
            layer,
            engine,
            replace(
                count,
                reads={k: v for k, v in count.reads.items() if k not in once},
                writes={k: v for k, v in writes.items() if k not in once},
                step_ops=(*before, *count.step_ops) if count.step_ops else (),
                step_events=(*before, *count.step_events) if count.step_events else (),
            ),
        )


def spec_at_step(spec: LayerSpec, step: int, of_steps: int, counted: Counted) -> LayerSpec:
    """The layer at one time step. All steps of a call get the same `counted`, which is empty at first."""
    return spec if spec.trace is None else replace(spec, trace=StepTrace(spec.trace, step, of_steps, counted))

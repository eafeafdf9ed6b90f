"""How an array without multipliers computes a layer whose inputs are numbers of spikes: one bit after the other.

A bit plane is the same bit of all inputs. It is a bitmap, so the array takes it like the spikes of one more time step,
and the sums are doubled between planes. An input of up to 31 spikes has five planes. Each costs the cycles and reads of
a binary step, and an addition for each bit that is set. Doubling a sum costs nothing in the model.

A trace counts non-zero inputs, not their bits. The model assumes that each length of a non-zero number is equally
likely, and that half of the bits below its highest are set.
"""

from __future__ import annotations

from dataclasses import replace

from neuro_engine.chip import Chip, available
from neuro_engine.cost.arrays import input_steps
from neuro_engine.geometry import Geometry
from neuro_engine.trace import Engine, EngineCount


def count_planes(max_spikes: int, engine: Engine, chip: Chip) -> int:
    """The bit planes in which an engine takes numbers of spikes; 0 if it takes them as they are."""
    return max_spikes.bit_length() if max_spikes > 1 and chip.lanes.only_adds(engine) else 0


def split_into_planes(
    engine: Engine, count: EngineCount, shape: Geometry | None, chip: Chip
) -> tuple[EngineCount, Geometry | None]:
    """A layer's operations and shape as the engine's array sees them. Unchanged if it needs no bit planes."""
    if shape is None or not (planes := count_planes(shape.input_spikes, engine, chip)):
        return count, shape
    set_bits = 1 + (planes - 1) / 4
    count = replace(
        count, dense_ops=count.dense_ops * planes, executed_ops=round(count.executed_ops * set_bits), multiplies=False
    )
    return count, replace(shape, steps=input_steps(shape) * planes, static=False)


def describe_adders(chip: Chip | str) -> str:
    """How the cost treats inputs that are not single spikes. Empty if all arrays multiply, or for an unknown name."""
    if isinstance(chip, str):
        return describe_adders(Chip.load(chip)) if chip in available() else ""
    engines = [engine.name for engine in Engine if chip.lanes.only_adds(engine)]
    if not engines:
        return ""
    return (
        f"The chip {chip.name} has no multipliers in {' and '.join(engines)}. A layer with integer spikes as inputs "
        "costs one pass for each bit of the spike count. A layer with real-valued inputs, such as pixels, is priced "
        "as if it could use the multipliers of the BP engine."
    )

"""The quick formula for the time of a step whose layers take turns on the cores."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise
from typing import NamedTuple

from neuro_engine.mapping.closed_form import MappingSetup


class LayerTimes(NamedTuple):
    """Cycles of a layer for one micro-batch, on its busiest core or link, or in the DRAM.

    `spikes` is the transfer of its input, and `gradients` that of the input's gradient. `ring` is the sum of its weight
    gradients. That and the update happen once for the batch.
    """

    fp: float = 0.0
    spikes: float = 0.0
    fp_dram: float = 0.0
    bp: float = 0.0
    gradients: float = 0.0
    bp_dram: float = 0.0
    wg: float = 0.0
    wg_dram: float = 0.0
    ring: float = 0.0
    update: float = 0.0
    update_dram: float = 0.0


_NO_LAYER = LayerTimes()


def time_step(layers: Sequence[LayerTimes], turns: int, setup: MappingSetup, in_flight: int | None = None) -> float:
    """Cycles of a step in which each replica has `turns` micro-batches.

    One micro-batch goes forwards and backwards. Each further one adds the time of the busiest engine, mesh or DRAM.
    If layers keep their activations, only `in_flight` micro-batches have room, and the next waits until one has left.
    """
    forward = time_forward(layers, setup.tiles)
    trip = forward + _time_backward(layers, setup)
    total = LayerTimes(*map(sum, zip(*layers, strict=True)))
    engines = total.fp, total.bp + total.gradients / setup.tiles, total.wg
    busiest = sum(engines) if setup.shared_engines else max(engines)
    pace = max(busiest, total.spikes + total.gradients, total.fp_dram + total.bp_dram + total.wg_dram)
    if in_flight is not None:  # few layers use the DRAM, and it works only one tile ahead, so FP's waits repeat
        pace = max(pace, forward - min(layers[0].fp_dram, layers[-1].fp) / setup.tiles)
    if in_flight is None or in_flight >= turns:
        return trip + (turns - 1) * pace
    without_update = [layer._replace(ring=0.0, update=0.0, update_dram=0.0) for layer in layers]
    stay = forward + _time_backward(without_update, setup)
    waves, rest = divmod(turns - 1, in_flight)
    return trip + waves * max(stay, in_flight * pace) + rest * pace


def time_forward(layers: Sequence[LayerTimes], tiles: int) -> float:
    """Cycles of FP for one micro-batch.

    Inside a layer, a tile is computed while others are moved, and the slowest counts. After the last tile, the next
    layer waits for the transfer, while the DRAM moves its bytes.
    """
    inside = last = 0.0
    for layer, following in pairwise((_NO_LAYER, *layers, _NO_LAYER)):
        inside += max(layer.fp, layer.spikes, layer.fp_dram)
        last += max(layer.fp + following.spikes, following.fp_dram)
    return (last + (tiles - 1) * inside) / tiles


def _time_backward(layers: Sequence[LayerTimes], setup: MappingSetup) -> float:
    """As `time_forward`. At a layer's last tile, WG and the update still work on the layer above."""
    join = sum if setup.shared_engines else max
    inside, last = 0.0, layers[-1].bp_dram
    below_each = (_NO_LAYER, _NO_LAYER, *layers[:-1])
    for below, layer, above in zip(below_each, (_NO_LAYER, *layers), (*layers, _NO_LAYER), strict=True):
        written = layer.wg_dram + layer.update_dram
        inside += max(join((layer.bp, layer.wg)), layer.gradients + layer.ring, layer.bp_dram + written, layer.update)
        arrays = join((layer.bp + layer.gradients, above.wg))
        last += max(arrays, layer.gradients + above.ring, below.bp_dram + written, above.update)
    return (last + (setup.tiles - 1) * inside) / setup.tiles

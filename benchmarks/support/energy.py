"""Energy of a spiking network relative to the same network with real values, as papers compute it. Modelled.

The network with real values needs a multiply-accumulate for every synaptic operation. A spiking layer needs one only if
its input has real values, and otherwise an accumulate for every spike. Memory and control are not included here. They
are included in the chip's cost.
"""

from __future__ import annotations

from benchmarks.support.ledger import Row
from neuro_engine.trace import Engine, TensorClass, Trace

MAC_PJ, AC_PJ = 4.6, 0.9
"""Energy of a 32-bit multiply-accumulate and of an accumulate in 45 nm (Horowitz 2014), as papers use them. Quoted."""


def energy_ratios(trace: Trace, steps: int = 1) -> Row:
    """Ratio and firing rate of each layer, and the ratio of the whole network.

    Args:
        trace: trace of a forward pass of a spiking network.
        steps: number of time steps with the same input. The network with real values gets this input once.

    Returns:
        `energy_ratio`, `energy_ratio/LAYER`, and `rate/LAYER` of spiking layers.
    """
    row: Row = {}
    spiking_pj, twin_pj = 0.0, 0.0
    for name in trace.layers:
        count = trace.count(name, Engine.FP)
        ours = count.executed_ops * (MAC_PJ if count.multiplies else AC_PJ)
        # If the input is the same in all steps, both networks multiply it only once.
        theirs = count.dense_ops / (1 if count.multiplies else steps) * MAC_PJ
        row[f"energy_ratio/{name}"] = ours / theirs
        if TensorClass.SPIKES in count.writes:
            row[f"rate/{name}"] = trace.spike_rate(name)
        spiking_pj, twin_pj = spiking_pj + ours, twin_pj + theirs
    return {"energy_ratio": spiking_pj / twin_pj, **row}

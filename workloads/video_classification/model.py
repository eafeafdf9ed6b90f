"""The network: three spiking convolutions, each followed by a pool, and a membrane readout."""

from __future__ import annotations

from neuro_engine.models import BuildOptions, build_classifier
from neuro_engine.network import SpikingNetwork
from workloads.backbones import choose_width


def build(*, classes: int, size: int, channels: int, leak: float) -> SpikingNetwork:
    """Build the network. It sees one frame in each time step, and its membranes keep their state through the clip.

    Args:
        classes: number of outputs of the readout.
        size: rows and columns S of a frame. The three pools reduce them to S // 8.
        channels: channels of the first convolution. The second has two times as many, the third three times.
        leak: fraction of a membrane's potential that is left after one frame. With 0, membranes keep no state.

    Returns:
        A network from (T, B, 1, S, S) to (B, classes).
    """
    options = BuildOptions(width=choose_width("conv3", channels), leak=leak)
    return build_classifier("conv3", classes, in_channels=1, size=size, options=options)

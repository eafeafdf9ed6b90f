"""Removes a block of a fast network whose inner neurons are silent."""

from __future__ import annotations

import torch

from workloads.super_resolution.integer.fast import FastUpscaler


@torch.no_grad()
def remove_silent_block(network: FastUpscaler, block: int) -> FastUpscaler:
    """A network without this block, counted from 1. The block's last bias must not be positive.

    Such a block only takes some spikes from each channel of its shortcut. So the layer before it gets that bias.
    """
    convs = network.graph.convs
    kept = [name for name in convs if name not in (f"block{block}a", f"block{block}b")]
    with torch.random.fork_rng(devices=[]):
        pruned = FastUpscaler(**{**network.shape, "blocks": network.shape["blocks"] - 1})
    new_convs = dict(zip(kept, pruned.graph.convs.values(), strict=True))
    for name, conv in new_convs.items():
        conv.load_state_dict(convs[name].state_dict())
    last = convs[f"block{block}b"]
    assert last.node.skip
    new_convs[last.node.skip].bias.add_(last.bias)
    return pruned.train(network.training)

"""Graphs of convolutions with integer spikes, which have every kind of connection."""

import numpy as np
import torch

from neuro_engine.network import SpikingNetwork
from workloads.super_resolution.integer.graph import INPUT, Channels, ConvGraph, ConvNode, GraphConv, SignedConv


def draw_graph(seed, width=20):
    """A network in fp16 whose layer `graph` is one, and an input (B, C, H, W). All processors draw the same."""
    rng = np.random.RandomState(seed)

    def draw(low, high, *shape):
        return torch.from_numpy(rng.uniform(low, high, shape).astype(np.float32))

    def read(name, start=0, stop=width):
        return Channels(name, start, stop)

    image = (read(INPUT, 0, 3),)
    convs = {
        "entry": GraphConv(ConvNode(image, width, 3, 255)),
        "part": GraphConv(ConvNode((read("entry", 3),), width, 3, 127)),
        "skipping": GraphConv(ConvNode((read("part"),), width, 3, 255, skip="entry")),
        "mix": GraphConv(ConvNode((read("skipping"), read("entry", 0, 5), read("part", 7, 9)), width, 1, 255)),
        "signed": SignedConv(ConvNode((read("mix"),), width, 3, 255, is_signed=True), draw(-1.5, 1.5, width)),
        "second": SignedConv(ConvNode((read("signed"),), width, 3, 255, is_signed=True), draw(-1.5, 1.5, width)),
        "direct": GraphConv(ConvNode(image, 11, 5, 0)),
        "exit": GraphConv(ConvNode((read("second"),), 11, 3, 0, skip="direct")),
    }
    for conv in convs.values():
        conv.weight.data = draw(-2, 2, *conv.weight.shape) / conv.weight[0].numel() ** 0.5
        conv.bias.data = draw(0, 20, len(conv.bias))
    network = SpikingNetwork({"graph": ConvGraph(convs, 255)})
    network.set_precision("fp16")
    return network, draw(0, 255, 2, 3, 9, 13).round()

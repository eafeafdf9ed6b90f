"""Trainable stages of a converted ResNet with random weights, the same on every processor."""

import math
from types import SimpleNamespace

import numpy as np
import torch

from neuro_engine.models.pretrained.convolution import ConvertedWeights
from neuro_engine.models.pretrained.layout import ResNetLayout
from neuro_engine.models.pretrained.spiking_resnet import SpikingResNet, build_stage
from neuro_engine.models.pretrained.trainable import list_trainable_convs


def draw_stages(seed):
    """Two stages and their input. Some channels fill no register, and others several blocks."""
    rng = np.random.RandomState(seed)

    def draw(low, high, *shape):
        return torch.from_numpy(rng.uniform(low, high, shape).astype(np.float32))

    channels = ((16, 80), (5, 19), (70, 130))[seed % 3]
    layout = ResNetLayout(channels[0], (1, 2), channels, channels, bottleneck=seed % 2 == 1)
    convs = {conv.name: draw(-2, 2, *conv.shape) / math.isqrt(math.prod(conv.shape[1:])) for conv in layout.convs()}
    vectors = {f"{conv.name}.bias": draw(-0.5, 1, conv.outputs) for conv in layout.convs()}
    for stage in layout.stages:
        vectors |= {f"{block.name}.shortcut": draw(0.1, 0.5, channels[stage - 1]) for block in layout.blocks(stage)}
    info = SimpleNamespace(layout=layout, max_spikes=(31, 3, 1)[seed // 2 % 3], embedding_size=0)
    weights = ConvertedWeights(convs, vectors)
    network = SpikingResNet({stage: build_stage(info, weights, stage, trainable=True) for stage in layout.stages})
    for conv in list_trainable_convs(network):
        conv.scale_bias(4.0)
    return network, draw(-5, 5, 1, 3, 3, 19, 26)

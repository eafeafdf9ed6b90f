"""The setting `weights`: the ReLU ResNet from which the training starts. Only its functions import torch."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from neuro_engine.models import pretrained
from neuro_engine.models.pretrained.header import read_header
from neuro_engine.models.pretrained.layout import infer_layout
from workloads.backbone_constants import BINARY_RESNET_WEIGHTS
from workloads.backbones import blame_setting
from workloads.pretrained import frozen

if TYPE_CHECKING:
    from neuro_engine.models.pretrained.relu_resnet import ReluResNet

_VERSION = 1
"""Raised whenever the same source gives another file."""
_DEPTHS = (2, 2, 2, 2)


def plan_weights(settings: Any) -> frozen.Recipe:
    """Find or download the ReLU network. Only the aggregator does this.

    Raises:
        ConfigError: if there is no such network. The recipe raises it if the network is no ResNet-18.
    """
    with blame_setting("weights"):
        source = pretrained.find_source(settings.weights)

    def pack() -> bytes:
        import safetensors.torch

        from neuro_engine.models.pretrained.relu_resnet import check_finite, load_relu_network

        with blame_setting("weights"):
            network = load_relu_network(source)
            if network.layout.bottleneck or network.layout.depths != _DEPTHS:
                raise ValueError(f"{source.name} is no ResNet-18; choose one such as {BINARY_RESNET_WEIGHTS}")
            tensors = {name: x.detach().half().contiguous() for name, x in network.named_parameters()}
            check_finite(tensors)
        statistics = {name: x for name, x in network.named_buffers() if x.is_floating_point()}
        return safetensors.torch.save(tensors | statistics)

    return frozen.Recipe(f"{source.name}/{source.sha256}/v{_VERSION}", pack)


def open_weights(settings: Any) -> ReluResNet:
    """Load the ReLU network. Only the initial model needs it, so model files leave it out.

    Raises:
        ConfigError: if its file is not valid.
        DataError: if this machine does not have the file.
    """
    from neuro_engine.models.pretrained.relu_resnet import ReluResNet, load_tensors

    with blame_setting("weights"):
        content = frozen.read(settings, "weights")
        return ReluResNet(infer_layout(read_header(content).shapes), load_tensors(content))

"""The real networks of the examples and models in the installed SpikingJelly, with random weights and few channels.

Left out are examples without a class for a spiking network, those that define their own neurons (`cifar10_r11_...`,
`stdp_mnist`, `train_flexsn_compile`), `lynxi_...`, which compiles that of `conv_fashion_mnist`, and the two models that
need the result of an architecture search.
"""

from __future__ import annotations

import ast
import importlib
import sys
from collections import OrderedDict
from pathlib import Path
from typing import Any

import torch
from spikingjelly import activation_based
from spikingjelly.activation_based import functional, neuron
from torch import Tensor, nn

from support.interoperability.kind import STEPS, NetworkKind

_HOME = activation_based.__name__
_PARTS = ("encoding", "functional", "lava_exchange", "layer", "neuron", "rnn", "surrogate")


def _classes(example: str) -> dict[str, Any]:
    """The modules that an example defines. Importing it would need its data and simulators."""
    path = Path(activation_based.__file__).parent / "examples" / f"{example}.py"
    names: dict[str, Any] = {part: importlib.import_module(f"{_HOME}.{part}") for part in _PARTS}
    names |= {**vars(torch.distributions), "__name__": "example", "torch": torch, "nn": nn, "F": nn.functional}
    names |= {"OrderedDict": OrderedDict, "delta_order": 0, "label_cnt": 12}
    body: list[ast.stmt] = [
        node
        for node in ast.walk(ast.parse(path.read_text()))
        if isinstance(node, ast.ClassDef) and any(ast.unparse(b).startswith(("nn.", "neuron.")) for b in node.bases)
    ]
    exec(compile(ast.Module(body, []), path, "exec"), names)
    return names


def _model(name: str) -> dict[str, Any]:
    """What a model's file defines."""
    # All it takes from torchvision is a function of torch.hub, and a torchvision for CUDA fails with a torch for CPUs
    sys.modules.setdefault("torchvision.models.utils", torch.hub)
    return vars(importlib.import_module(f"{_HOME}.{name}"))


@torch.no_grad()
def _scale_up_weights(module: nn.Module) -> nn.Module:
    """Larger weights, so that spikes reach the last layer of an untrained network."""
    for part in module.modules():
        if isinstance(part, nn.Linear | nn.Conv1d | nn.Conv2d):
            part.weight.normal_(0, 3 * part.weight[0].numel() ** -0.5)
        elif isinstance(part, nn.BatchNorm1d | nn.BatchNorm2d):
            part.weight.uniform_(0.5, 1.0)
            part.bias.uniform_(0.0, 0.8)
    return module.double()


def _kind(
    name: str, shape: tuple[int, ...], takes: Any, *args: Any, output: Any = None, **keywords: Any
) -> NetworkKind:
    """A class of an example (FILE.CLASS) or a model (model.FILE.CLASS) with its arguments."""
    home, _, attribute = name.rpartition(".")

    def build() -> nn.Module:
        names = _model(home) if "." in home else _classes(home)
        module = names[attribute](*args, **keywords)
        if takes == "sequence":
            functional.set_step_mode(module, "m")
        if hasattr(module, "use_noise"):
            module.use_noise(False)
        return _scale_up_weights(module)

    return NetworkKind("SpikingJelly", name, build, shape, takes, output)


def _policy_and_value(result: Any) -> Tensor:
    policy, value = result
    return torch.cat([policy.probs if hasattr(policy, "probs") else policy.loc, value], 1)


_LIF: dict[str, Any] = {"spiking_neuron": neuron.LIFNode, "detach_reset": True}
_ACTOR = (4, 2, 10, 10, (32, 32), (-1, 3), 0.4, STEPS)
_RGB = (3, 32, 32)
EXAMPLES = (
    _kind("lif_fc_mnist.SNN", (1, 28, 28), "step", 2.0),
    _kind("conv_fashion_mnist.CSNN", (1, 28, 28), "picture", STEPS, 4),
    _kind("rsnn_sequential_fmnist.PlainNet", (28,), "sequence"),
    _kind("rsnn_sequential_fmnist.StatefulSynapseNet", (28,), "sequence"),
    _kind("rsnn_sequential_fmnist.FeedBackNet", (28,), "sequence"),
    _kind("spiking_lstm_sequential_mnist.Net", (28,), "sequence"),
    _kind("spiking_lstm_text.Net", (20,), "sequence", 20, 32, 6),
    _kind("spiking_dqn_state.DQSN", (4,), "picture", 4, 32, 2, STEPS),
    _kind("spiking_a2c.ActorCritic", (4,), "picture", 4, 2, 32, STEPS, output=_policy_and_value),
    _kind("spiking_ppo.ActorCritic", (4,), "picture", 4, 2, 32, STEPS, output=_policy_and_value),
    _kind("dsqn/utils/model.DSQN", (1, 84, 84), "picture", (1, 84, 84), 4, STEPS),
    # With its default decoder, "last-mem", this example fails in SpikingJelly 2.0 itself. So does the next one
    _kind("ilc_san/ilc_san.PopSpikeActor", (4,), "picture", *_ACTOR, "pop-det", "fr-mlp", 2.0),
    _kind("noisy_san/noisy_san.NoisyPopSpikeActor", (4,), "picture", *_ACTOR, 2.0, 0.0, 0.5),
    _kind("memopt/models.CIFAR10DVSVGG", (2, 48, 48), "batch first"),
    _kind("speech_commands.Net", (1, STEPS, 40), "picture"),
    _kind("lava_mnist.MNISTNet", (1, 28, 28), "sequence", 4),
    _kind("model.parametric_lif_net.DVSGestureNet", (2, 128, 128), "sequence", 4, **_LIF),  # classify_dvsg
    _kind("model.spiking_resnet.spiking_resnet18", _RGB, "sequence", spiking_neuron=neuron.IFNode),  # train_imagenet
    _kind("model.spikformer.Spikformer", _RGB, "picture", STEPS, patch_size=4, embed_dims=32, depths=1),  # profiling
)
"""The networks of the examples."""
MODELS = (
    _kind("model.sew_resnet.sew_resnet18", _RGB, "sequence", cnf="ADD", **_LIF),
    _kind("model.ms_resnet.MSResNet", _RGB, "picture", STEPS, base_channels=8),
    _kind("model.qkformer.QKFormer", _RGB, "picture", STEPS, embed_dims=48, depths=(1, 1, 1)),
    _kind("model.spike_driven_transformer.SpikeDrivenTransformer", _RGB, "picture", STEPS, embed_dims=32, depths=1),
    _kind("model.maxformer.MaxFormer", _RGB, "picture", STEPS, embed_dims=64, depths=(1, 1, 1)),
    _kind("model.masnn.MASNN", (2, 32, 32), "sequence", STEPS, channels=(8, 8, 8)),
    _kind("model.spiking_vggws_ottt.ottt_spiking_vggws", _RGB, "step"),
)
"""Models that no example uses. VGG, whose classifier is too large here, is rebuilt in `spikingjelly_networks`."""

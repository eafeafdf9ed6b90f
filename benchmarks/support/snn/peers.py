"""The other libraries: the same topology with their own layers, used as their documentation says.

All have LIF neurons with leak 1/2, threshold 1 and hard reset, the library's own surrogate gradient, and batch
normalisation after each convolution. No library is required. One that is not installed is left out.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from importlib.util import find_spec
from typing import Any

import torch
import torch.nn.functional as F
from torch import Tensor, nn

from benchmarks.support.snn.nets import Net, sgd
from neuro_engine.models import topology

Run = Callable[[nn.Sequential, Tensor], Tensor]


@dataclass(frozen=True, slots=True)
class LibraryAdapter:
    """The differences between libraries.

    Attributes:
        layers: a module whose layers have the names and arguments of those in `torch.nn`.
        neuron: function that makes the neurons of a layer.
        run: runs a model on inputs (T, B, ...), with new neurons. Returns logits (B, classes).
    """

    layers: Any
    neuron: Callable[[], nn.Module]
    run: Run


class ResidualBlock(nn.Module):
    """A residual block: body plus shortcut."""

    def __init__(self, body: nn.Module, shortcut: nn.Module) -> None:
        super().__init__()
        self.body, self.shortcut = body, shortcut

    def forward(self, x: Tensor) -> Tensor:
        """Add both parts."""
        return self.body(x) + self.shortcut(x)  # type: ignore[no-any-return]


def _conv(adapter: LibraryAdapter, inputs: int, outputs: int, kernel: int = 3, stride: int = 1) -> list[nn.Module]:
    conv = adapter.layers.Conv2d(inputs, outputs, kernel, stride, kernel // 2, bias=False)
    return [conv, adapter.layers.BatchNorm2d(outputs), adapter.neuron()]


def _block(adapter: LibraryAdapter, inputs: int, outputs: int, stride: int) -> nn.Module:
    body = [*_conv(adapter, inputs, outputs, stride=stride), *_conv(adapter, outputs, outputs)]
    same = inputs == outputs and stride == 1
    shortcut = nn.Identity() if same else nn.Sequential(*_conv(adapter, inputs, outputs, 1, stride))
    return ResidualBlock(nn.Sequential(*body), shortcut)


def build(net: Net, adapter: LibraryAdapter) -> nn.Sequential:
    """Build the network from a library's layers."""
    modules: list[nn.Module] = []
    for layer, inputs in net.walk():
        match layer:
            case topology.Conv(channels):
                modules += _conv(adapter, inputs, channels)
            case topology.Block(channels, stride):
                modules.append(_block(adapter, inputs, channels, stride))
            case topology.Pool():
                modules.append(adapter.layers.MaxPool2d(2))
            case topology.GlobalPool():
                modules.append(adapter.layers.AdaptiveAvgPool2d(1))
            case topology.Flatten():
                modules.append(adapter.layers.Flatten())
            case topology.Linear(features):
                modules += [adapter.layers.Linear(inputs, features), adapter.neuron()]
            case topology.Readout(classes):
                modules.append(adapter.layers.Linear(inputs, classes))
    return nn.Sequential(*modules)


def _spikingjelly() -> LibraryAdapter:
    """SpikingJelly in multi-step mode with torch backend. Layers get (T, B, ...)."""
    from spikingjelly.activation_based import functional, layer, neuron, surrogate

    def run(model: nn.Sequential, x: Tensor) -> Tensor:
        functional.reset_net(model)
        return model(x).mean(0)  # type: ignore[no-any-return]

    class MultiStep:
        """The library's layers, each in multi-step mode."""

        def __getattr__(self, name: str) -> Any:
            return partial(getattr(layer, name), step_mode="m")

    def lif() -> nn.Module:
        return neuron.LIFNode(2.0, surrogate_function=surrogate.ATan(), detach_reset=True, step_mode="m")  # type: ignore[no-any-return]

    return LibraryAdapter(MultiStep(), lif, run)


def _snntorch() -> LibraryAdapter:
    import snntorch
    from snntorch import surrogate, utils

    def run(model: nn.Sequential, x: Tensor) -> Tensor:
        utils.reset(model)
        return torch.stack([model(frame) for frame in x]).mean(0)

    def lif() -> nn.Module:
        return snntorch.Leaky(0.5, spike_grad=surrogate.atan(), init_hidden=True, reset_mechanism="zero")  # type: ignore[no-any-return]

    return LibraryAdapter(nn, lif, run)


class PlainSpike(torch.autograd.Function):
    """A step function whose derivative is that of an arcus tangent."""

    @staticmethod
    def forward(ctx: Any, x: Tensor) -> Tensor:
        ctx.save_for_backward(x)
        return (x >= 0).to(x)

    @staticmethod
    def backward(ctx: Any, grad: Tensor) -> Tensor:
        (x,) = ctx.saved_tensors
        return grad / (1 + (math.pi * x).square())  # type: ignore[no-any-return]


class _PlainNeurons(nn.Module):
    """LIF neurons as a loop over time, on maps whose first axis is time and batch."""

    steps = 1

    def forward(self, current: Tensor) -> Tensor:
        """All time steps."""
        spikes, v = [], torch.zeros(())
        for now in current.unflatten(0, (self.steps, -1)):
            h = 0.5 * v + now
            spikes.append(PlainSpike.apply(h - 1))  # type: ignore[no-untyped-call]
            v = h * (1 - spikes[-1].detach())
        return torch.cat(spikes)


def _plain() -> LibraryAdapter:
    """No library: torch's layers see all time steps at once, and only the neurons loop over time."""

    def run(model: nn.Sequential, x: Tensor) -> Tensor:
        for module in model.modules():
            if isinstance(module, _PlainNeurons):
                module.steps = len(x)
        return model(x.flatten(0, 1)).unflatten(0, (len(x), -1)).mean(0)  # type: ignore[no-any-return]

    return LibraryAdapter(nn, _PlainNeurons, run)


PLAIN = "plain torch"
ADAPTERS = {"SpikingJelly": _spikingjelly, "snnTorch": _snntorch, PLAIN: _plain}
_PACKAGES = {"SpikingJelly": "spikingjelly", "snnTorch": "snntorch"}


def installed_libraries() -> dict[str, str]:
    """The package of each installed library, by the library's name."""
    return {name: package for name, package in _PACKAGES.items() if find_spec(package)}


class PeerTrainer:
    """Trains a network in another library, with torch's mixed precision."""

    def __init__(self, library: str, net: Net, device: torch.device) -> None:
        adapter = ADAPTERS[library]()
        self.model = build(net, adapter)
        self.model.to(device, memory_format=torch.channels_last)  # type: ignore[call-overload]
        if library == "SpikingJelly" and device.type == "cuda":
            from spikingjelly.activation_based.precision import PrecisionConfig, prepare_model_for_precision

            # Without this, its Triton kernels refuse the float16 of mixed precision
            prepare_model_for_precision(self.model, device, PrecisionConfig("fp16", neuron_storage="fp16"))
        self._run: Run = adapter.run
        self._optimizer = sgd(self.model.parameters())
        self._device, self._scaler = device, torch.amp.GradScaler(device.type)

    def step(self, inputs: Tensor, targets: Tensor) -> None:
        """Make a training step with the mean cross-entropy."""
        self._optimizer.zero_grad(set_to_none=True)
        with torch.autocast(self._device.type, torch.float16):
            loss = F.cross_entropy(self._run(self.model, inputs), targets)
        self._scaler.scale(loss).backward()
        self._scaler.step(self._optimizer)
        self._scaler.update()

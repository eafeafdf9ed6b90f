"""Networks as users of SpikingJelly write them: the kinds of its tutorials and models, with sizes of their own."""

from __future__ import annotations

from collections.abc import Callable

import torch
from spikingjelly.activation_based import functional, layer, neuron, rnn, surrogate
from torch import Tensor, nn

from support.interoperability.kind import STEPS, NetworkKind


def _if() -> nn.Module:
    return neuron.IFNode(v_threshold=0.5, surrogate_function=surrogate.ATan())  # type: ignore[no-any-return]


def _conv(inputs: int, outputs: int, stride: int = 1) -> nn.Sequential:
    return nn.Sequential(layer.Conv2d(inputs, outputs, 3, stride, 1, bias=False), layer.BatchNorm2d(outputs))


class Rate(nn.Module):
    """Repeats a picture, runs all steps at once, and returns the firing rates."""

    def __init__(self) -> None:
        super().__init__()
        self.conv_fc = nn.Sequential(
            _conv(1, 6), _if(), layer.MaxPool2d(2, 2), _conv(6, 6), _if(), layer.MaxPool2d(2, 2), layer.Flatten(),
            layer.Linear(6 * 3 * 3, 10, bias=False), _if(),
        )  # fmt: skip
        functional.set_step_mode(self, "m")

    def forward(self, x: Tensor) -> Tensor:
        """Run all steps."""
        frames = x.unsqueeze(0).repeat(STEPS, 1, 1, 1, 1)
        return self.conv_fc(frames).mean(0)  # type: ignore[no-any-return]


class LoopedRate(nn.Module):
    """Adds up the spikes in a loop, and divides them by the number of steps."""

    def __init__(self) -> None:
        super().__init__()
        self.fc = nn.Sequential(layer.Flatten(), layer.Linear(64, 20), _if(), layer.Linear(20, 10), _if())

    def forward(self, x: Tensor) -> Tensor:
        """Run all steps."""
        total = self.fc(x)
        for _ in range(1, STEPS):
            total += self.fc(x)
        return total / STEPS  # type: ignore[no-any-return]


class Voting(nn.Module):
    """Dropout, and ten neurons for each class."""

    def __init__(self) -> None:
        super().__init__()

        def plif() -> nn.Module:
            return neuron.ParametricLIFNode(init_tau=2.0, v_threshold=0.3, detach_reset=True)  # type: ignore[no-any-return]

        self.conv_fc = nn.Sequential(
            _conv(2, 6), plif(), layer.MaxPool2d(2, 2), layer.Flatten(), layer.Dropout(0.5),
            layer.Linear(6 * 6 * 6, 50), plif(), layer.VotingLayer(10),
        )  # fmt: skip
        functional.set_step_mode(self, "m")

    def forward(self, x: Tensor) -> Tensor:
        """Run all steps."""
        return self.conv_fc(x)  # type: ignore[no-any-return]


class Containers(nn.Module):
    """Layers of torch that are wrapped for all steps."""

    def __init__(self) -> None:
        super().__init__()
        self.conv = layer.SeqToANNContainer(nn.Conv2d(2, 6, 3), nn.BatchNorm2d(6))
        self.lif, self.pool = neuron.LIFNode(step_mode="m", v_threshold=0.3), layer.SeqToANNContainer(nn.AvgPool2d(2))
        self.fc = layer.SeqToANNContainer(nn.Flatten(), nn.Linear(6 * 5 * 5, 10))

    def forward(self, x: Tensor) -> Tensor:
        """Run all steps."""
        return self.fc(self.pool(self.lif(self.conv(x))))  # type: ignore[no-any-return]


class Folded(nn.Module):
    """Folds the steps into the batch for each layer without state."""

    def __init__(self) -> None:
        super().__init__()
        self.conv, self.norm, self.lif = nn.Conv2d(2, 6, 3), nn.BatchNorm2d(6), neuron.LIFNode(step_mode="m")
        self.fc = nn.Linear(6, 10)

    def forward(self, x: Tensor) -> Tensor:
        """Run all steps."""
        steps, batch = x.shape[:2]
        current = self.norm(self.conv(x.flatten(0, 1)))
        spikes = self.lif(current.reshape(steps, batch, *current.shape[1:]))
        return self.fc(spikes.mean((3, 4)).mean(0))  # type: ignore[no-any-return]


class Block(nn.Module):
    """A residual block. `join` gets the output of the body and that of the shortcut.

    Args:
        kind: "sew" joins spikes, "spiking" joins currents before the last neurons, "pre" has neurons first.
        join: how the outputs are joined.
    """

    def __init__(self, kind: str, join: Callable[[Tensor, Tensor], Tensor], inputs: int, outputs: int) -> None:
        super().__init__()
        self.kind, self.join = kind, join
        stride = 1 if inputs == outputs else 2
        self.conv1, self.sn1 = _conv(inputs, outputs, stride), _if()
        self.conv2, self.sn2 = _conv(outputs, outputs), _if()
        self.down = None
        if stride > 1:
            shortcut = [layer.Conv2d(inputs, outputs, 1, 2, bias=False), layer.BatchNorm2d(outputs)]
            self.down = nn.Sequential(*shortcut, *([_if()] if kind == "sew" else []))

    def forward(self, x: Tensor) -> Tensor:
        """Run both branches."""
        identity = x if self.down is None else self.down(x)
        if self.kind == "pre":
            return self.join(self.conv2(self.sn2(self.conv1(self.sn1(x)))), identity)
        out = self.conv2(self.sn1(self.conv1(x)))
        if self.kind == "sew":
            return self.join(self.sn2(out), identity)
        return self.sn2(self.join(out, identity))  # type: ignore[no-any-return]


class ResNet(nn.Module):
    """A small residual network; the arguments are those of its blocks."""

    def __init__(self, kind: str, join: Callable[[Tensor, Tensor], Tensor]) -> None:
        super().__init__()
        self.stem, self.sn, self.pool = _conv(2, 8), _if(), layer.MaxPool2d(3, 2, 1)
        if kind == "pre":
            self.sn = nn.Identity()
        self.blocks = nn.Sequential(Block(kind, join, 8, 8), Block(kind, join, 8, 16))
        self.last = _if() if kind == "pre" else nn.Identity()
        self.mean, self.fc = layer.AdaptiveAvgPool2d((1, 1)), layer.Linear(16, 10)
        functional.set_step_mode(self, "m")

    def forward(self, x: Tensor) -> Tensor:
        """Run all steps."""
        x = self.last(self.blocks(self.pool(self.sn(self.stem(x)))))
        return self.fc(torch.flatten(self.mean(x), 2))  # type: ignore[no-any-return]


def _add(a: Tensor, s: Tensor) -> Tensor:
    a += s
    return a


class Vgg(nn.Module):
    """Convolutions, a pool to a fixed size, and a classifier."""

    def __init__(self) -> None:
        super().__init__()
        self.features = nn.Sequential(_conv(2, 6), _if(), layer.MaxPool2d(2, 2), _conv(6, 8), _if())
        self.avgpool = layer.AdaptiveAvgPool2d((4, 4))
        self.classifier = nn.Sequential(layer.Linear(8 * 4 * 4, 20), _if(), layer.Dropout(), layer.Linear(20, 10))
        functional.set_step_mode(self, "m")

    def forward(self, x: Tensor) -> Tensor:
        """Run all steps."""
        return self.classifier(torch.flatten(self.avgpool(self.features(x)), 2))  # type: ignore[no-any-return]


class Sequences(nn.Module):
    """Runs through the rows of a picture.

    Args:
        middle: what stands between the first neurons and the last layer.
    """

    def __init__(self, *middle: nn.Module) -> None:
        super().__init__()
        self.fc = nn.Sequential(layer.Linear(28, 32), *middle, layer.Linear(32, 10), _if())
        functional.set_step_mode(self, "m")

    def forward(self, x: Tensor) -> Tensor:
        """Run all steps."""
        return self.fc(x).mean(0)  # type: ignore[no-any-return]


def _recurrent() -> nn.Module:
    return Sequences(layer.LinearRecurrentContainer(_if(), 32, 32))


def _filtered() -> nn.Module:
    return Sequences(_if(), layer.SynapseFilter(2.0, learnable=True))


class ValueNetwork(nn.Module):
    """Returns the last membrane of neurons that do not fire, as values of actions."""

    def __init__(self) -> None:
        super().__init__()
        self.fc1, self.sn = layer.Linear(4, 32, step_mode="m"), neuron.IFNode(step_mode="m", v_threshold=0.5)
        self.fc2, self.li = layer.Linear(32, 2, step_mode="m"), neuron.NonSpikingLIFNode(decode="last_mem")

    def forward(self, x: Tensor) -> Tensor:
        """Run all steps."""
        return self.li(self.fc2(self.sn(self.fc1(x))))  # type: ignore[no-any-return]


class Attention(nn.Module):
    """Attention between spikes, without a softmax."""

    def __init__(self) -> None:
        super().__init__()
        self.q, self.k, self.v = (nn.Sequential(layer.Linear(16, 16, step_mode="m"), _if()) for _ in range(3))
        functional.set_step_mode(self, "m")

    def forward(self, x: Tensor) -> Tensor:
        """Run all steps."""
        return (self.q(x) @ self.k(x).transpose(-2, -1)) @ self.v(x)  # type: ignore[no-any-return]


def _single_step() -> nn.Module:
    return nn.Sequential(layer.Flatten(), layer.Linear(64, 10, bias=False), neuron.LIFNode(tau=2.0, v_threshold=0.3))


KINDS = (
    NetworkKind("SpikingJelly", "nn.Sequential for one step", _single_step, (1, 8, 8), "step"),
    NetworkKind("SpikingJelly", "firing rates of a repeated picture", Rate, (1, 12, 12), "picture"),
    NetworkKind("SpikingJelly", "sum in a loop", LoopedRate, (1, 8, 8), "picture"),
    NetworkKind("SpikingJelly", "PLIF, dropout, voting", Voting, (2, 12, 12), "sequence"),
    NetworkKind("SpikingJelly", "SeqToANNContainer", Containers, (2, 12, 12), "sequence"),
    NetworkKind("SpikingJelly", "steps folded into the batch", Folded, (2, 12, 12), "sequence"),
    NetworkKind("SpikingJelly", "SEW ResNet, ADD", lambda: ResNet("sew", _add), (2, 16, 16), "sequence"),
    NetworkKind("SpikingJelly", "SEW ResNet, AND", lambda: ResNet("sew", lambda a, s: a * s), (2, 16, 16), "sequence"),
    NetworkKind(
        "SpikingJelly", "SEW ResNet, IAND", lambda: ResNet("sew", lambda a, s: s * (1.0 - a)), (2, 16, 16), "sequence"
    ),
    NetworkKind("SpikingJelly", "spiking ResNet", lambda: ResNet("spiking", _add), (2, 16, 16), "sequence"),
    NetworkKind("SpikingJelly", "membrane-shortcut ResNet", lambda: ResNet("pre", _add), (2, 16, 16), "sequence"),
    NetworkKind("SpikingJelly", "spiking VGG", Vgg, (2, 16, 16), "sequence"),
    NetworkKind("SpikingJelly", "rows of a picture", lambda: Sequences(_if()), (28,), "sequence"),
    NetworkKind(
        "SpikingJelly",
        "synapse filter",
        _filtered,
        (28,),
        "sequence",
    ),
    NetworkKind("SpikingJelly", "recurrent layer", _recurrent, (28,), "sequence"),
    NetworkKind("SpikingJelly", "values of actions", ValueNetwork, (4,), "sequence"),
    NetworkKind("SpikingJelly", "spiking attention", Attention, (5, 16), "sequence"),
    NetworkKind("SpikingJelly", "PSN", lambda: Sequences(neuron.PSN(STEPS)), (28,), "sequence"),
    NetworkKind("SpikingJelly", "sliding PSN", lambda: Sequences(neuron.SlidingPSN(3)), (28,), "sequence"),
    NetworkKind(
        "SpikingJelly", "several spikes", lambda: Sequences(neuron.ILIFNode(v_threshold=0.6)), (28,), "sequence"
    ),
    NetworkKind("SpikingJelly", "GRU of two layers", lambda: rnn.SpikingGRU(28, 16, 2), (28,), "sequence"),
    NetworkKind("SpikingJelly", "LSTM", lambda: rnn.SpikingLSTM(28, 16, 1), (28,), "sequence"),
)
"""The kinds of networks."""

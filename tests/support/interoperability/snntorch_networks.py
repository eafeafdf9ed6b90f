"""Networks as users of snnTorch write them: the kinds of its tutorials, with weights and sizes of their own."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import snntorch as snn
import torch
import torch.nn.functional as F
from torch import Tensor, nn

from support.interoperability.kind import STEPS, NetworkKind


class LoopOverImage(nn.Module):
    """Shows a picture at all steps, and returns spikes and membranes."""

    def __init__(self, first: Any, second: Any) -> None:
        super().__init__()
        self.fc1, self.lif1 = nn.Linear(30, 40), first
        self.fc2, self.lif2 = nn.Linear(40, 10), second

    def forward(self, x: Tensor) -> tuple[Tensor, Tensor]:
        """Run all steps."""
        mem1, mem2 = self.lif1.reset_mem(), self.lif2.reset_mem()
        spikes, membranes = [], []
        for _ in range(STEPS):
            spk1, mem1 = self.lif1(self.fc1(x), mem1)
            spk2, mem2 = self.lif2(self.fc2(spk1), mem2)
            spikes.append(spk2)
            membranes.append(mem2)
        return torch.stack(spikes, dim=0), torch.stack(membranes, dim=0)


class Convolutional(nn.Module):
    """Pools with functions, and takes frames of events."""

    def __init__(self) -> None:
        super().__init__()
        self.conv1, self.lif1 = nn.Conv2d(2, 8, 5), snn.Leaky(beta=0.9)
        self.conv2, self.lif2 = nn.Conv2d(8, 12, 3), snn.Leaky(beta=0.9)
        self.fc, self.lif3 = nn.Linear(12 * 2 * 2, 10), snn.Leaky(beta=0.9, threshold=0.3)

    def forward(self, frames: Tensor) -> Tensor:
        """Run all steps."""
        mem1, mem2, mem3 = (lif.reset_mem() for lif in (self.lif1, self.lif2, self.lif3))
        spikes = []
        for step in range(frames.size(0)):
            spk1, mem1 = self.lif1(F.max_pool2d(self.conv1(frames[step]), 2), mem1)
            spk2, mem2 = self.lif2(F.max_pool2d(self.conv2(spk1), 2), mem2)
            spk3, mem3 = self.lif3(self.fc(spk2.view(frames.size(1), -1)), mem3)
            spikes.append(spk3)
        return torch.stack(spikes)


class TwoStates(nn.Module):
    """Neurons with a synaptic current and a membrane, and the number of spikes as the output."""

    def __init__(self) -> None:
        super().__init__()
        self.fc1, self.lif1 = nn.Linear(30, 40), snn.Synaptic(alpha=0.7, beta=0.8)
        self.fc2, self.lif2 = nn.Linear(40, 20), snn.Synaptic(alpha=0.7, beta=0.8)

    def forward(self, x: Tensor) -> Tensor:
        """Run all steps."""
        (syn1, mem1), (syn2, mem2) = self.lif1.init_synaptic(), self.lif2.init_synaptic()
        spikes = []
        for frame in x:
            spk1, syn1, mem1 = self.lif1(self.fc1(frame), syn1, mem1)
            spk2, syn2, mem2 = self.lif2(self.fc2(spk1), syn2, mem2)
            spikes.append(spk2)
        return torch.stack(spikes).sum(0)


class OneStep(nn.Module):
    """Runs one step; the neurons keep their state."""

    def __init__(self) -> None:
        super().__init__()
        self.fc1, self.lif1 = nn.Linear(30, 40), snn.Leaky(beta=0.9, init_hidden=True)
        self.fc2, self.lif2 = nn.Linear(40, 10), snn.Leaky(beta=0.9, init_hidden=True, output=True)

    def forward(self, x: Tensor) -> tuple[Tensor, Tensor]:
        """Run one step."""
        return self.lif2(self.fc2(self.lif1(self.fc1(x))))  # type: ignore[no-any-return]


class Autoencoder(nn.Module):
    """Convolutions, a latent layer, and transposed convolutions back to a picture."""

    def __init__(self) -> None:
        super().__init__()

        def lif() -> nn.Module:
            return snn.Leaky(beta=0.5, threshold=0.3, init_hidden=True)  # type: ignore[no-any-return]

        self.encoder = nn.Sequential(
            nn.Conv2d(1, 8, 3, padding=1, stride=2), nn.BatchNorm2d(8), lif(),
            nn.Conv2d(8, 16, 3, padding=1, stride=2), nn.BatchNorm2d(16), lif(), nn.Flatten(),
            nn.Linear(16 * 4 * 4, 32), lif(),
        )  # fmt: skip
        self.latent = nn.Sequential(nn.Linear(32, 16 * 4 * 4), lif())
        self.decoder = nn.Sequential(
            nn.Unflatten(1, (16, 4, 4)), nn.ConvTranspose2d(16, 8, 3, padding=1, stride=2, output_padding=1),
            nn.BatchNorm2d(8), lif(), nn.ConvTranspose2d(8, 1, 3, padding=1, stride=2, output_padding=1), lif(),
        )  # fmt: skip

    def forward(self, x: Tensor) -> Tensor:
        """Run one step."""
        return self.decoder(self.latent(self.encoder(x)))  # type: ignore[no-any-return]


class Regression(nn.Module):
    """The membrane of a neuron that does not fire follows a curve."""

    def __init__(self) -> None:
        super().__init__()
        self.fc1, self.lif1 = nn.Linear(1, 40), snn.Leaky(beta=torch.rand(40), learn_beta=True)
        self.fc2, self.li = nn.Linear(40, 1), snn.Leaky(beta=0.8, reset_mechanism="none", learn_beta=True)

    def forward(self, x: Tensor) -> Tensor:
        """Run all steps."""
        mem1, mem2 = self.lif1.reset_mem(), self.li.reset_mem()
        membranes = []
        for step in range(x.shape[0]):
            spk1, mem1 = self.lif1(self.fc1(x[step]), mem1)
            _, mem2 = self.li(self.fc2(spk1), mem2)
            membranes.append(mem2)
        return torch.stack(membranes)


class Recurrent(nn.Module):
    """A layer whose spikes return to all its neurons."""

    def __init__(self) -> None:
        super().__init__()
        self.fc1, self.lif1 = nn.Linear(30, 40), snn.RLeaky(beta=0.9, linear_features=40)
        self.fc2, self.lif2 = nn.Linear(40, 10), snn.Leaky(beta=0.9)

    def forward(self, x: Tensor) -> Tensor:
        """Run all steps."""
        (spk1, mem1), mem2 = self.lif1.reset_mem(), self.lif2.reset_mem()
        spikes = []
        for frame in x:
            spk1, mem1 = self.lif1(self.fc1(frame), spk1, mem1)
            spk2, mem2 = self.lif2(self.fc2(spk1), mem2)
            spikes.append(spk2)
        return torch.stack(spikes)


def _sequential() -> nn.Module:
    lif = [snn.Leaky(beta=0.9, init_hidden=True) for _ in range(3)]
    return nn.Sequential(
        nn.Conv2d(2, 8, 5), nn.MaxPool2d(2), lif[0], nn.Conv2d(8, 12, 3), nn.MaxPool2d(2), lif[1], nn.Flatten(),
        nn.Linear(12 * 2 * 2, 10), lif[2],
    )  # fmt: skip


def _leaky(**options: object) -> nn.Module:
    return LoopOverImage(*(snn.Leaky(**{"beta": 0.9, **options}) for _ in range(2)))


def _per_neuron() -> nn.Module:
    return LoopOverImage(snn.Leaky(beta=torch.rand(40)), snn.Leaky(beta=torch.rand(10)))


class Alpha(nn.Module):
    """Neurons whose current rises and falls."""

    def __init__(self) -> None:
        super().__init__()
        self.fc, self.lif = nn.Linear(30, 10), snn.Alpha(alpha=0.9, beta=0.8, init_hidden=True)

    def forward(self, x: Tensor) -> Tensor:
        """Run one step."""
        return self.lif(self.fc(x))  # type: ignore[no-any-return]


class Lstm(nn.Module):
    """A spiking LSTM."""

    def __init__(self) -> None:
        super().__init__()
        self.lstm, self.fc = snn.SLSTM(30, 30, threshold=0.1, init_hidden=True), nn.Linear(30, 10)
        self.lif = snn.Leaky(beta=0.9, init_hidden=True)

    def forward(self, x: Tensor) -> Tensor:
        """Run one step."""
        return self.lif(self.fc(self.lstm(x)))  # type: ignore[no-any-return]


def _chain(
    name: str, shape: tuple[int, ...], before: Callable[[], Any], neurons: Any = snn.Leaky, **more: Any
) -> NetworkKind:
    def build() -> nn.Module:
        return nn.Sequential(*before(), neurons(beta=0.8, threshold=0.4, init_hidden=True, **more))

    return NetworkKind("snnTorch", name, build, shape, "step")


KINDS = (
    NetworkKind("snnTorch", "loop over a picture", _leaky, (30,), "picture"),
    NetworkKind("snnTorch", "reset to zero", lambda: _leaky(reset_mechanism="zero"), (30,), "picture"),
    NetworkKind("snnTorch", "learned beta", lambda: _leaky(learn_beta=True), (30,), "picture"),
    NetworkKind("snnTorch", "one beta per neuron", _per_neuron, (30,), "picture"),
    NetworkKind("snnTorch", "learned threshold", lambda: _leaky(learn_threshold=True), (30,), "picture"),
    NetworkKind("snnTorch", "convolutions with functional pools", Convolutional, (2, 18, 18), "sequence"),
    NetworkKind("snnTorch", "synaptic neurons, number of spikes", TwoStates, (30,), "sequence"),
    NetworkKind("snnTorch", "class for one step", OneStep, (30,), "step"),
    NetworkKind("snnTorch", "nn.Sequential", _sequential, (2, 18, 18), "step"),
    NetworkKind("snnTorch", "autoencoder", Autoencoder, (1, 16, 16), "step"),
    NetworkKind("snnTorch", "regression by membranes", Regression, (1,), "sequence"),
    NetworkKind("snnTorch", "recurrent layer", Recurrent, (30,), "sequence"),
    NetworkKind("snnTorch", "alpha neurons", Alpha, (30,), "step"),
    NetworkKind("snnTorch", "spiking LSTM", Lstm, (30,), "step"),
    _chain("Lapicque", (30,), lambda: [nn.Linear(30, 10)], snn.Lapicque),
    _chain("feedback to itself", (30,), lambda: [nn.Linear(30, 10)], snn.RLeaky, all_to_all=False, V=0.3),
    _chain(
        "convolutional feedback", (2, 6, 6), lambda: [nn.Conv2d(2, 4, 3)], snn.RLeaky, conv2d_channels=4, kernel_size=3
    ),
    _chain(
        "Conv1d", (2, 16), lambda: [nn.Conv1d(2, 4, 5, 2, 1), nn.BatchNorm1d(4), nn.MaxPool1d(2), nn.AvgPool1d(2, 1)]
    ),
    _chain("kernel that is not square", (2, 7, 7), lambda: [nn.Conv2d(2, 4, (3, 5), padding="same", dilation=2)]),
    _chain("norm after a pool", (2, 9, 9), lambda: [nn.Conv2d(2, 4, 3), nn.MaxPool2d(3, 2), nn.BatchNorm2d(4)]),
)
"""The kinds of networks."""

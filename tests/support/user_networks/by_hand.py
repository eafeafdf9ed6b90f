"""Networks without a library of neurons, in the styles of published code. None is copied from it.

The body of each loop over time is a method `step`, so that the benchmark can compile it.
"""

import math
from typing import Any

import torch
import torch.nn.functional as F
from torch import Tensor, nn

from support.user_networks import spikes
from support.user_networks.network import UserNetwork, draw_events, draw_frames, draw_signal


class PlainLIF(nn.Module):
    """700-256-20 with the shortest LIF neuron."""

    def __init__(self, inputs: int = 700, classes: int = 20) -> None:
        super().__init__()
        self.fc1, self.fc2 = nn.Linear(inputs, 256), nn.Linear(256, classes)

    def step(self, frame: Tensor, mem: Tensor, spk: Tensor) -> Any:
        mem = 0.9 * mem + self.fc1(frame) - spk.detach()
        spk = spikes.SuperSpike.apply(mem - 1)
        return self.fc2(spk), mem, spk

    def forward(self, x: Tensor) -> Any:
        mem = spk = x.new_zeros(len(x), 256)
        total = 0
        for frame in x.unbind(1):
            scores, mem, spk = self.step(frame, mem, spk)
            total = total + scores
        return total / x.shape[1]


def _update(synapse: nn.Module, x: Tensor, mem: Tensor, spike: Tensor) -> tuple[Tensor, Tensor]:
    mem = mem * 0.2 * (1.0 - spike) + synapse(x)
    return mem, spikes.Rectangle.apply(mem - 0.3)


class Stbp(nn.Module):
    """In the style of STBP (Wu et al. 2018), for N-MNIST: one function updates all layers, and the last one fires."""

    def __init__(self) -> None:
        super().__init__()
        self.conv1, self.conv2 = nn.Conv2d(2, 32, 3, padding=1), nn.Conv2d(32, 32, 3, padding=1)
        self.fc1, self.fc2 = nn.Linear(32 * 8 * 8, 128), nn.Linear(128, 10)

    def step(self, frame: Tensor, c1: Any, c2: Any, h1: Any, h2: Any) -> Any:
        c1 = _update(self.conv1, frame, *c1)
        c2 = _update(self.conv2, F.avg_pool2d(c1[1], 2), *c2)
        h1 = _update(self.fc1, F.avg_pool2d(c2[1], 2).reshape(len(frame), -1), *h1)
        return c1, c2, h1, _update(self.fc2, h1[1], *h2)

    def forward(self, x: Tensor) -> Tensor:
        states = [(torch.zeros(len(x), *shape),) * 2 for shape in ((32, 34, 34), (32, 17, 17), (128,), (10,))]
        counts = torch.zeros(len(x), 10)
        for t in range(x.shape[1]):
            states = self.step(x[:, t], *states)
            counts += states[-1][1]
        return counts / x.shape[1]


class _EachStep(nn.Sequential):
    def forward(self, x: Tensor) -> Any:
        y = super().forward(x.flatten(0, 1))  # type: ignore[no-untyped-call]
        return y.view(*x.shape[:2], *y.shape[1:])


class _BatchFirstLIF(nn.Module):
    def step(self, current: Tensor, mem: Any) -> Any:
        mem = mem * 0.5 + current
        spike = spikes.Triangle.apply(mem - 1.0)
        return spike, (1 - spike) * mem

    def forward(self, x: Tensor) -> Tensor:
        mem, record = torch.zeros_like(x[:, 0]), []
        for t in range(x.shape[1]):
            spike, mem = self.step(x[:, t, ...], mem)
            record.append(spike)
        return torch.stack(record, dim=1)


class Tet(nn.Module):
    """In the style of TET (Deng et al. 2022): a small VGG whose layers and batch norms take (B, T, ...) at once."""

    def __init__(self) -> None:
        super().__init__()
        self.features = nn.Sequential()
        for before, after in ((2, 16), (16, 32), (32, 64)):
            self.features.append(_EachStep(nn.Conv2d(before, after, 3, padding=1), nn.BatchNorm2d(after)))
            self.features.extend([_BatchFirstLIF(), _EachStep(nn.AvgPool2d(2))])
        self.classifier = _EachStep(nn.Linear(64 * 4 * 4, 10))

    def forward(self, x: Tensor) -> Any:
        return self.classifier(torch.flatten(self.features(x), 2)).mean(1)


class SpyTorch(nn.Module):
    """In the style of Zenke's SpyTorch tutorials: bare matrices, and each variable follows from the last step's."""

    def __init__(self) -> None:
        super().__init__()
        shapes = (700, 200), (200, 200), (200, 20)
        self.w1, self.v1, self.w2 = (nn.Parameter(torch.randn(shape) * 0.2 / math.sqrt(shape[0])) for shape in shapes)
        self.alpha, self.beta = math.exp(-1 / 5), math.exp(-1 / 10)

    def step(self, current: Tensor, out: Tensor, syn: Tensor, mem: Tensor) -> Any:
        current = current + torch.einsum("ab,bc->ac", out, self.v1)
        out = spikes.SuperSpike.apply(mem - 1.0)
        return out, self.alpha * syn + current, (self.beta * mem + syn) * (1.0 - out.detach())

    def forward(self, x: Tensor) -> Tensor:
        currents, record = torch.einsum("abc,cd->abd", x, self.w1), []
        out = syn = mem = torch.zeros(len(x), 200, device=x.device)
        for current in currents.unbind(1):
            out, syn, mem = self.step(current, out, syn, mem)
            record.append(out)
        currents, record = torch.einsum("abc,cd->abd", torch.stack(record, dim=1), self.w2), []
        syn = mem = torch.zeros(len(x), 20, device=x.device)
        for current in currents.unbind(1):
            syn, mem = self.alpha * syn + current, self.beta * mem + syn
            record.append(mem)
        return torch.stack(record, dim=1).max(1).values


class Lsnn(nn.Module):
    """In the style of Bellec et al. 2020: recurrent neurons with adaptive thresholds, and a leaky readout."""

    def __init__(self) -> None:
        super().__init__()
        self.w_in, self.w_rec = nn.Linear(40, 256, bias=False), nn.Linear(256, 256, bias=False)
        self.w_out = nn.Linear(256, 12)
        self.alpha, self.rho, self.kappa, self.thr = math.exp(-1 / 20), math.exp(-1 / 200), math.exp(-1 / 10), 0.6

    def step(self, frame: Tensor, v: Tensor, a: Tensor, z: Tensor, y: Tensor) -> Any:
        a = self.rho * a + z
        v = self.alpha * v + self.w_in(frame) + self.w_rec(z) - z * self.thr
        z = spikes.DampenedTriangle.apply((v - (self.thr + 0.07 * a)) / self.thr)
        return v, a, z, self.kappa * y + (1 - self.kappa) * self.w_out(z)

    def forward(self, x: Tensor) -> Tensor:
        v = a = z = x.new_zeros(len(x), 256)
        y, record = x.new_zeros(len(x), 12), []
        for frame in x.unbind(1):
            v, a, z, y = self.step(frame, v, a, z, y)
            record.append(y)
        return torch.stack(record).mean(0)


class LearnedTimes(nn.Module):
    """In the style of Yin et al. 2020: each neuron learns two time constants, and resets by its adapted threshold."""

    def __init__(self) -> None:
        super().__init__()
        self.i2h, self.h2h, self.h2o = nn.Linear(700, 128), nn.Linear(128, 128), nn.Linear(128, 20)
        self.tau_m = nn.Parameter(20 + 2 * torch.randn(128))
        self.tau_adp = nn.Parameter(150 + 10 * torch.randn(128))

    def step(self, frame: Tensor, mem: Tensor, b: Tensor, spike: Tensor) -> Any:
        alpha, rho = torch.exp(-1 / self.tau_m), torch.exp(-1 / self.tau_adp)
        b = rho * b + (1 - rho) * spike
        threshold = 0.01 + 1.8 * b
        mem = mem * alpha + (1 - alpha) * (self.i2h(frame) + self.h2h(spike)) - threshold * spike
        spike = spikes.Gaussian.apply(mem - threshold)
        return self.h2o(spike), mem, b, spike

    def forward(self, x: Tensor) -> Any:
        mem = b = spike = torch.zeros(len(x), 128, device=x.device)
        total = 0
        for frame in x.unbind(1):
            scores, mem, b, spike = self.step(frame, mem, b, spike)
            total = total + scores
        return total / x.shape[1]


class _ParametricLIF(nn.Module):
    def __init__(self) -> None:
        super().__init__()
        self.w = nn.Parameter(torch.tensor(0.0))
        self.reset()

    def reset(self) -> None:
        self.v: Any = 0.0

    def forward(self, current: Tensor) -> Tensor:
        self.v = self.v + (current - self.v) * self.w.sigmoid()
        spike = spikes.fire_through_sigmoid(self.v - 0.5)
        self.v = self.v * (1 - spike.detach())
        return spike


class Plif(nn.Module):
    """In the style of Fang et al. 2021: modules keep their membranes, and learn their leak. The input is a sensor's."""

    def __init__(self) -> None:
        super().__init__()
        self.net = nn.Sequential(nn.Linear(9, 128), _ParametricLIF(), nn.Dropout(0.2))
        self.net.extend([nn.Linear(128, 128), _ParametricLIF(), nn.Linear(128, 6)])

    def step(self, frame: Tensor) -> Any:
        return self.net(frame)

    def forward(self, x: Tensor) -> Tensor:
        return torch.stack([self.step(frame) for frame in x.unbind(1)]).mean(0)


PLAIN_LIF = UserNetwork("by_hand", PlainLIF, (100, 700), 20, draw_events)
OF_PAPERS = [
    UserNetwork("stbp", Stbp, (10, 2, 34, 34), 10, draw_frames),
    UserNetwork("tet", Tet, (8, 2, 32, 32), 10, draw_frames),
    UserNetwork("spytorch", SpyTorch, (100, 700), 20, draw_events, converts=False),
    UserNetwork("lsnn", Lsnn, (100, 40), 12, draw_signal),
    UserNetwork("learned_times", LearnedTimes, (100, 700), 20, draw_events, converts=False),
    UserNetwork("plif", Plif, (128, 9), 6, draw_signal),
]

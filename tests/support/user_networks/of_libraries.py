"""Networks with the ordinary options of snnTorch and SpikingJelly.

The body of each loop over time is a method `step`, so that the benchmark can compile it.
"""

from typing import Any

import torch
from torch import Tensor, nn

from support.user_networks.network import UserNetwork, draw_events, draw_frames, draw_signal


class FeedForward(nn.Module):
    """700-256-20 for Spiking Heidelberg Digits. Its scores are spike counts."""

    def __init__(self) -> None:
        import snntorch as snn
        from snntorch.surrogate import fast_sigmoid

        super().__init__()
        self.fc1 = nn.Linear(700, 256)
        self.lif1 = snn.Leaky(beta=0.9, spike_grad=fast_sigmoid())
        self.fc2 = nn.Linear(256, 20)
        self.lif2 = snn.Leaky(beta=0.9, spike_grad=fast_sigmoid())

    def step(self, frame: Tensor, mem1: Tensor, mem2: Tensor) -> Any:
        spk1, mem1 = self.lif1(self.fc1(frame), mem1)
        spk2, mem2 = self.lif2(self.fc2(spk1), mem2)
        return spk2, mem1, mem2

    def forward(self, x: Tensor) -> Tensor:
        mem1, mem2 = self.lif1.reset_mem(), self.lif2.reset_mem()
        record = []
        for frame in x.unbind(1):
            spk2, mem1, mem2 = self.step(frame, mem1, mem2)
            record.append(spk2)
        return torch.stack(record).sum(0)


class Recurrent(nn.Module):
    """RLeaky with its default bias. Its scores are the mean membranes of neurons without a reset."""

    def __init__(self) -> None:
        import snntorch as snn

        super().__init__()
        self.fc1 = nn.Linear(700, 256)
        self.lif1 = snn.RLeaky(beta=0.9, linear_features=256)
        self.fc2 = nn.Linear(256, 20)
        self.out = snn.Leaky(beta=0.9, reset_mechanism="none")

    def step(self, frame: Tensor, spk1: Tensor, mem1: Tensor, mem2: Tensor) -> Any:
        spk1, mem1 = self.lif1(self.fc1(frame), spk1, mem1)
        _, mem2 = self.out(self.fc2(spk1), mem2)
        return spk1, mem1, mem2

    def forward(self, x: Tensor) -> Tensor:
        spk1, mem1 = self.lif1.reset_mem()
        mem2, record = self.out.reset_mem(), []
        for frame in x.unbind(1):
            spk1, mem1, mem2 = self.step(frame, spk1, mem1, mem2)
            record.append(mem2)
        return torch.stack(record).mean(0)


class SecondOrder(nn.Module):
    """Three layers of Synaptic neurons on 40 mel bands."""

    def __init__(self) -> None:
        import snntorch as snn

        super().__init__()
        self.fcs = nn.ModuleList([nn.Linear(40, 128), nn.Linear(128, 128), nn.Linear(128, 12)])
        self.lifs = nn.ModuleList([snn.Synaptic(alpha=0.8, beta=0.9) for _ in self.fcs])

    def step(self, spikes: Tensor, *states: Any) -> Any:
        after = []
        for fc, lif, state in zip(self.fcs, self.lifs, states, strict=True):
            spikes, syn, mem = lif(fc(spikes), *state)
            after.append((syn, mem))
        return spikes, *after

    def forward(self, x: Tensor) -> Tensor:
        states = [lif.reset_mem() for lif in self.lifs]  # type: ignore[operator]
        record = []
        for frame in x.unbind(1):
            spikes, *states = self.step(frame, *states)
            record.append(spikes)
        return torch.stack(record).mean(0)


class LearnedBeta(nn.Module):
    """A learned beta for each neuron, on an inertial sensor with six axes."""

    def __init__(self) -> None:
        import snntorch as snn

        super().__init__()
        self.fc1 = nn.Linear(6, 128)
        self.lif1 = snn.Leaky(beta=torch.empty(128).uniform_(0.5, 0.95), learn_beta=True)
        self.fc2 = nn.Linear(128, 128)
        self.lif2 = snn.Leaky(beta=torch.empty(128).uniform_(0.5, 0.95), learn_beta=True)
        self.fc3 = nn.Linear(128, 6)

    def step(self, frame: Tensor, mem1: Tensor, mem2: Tensor) -> Any:
        spk1, mem1 = self.lif1(self.fc1(frame), mem1)
        spk2, mem2 = self.lif2(self.fc2(spk1), mem2)
        return self.fc3(spk2), mem1, mem2

    def forward(self, x: Tensor) -> Tensor:
        mem1, mem2 = self.lif1.reset_mem(), self.lif2.reset_mem()
        record = []
        for frame in x.unbind(1):
            scores, mem1, mem2 = self.step(frame, mem1, mem2)
            record.append(scores)
        return torch.stack(record).mean(0)


class Activity(nn.Module):
    """Conv1d and MaxPool1d on a window of 9 channels and 128 samples, which it sees for 8 time steps."""

    def __init__(self) -> None:
        import snntorch as snn

        super().__init__()
        self.conv1 = nn.Conv1d(9, 32, 5, padding=2)
        self.conv2 = nn.Conv1d(32, 64, 5, padding=2)
        self.pool = nn.MaxPool1d(2)
        self.fc = nn.Linear(64 * 32, 6)
        self.lif1, self.lif2, self.lif3 = (snn.Leaky(beta=0.9) for _ in range(3))

    def step(self, x: Tensor, mem1: Tensor, mem2: Tensor, mem3: Tensor) -> Any:
        spk1, mem1 = self.lif1(self.conv1(x), mem1)
        spk2, mem2 = self.lif2(self.conv2(self.pool(spk1)), mem2)
        spk3, mem3 = self.lif3(self.fc(self.pool(spk2).flatten(1)), mem3)
        return spk3, mem1, mem2, mem3

    def forward(self, x: Tensor) -> Tensor:
        mem1, mem2, mem3 = self.lif1.reset_mem(), self.lif2.reset_mem(), self.lif3.reset_mem()
        record = []
        for _ in range(8):
            spk3, mem1, mem2, mem3 = self.step(x, mem1, mem2, mem3)
            record.append(spk3)
        return torch.stack(record).sum(0)


class Gesture(nn.Module):
    """SpikingJelly's network for DVS Gesture in multi-step mode, with three blocks of 32 channels on 32x32 pixels."""

    def __init__(self) -> None:
        from spikingjelly.activation_based import functional, layer, neuron, surrogate

        super().__init__()
        options = {"surrogate_function": surrogate.ATan(), "detach_reset": True}
        self.net = nn.Sequential()
        for channels in (2, 32, 32):
            self.net.extend([layer.Conv2d(channels, 32, 3, padding=1, bias=False), layer.BatchNorm2d(32)])
            self.net.extend([neuron.LIFNode(**options), layer.MaxPool2d(2, 2)])
        self.net.append(layer.Flatten())
        for features in (512, 110):
            self.net.extend([layer.Dropout(0.5), layer.Linear(512, features), neuron.LIFNode(**options)])
        self.net.append(layer.VotingLayer(10))
        functional.set_step_mode(self, "m")

    def forward(self, x: Tensor) -> Tensor:
        votes: Tensor = self.net(x.transpose(0, 1))
        return votes.mean(0)


class NormInEachStep(nn.Module):
    """Batch norms and dropout in snnTorch's loop, so each time step has its own statistics and its own mask."""

    def __init__(self) -> None:
        import snntorch as snn

        super().__init__()
        self.conv1, self.bn1 = nn.Conv2d(2, 16, 3, padding=1), nn.BatchNorm2d(16)
        self.conv2, self.bn2 = nn.Conv2d(16, 32, 3, padding=1), nn.BatchNorm2d(32)
        self.pool, self.drop = nn.MaxPool2d(2), nn.Dropout(0.25)
        self.fc = nn.Linear(32 * 8 * 8, 11)
        self.lif1, self.lif2, self.lif3 = (snn.Leaky(beta=0.5) for _ in range(3))

    def step(self, frame: Tensor, mem1: Tensor, mem2: Tensor, mem3: Tensor) -> Any:
        spk1, mem1 = self.lif1(self.bn1(self.conv1(frame)), mem1)
        spk2, mem2 = self.lif2(self.bn2(self.conv2(self.pool(spk1))), mem2)
        spk3, mem3 = self.lif3(self.fc(self.drop(self.pool(spk2).flatten(1))), mem3)
        return spk3, mem1, mem2, mem3

    def forward(self, x: Tensor) -> Tensor:
        mem1, mem2, mem3 = self.lif1.reset_mem(), self.lif2.reset_mem(), self.lif3.reset_mem()
        record = []
        for step in range(x.shape[1]):
            spk3, mem1, mem2, mem3 = self.step(x[:, step], mem1, mem2, mem3)
            record.append(spk3)
        return torch.stack(record).sum(0)


OF_LIBRARIES = [
    UserNetwork("feed_forward", FeedForward, (100, 700), 20, draw_events, "snntorch"),
    UserNetwork("recurrent", Recurrent, (100, 700), 20, draw_events, "snntorch"),
    UserNetwork("synaptic", SecondOrder, (100, 40), 12, draw_signal, "snntorch"),
    UserNetwork("learned_beta", LearnedBeta, (128, 6), 6, draw_signal, "snntorch"),
    UserNetwork("activity", Activity, (9, 128), 6, draw_signal, "snntorch", has_time=False),
    UserNetwork("gesture", Gesture, (8, 2, 32, 32), 11, draw_frames, "spikingjelly"),
    UserNetwork("step_norm", NormInEachStep, (10, 2, 32, 32), 11, draw_frames, "snntorch"),
]

"""Networks in the styles of the tutorials of snnTorch, SpikingJelly, Norse and Sinabs. None is copied from them.

The body of each loop over time is a method `step`, so that the benchmark can compile it.
"""

from typing import Any

import torch
from torch import Tensor, nn

from support.user_networks.network import UserNetwork, draw_events, draw_frames, draw_signal


def draw_digits(shape: tuple[int, ...]) -> Tensor:
    """Grey values of which a fifth is not black, as in MNIST."""
    return torch.rand(shape) * (torch.rand(shape) < 0.2)


class MembraneOutput(nn.Module):
    """snnTorch's 784-1000-10 on a still image for 25 steps. Its scores are the membranes of neurons that fire."""

    def __init__(self) -> None:
        import snntorch as snn

        super().__init__()
        self.fc1, self.lif1 = nn.Linear(784, 1000), snn.Leaky(beta=0.95)
        self.fc2, self.lif2 = nn.Linear(1000, 10), snn.Leaky(beta=0.95)

    def step(self, x: Tensor, mem1: Tensor, mem2: Tensor) -> Any:
        spk1, mem1 = self.lif1(self.fc1(x), mem1)
        _, mem2 = self.lif2(self.fc2(spk1), mem2)
        return mem1, mem2

    def forward(self, x: Tensor) -> Tensor:
        mem1, mem2, record = self.lif1.reset_mem(), self.lif2.reset_mem(), []
        for _ in range(25):
            mem1, mem2 = self.step(x, mem1, mem2)
            record.append(mem2)
        return torch.stack(record).mean(0)


class HiddenStates(nn.Module):
    """snnTorch's 12C5-MP2-32C5-MP2-10 for N-MNIST: a Sequential with hidden states, which pools currents."""

    def __init__(self) -> None:
        import snntorch as snn

        super().__init__()
        self.net = nn.Sequential()
        for before, after in ((2, 12), (12, 32)):
            self.net.extend([nn.Conv2d(before, after, 5), nn.MaxPool2d(2), snn.Leaky(beta=0.5, init_hidden=True)])
        self.net.extend([nn.Flatten(), nn.Linear(32 * 5 * 5, 10), snn.Leaky(beta=0.5, init_hidden=True, output=True)])

    def reset(self) -> None:
        for neurons in (self.net[2], self.net[5], self.net[8]):
            neurons.reset_mem()  # type: ignore[operator]

    def step(self, frame: Tensor) -> Any:
        return self.net(frame)[0]

    def forward(self, x: Tensor) -> Tensor:
        return torch.stack([self.step(frame) for frame in x.unbind(1)]).sum(0)


class SkipConnection(nn.Module):
    """snnTorch with three surrogates, a learned threshold, and spikes that also skip a layer."""

    def __init__(self) -> None:
        import snntorch as snn
        from snntorch import surrogate

        super().__init__()
        self.fc1, self.fc2, self.fc3 = nn.Linear(40, 128), nn.Linear(128, 128), nn.Linear(128, 12)
        self.lif1 = snn.Leaky(beta=0.9, spike_grad=surrogate.atan(), learn_threshold=True)
        self.lif2 = snn.Leaky(beta=0.8, spike_grad=surrogate.sigmoid(slope=5), reset_mechanism="zero")
        self.lif3 = snn.Leaky(beta=0.9, spike_grad=surrogate.fast_sigmoid())

    def step(self, frame: Tensor, mem1: Tensor, mem2: Tensor, mem3: Tensor) -> Any:
        spk1, mem1 = self.lif1(self.fc1(frame), mem1)
        spk2, mem2 = self.lif2(self.fc2(spk1), mem2)
        spk3, mem3 = self.lif3(self.fc3(spk1 + spk2), mem3)
        return spk3, mem1, mem2, mem3

    def forward(self, x: Tensor) -> Tensor:
        mems, record = [lif.reset_mem() for lif in (self.lif1, self.lif2, self.lif3)], []
        for frame in x.unbind(1):
            spikes, *mems = self.step(frame, *mems)
            record.append(spikes)
        return torch.stack(record).sum(0)


def _build_unit(before: int, after: int) -> nn.Sequential:
    from spikingjelly.activation_based import layer, neuron, surrogate

    neurons = neuron.ParametricLIFNode(surrogate_function=surrogate.ATan(), detach_reset=True)
    return nn.Sequential(layer.Conv2d(before, after, 3, padding=1, bias=False), layer.BatchNorm2d(after), neurons)


class _SewBlock(nn.Module):
    def __init__(self, channels: int) -> None:
        super().__init__()
        self.body = nn.Sequential(_build_unit(channels, channels), _build_unit(channels, channels))

    def forward(self, x: Tensor) -> Any:
        return self.body(x) + x


class SewResNet(nn.Module):
    """SpikingJelly's SEW ResNet for gestures (Fang et al. 2021), with two blocks that add their input's spikes."""

    def __init__(self) -> None:
        from spikingjelly.activation_based import functional, layer

        super().__init__()
        self.net = nn.Sequential(_build_unit(2, 32), layer.MaxPool2d(2, 2))
        for _ in range(2):
            self.net.extend([_SewBlock(32), layer.MaxPool2d(2, 2)])
        self.net.extend([layer.Flatten(), layer.Linear(32 * 4 * 4, 11)])
        functional.set_step_mode(self, "m")

    def forward(self, x: Tensor) -> Any:
        return self.net(x.transpose(0, 1)).mean(0)


class NorseRecurrent(nn.Module):
    """Norse's recurrent cell and leaky integrators. Its scores are the highest membranes."""

    def __init__(self) -> None:
        import norse.torch as norse

        super().__init__()
        self.l1 = norse.LIFRecurrentCell(700, 128, p=norse.LIFParameters(v_th=torch.tensor(0.5)))
        self.fc_out, self.out = nn.Linear(128, 20, bias=False), norse.LICell()

    def step(self, frame: Tensor, s1: Any, so: Any) -> Any:
        z, s1 = self.l1(frame, s1)
        voltage, so = self.out(self.fc_out(z), so)
        return voltage, s1, so

    def forward(self, x: Tensor) -> Tensor:
        s1, so, voltages = None, None, []
        for frame in x.unbind(1):
            voltage, s1, so = self.step(frame, s1, so)
            voltages.append(voltage)
        return torch.stack(voltages).max(0).values


class SinabsConv(nn.Module):
    """Sinabs's convolutions for N-MNIST, with its default neurons, which may fire several times in a step."""

    def __init__(self) -> None:
        from sinabs import layers

        super().__init__()
        self.net = nn.Sequential(layers.FlattenTime())
        for before, after in ((2, 8), (8, 16)):
            neurons = layers.IAFSqueeze(batch_size=-1, num_timesteps=10, min_v_mem=-1.0)
            self.net.extend([nn.Conv2d(before, after, 3, padding=1, bias=False), neurons, nn.AvgPool2d(2)])
        self.net.extend([nn.Flatten(), nn.Linear(16 * 8 * 8, 10, bias=False), nn.Unflatten(0, (-1, 10))])

    def reset(self) -> None:
        for neurons in (self.net[2], self.net[5]):
            neurons.reset_states()  # type: ignore[operator]

    def forward(self, x: Tensor) -> Any:
        return self.net(x).sum(1)


OF_TUTORIALS = [
    UserNetwork("membrane_output", MembraneOutput, (784,), 10, draw_digits, "snntorch", has_time=False),
    UserNetwork("hidden_states", HiddenStates, (20, 2, 34, 34), 10, draw_frames, "snntorch"),
    UserNetwork("skip_connection", SkipConnection, (100, 40), 12, draw_signal, "snntorch"),
    UserNetwork("sew_resnet", SewResNet, (8, 2, 32, 32), 11, draw_frames, "spikingjelly"),
    UserNetwork("norse", NorseRecurrent, (100, 700), 20, draw_events, "norse"),
    UserNetwork("sinabs", SinabsConv, (10, 2, 34, 34), 10, draw_frames, "sinabs", has_time=False, converts=False),
]

"""Spiking networks as their authors write them: one of each kind, and the libraries' own model zoos.

Each `Kind` knows its number of neuron updates for one example, from its shapes or from hooks on the library's neurons.
"""

import importlib
import sys
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

import torch
import torch.nn.functional as F
from torch import nn
from torch.utils.flop_counter import FlopCounterMode

import neurofed
from neuro_engine.chip import Chip
from neuro_engine.core_group import CoreGroup
from neuro_engine.interop.adapter import adapt_module
from neuro_engine.interop.module_call import ModuleCall, arrange_batch
from neuro_engine.trace import Engine, TensorClass, TensorCount

STEPS, CLASSES = 6, 5
_DOWNLOADER = "torchvision.models.utils"


@dataclass(frozen=True)
class Kind:
    """`shape` is that of an example. `neurons` is None if all neurons are layers of SpikingJelly or Norse."""

    name: str
    build: Callable[[], nn.Module]
    shape: tuple[int, ...]
    layout: str
    neurons: int | None
    library: str = "torch"

    def draw(self, examples=4):
        """Inputs (B, ...) that differ in each time step, and targets."""
        return 3.0 * (torch.rand(examples, *self.shape) < 0.4), torch.arange(examples) % CLASSES

    def prepare_loop(self, module):
        """A function from inputs (B, ...) to scores. It resets the neurons, and calls the module as its users do."""
        call = ModuleCall(module, self.layout)

        def run(inputs):
            output = call(arrange_batch(inputs, self.layout))
            if output.dim() == 2:
                return output
            if self.layout != "batch-first" or len(output) != len(inputs):
                return output.sum(0)
            return output.sum(1 if output.shape[2] == CLASSES else 2)

        return run

    def meter_steps(self, steps=1, examples=4):
        """The module after some steps of Adam under a meter, the function that runs it, its inputs, and the meter."""
        torch.manual_seed(0)
        module = self.build()
        run, (inputs, targets) = self.prepare_loop(module), self.draw(examples)
        optimizer = torch.optim.Adam(module.parameters())
        with neurofed.meter(module) as meter:
            for _ in range(steps):
                train_step(run, inputs, targets, optimizer)
        return module, run, inputs, meter

    def measure_completeness(self):
        """What a meter counts in a step: its share of the FLOP counter's operations, and of the neurons' updates."""
        module, run, inputs, meter = self.meter_steps()
        updates = self.neurons * len(inputs) if self.neurons else count_library_updates(module, run, inputs)
        spikes = [count.writes.get(TensorClass.SPIKES, TensorCount()).elements for _, _, count in meter.trace]
        return count_forward_operations(meter.trace) / count_flop_operations(run, inputs), sum(spikes) / updates, meter


def train_step(run, inputs, targets, optimizer):
    optimizer.zero_grad()
    F.cross_entropy(run(inputs), targets).backward()
    optimizer.step()


def count_forward_operations(trace):
    """The dense operations of FP as torch does them: it computes an input that stays the same in each time step."""
    shapes = trace.geometry.items()
    return sum(trace.count(name, Engine.FP).dense_ops * (shape.steps if shape.static else 1) for name, shape in shapes)


def compare_with_converted(kind, chip="core20_28nm", examples=16):
    """The energy of a step by the meter over that of the converted network, for `support.interoperability`."""
    torch.manual_seed(0)
    module, inputs = kind.build(), 3 * torch.rand(examples, *([] if kind.takes == "picture" else [8]), *kind.shape)
    energies = []
    for reason in ("it is metered", ""):
        adapted = adapt_module(module, inputs, output=kind.output, check_training=False, keep_forward=reason)
        network = adapted.build_network()
        group, optimizer = CoreGroup(network, Chip.load(chip)), torch.optim.Adam(network.parameters())
        torch.manual_seed(1)
        step = group.train_step(adapted.arrange(inputs), torch.arange(examples) % 2, _compute_squared_error, optimizer)
        energies.append(group.compute_cost(step.last_trace).energy_j)
    return energies[0] / energies[1]


def _compute_squared_error(outputs, targets):
    return (outputs.reshape(len(targets), -1) - targets[:, None]).square().mean()


def count_flop_operations(run, inputs):
    """Multiply-adds of a forward pass, by torch's own counter."""
    with FlopCounterMode(display=False) as counter:
        run(inputs)
    return counter.get_total_flops() // 2


def count_library_updates(module, run, inputs):
    """Neuron updates of a forward pass, by hooks on SpikingJelly's and Norse's neurons."""
    sizes = []

    def add(_layer, _inputs, output):
        sizes.append((output[0] if isinstance(output, tuple | list) else output).numel())

    layers = [part for part in module.modules() if type(part).__name__.endswith(("Node", "LIFCell"))]
    hooks = [layer.register_forward_hook(add) for layer in layers]
    run(inputs)
    for hook in hooks:
        hook.remove()
    return sum(sizes)


# Hand-written neurons


class Spike(torch.autograd.Function):
    @staticmethod
    def forward(ctx, x):
        ctx.save_for_backward(x)
        spikes = torch.zeros_like(x)
        spikes[x > 0] = 1.0
        return spikes

    @staticmethod
    def backward(ctx, gradient):
        return gradient * (1 - ctx.saved_tensors[0].abs()).clamp(min=0)


def fire(x):
    """Straight through a sigmoid."""
    soft = torch.sigmoid(4 * x)
    return (x > 0).float() + (soft - soft.detach())


class Sequence(nn.Module):
    """LIF neurons for (T, B, ...)."""

    def forward(self, currents):
        membrane, spikes = 0.0, []
        for current in currents:
            membrane = 0.5 * membrane + current
            spikes.append(Spike.apply(membrane - 0.5))
            membrane = membrane * (1 - spikes[-1].detach())
        return torch.stack(spikes)


class Cell(nn.Module):
    """LIF neurons for one step. As in snnTorch, a second threshold decides the reset."""

    def __init__(self):
        super().__init__()
        self.leak = nn.Parameter(torch.tensor(0.8))
        self.reset()

    def reset(self):
        self.membrane = torch.zeros(())

    def forward(self, current):
        reset = fire(self.membrane - 0.5).detach()
        self.membrane = self.leak * self.membrane + current - 0.5 * reset
        return fire(self.membrane - 0.5)


class NormThroughTime(nn.Module):
    """BNTT: a batch norm for each step, a Poisson code, and all layers in one loop."""

    def __init__(self):
        super().__init__()
        self.convs = nn.ModuleList([nn.Conv2d(2, 4, 3, padding=1, bias=False), nn.Conv2d(4, 4, 3, padding=1)])
        self.norms = nn.ModuleList(nn.ModuleList(nn.BatchNorm2d(4) for _ in range(STEPS)) for _ in self.convs)
        self.scores = nn.Linear(4 * 4 * 4, CLASSES)

    def forward(self, images):
        membranes, total = [0.0, 0.0], 0.0
        for step in range(STEPS):
            x = torch.le(torch.rand_like(images) * 6, images).float()
            for n, conv in enumerate(self.convs):
                membranes[n] = 0.9 * membranes[n] + self.norms[n][step](conv(x))
                x = Spike.apply(membranes[n] - 1)
                membranes[n] = membranes[n] - (membranes[n] > 1).float()
            total = total + self.scores(F.avg_pool2d(x, 2).flatten(1))
        return total / STEPS


class ThresholdNorm(nn.Module):
    """tdBN for (T, B, C, H, W)."""

    def __init__(self, channels):
        super().__init__()
        self.gain = nn.Parameter(torch.ones(channels, 1, 1))

    def forward(self, x):
        axes = [0, 1, 3, 4]
        return self.gain * (x - x.mean(axes, keepdim=True)) / (x.var(axes, keepdim=True) + 1e-5).sqrt()


class StepwiseConv(nn.Conv2d):
    """As in MS-ResNet, it loops over the time itself."""

    def forward(self, x):
        output = torch.zeros(*x.shape[:2], self.out_channels, *x.shape[3:], dtype=x.dtype)
        for step in range(len(x)):
            output[step] = F.conv2d(x[step], self.weight, self.bias, self.stride, self.padding)
        return output


class MembraneShortcut(nn.Module):
    def __init__(self):
        super().__init__()
        self.stem, self.first, self.second = (StepwiseConv(channels, 4, 3, padding=1) for channels in (2, 4, 4))
        self.norm, self.neurons, self.scores = ThresholdNorm(4), Sequence(), nn.Linear(4, CLASSES)

    def forward(self, x):
        x = self.norm(self.stem(x))
        x = x + self.second(self.neurons(self.first(self.neurons(x))))
        return self.scores(self.neurons(x).mean((0, 3, 4)))


class Adaptive(nn.Module):
    """Recurrent neurons whose threshold rises with each spike, with bare matrices."""

    def __init__(self):
        super().__init__()
        shapes = {"w_in": (12, 16), "w_rec": (16, 16), "w_out": (CLASSES, 16)}
        for name, shape in shapes.items():
            setattr(self, name, nn.Parameter(0.3 * torch.randn(shape)))

    def forward(self, x):
        currents = torch.einsum("bti,io->bto", x, self.w_in)
        spikes = membrane = adaptation = x.new_zeros(len(x), 16)
        total = 0.0
        for step in range(x.shape[1]):
            adaptation = 0.9 * adaptation + spikes
            membrane = 0.8 * membrane + currents[:, step] + torch.mm(spikes, self.w_rec) - spikes
            spikes = Spike.apply(membrane - (1 + 0.2 * adaptation))
            total = total + (self.w_out @ spikes.T).T
        return total


class Integer(nn.Module):
    """I-LIF: up to four spikes in one step."""

    def forward(self, x):
        clamped = x.clamp(0, 4)
        return clamped + (clamped.round() - clamped).detach()


class BinaryLinear(nn.Linear):
    def forward(self, x):
        return F.linear(x, self.weight + (0.3 * self.weight.sign() - self.weight).detach())


class LearnedDelays(nn.Module):
    """Its kernel is built from weights and positions, as in DCLS. It takes (T, B, C)."""

    def __init__(self, inputs, outputs):
        super().__init__()
        self.weight = nn.Parameter(0.4 * torch.randn(outputs, inputs, 1))
        self.position = nn.Parameter(3 * torch.rand(outputs, inputs, 1))

    def forward(self, x):
        kernel = self.weight * torch.exp(-((torch.arange(4.0) - self.position) ** 2))
        return F.conv1d(F.pad(x.permute(1, 2, 0), (3, 0)), kernel).permute(2, 0, 1)


class BorrowedWeight(nn.Module):
    def __init__(self, inputs, outputs):
        super().__init__()
        self.layer = nn.Linear(inputs, outputs)

    def forward(self, x):
        return x @ self.layer.weight.T


class Attention(nn.Module):
    """Spikformer's, for (T, B, tokens, 8)."""

    def __init__(self):
        super().__init__()
        self.qkv, self.scores = nn.Linear(8, 24), nn.Linear(8, CLASSES)
        self.before, self.after = Sequence(), Sequence()

    def forward(self, x):
        q, k, v = self.before(self.qkv(x)).unflatten(-1, (3, 2, 4)).permute(3, 0, 1, 4, 2, 5)
        attended = (q @ k.transpose(-2, -1)) @ v * 0.25
        return self.scores(self.after(attended.transpose(2, 3).flatten(3)).mean(2))


class TimeLast(nn.Module):
    """As in SLAYER: tensors (B, C, H, W, T), and convolutions in three dimensions."""

    def __init__(self):
        super().__init__()
        self.conv, self.dense = nn.Conv3d(2, 4, (3, 3, 1), (2, 2, 1), (1, 1, 0)), nn.Conv3d(4, CLASSES, (4, 4, 1))
        self.neurons = Sequence()

    def forward(self, x):
        for synapse in (self.conv, self.dense):
            x = self.neurons(synapse(x).movedim(-1, 0)).movedim(0, -1)
        return x.flatten(1, 3)


def _build_stepwise():
    return nn.Sequential(nn.Conv2d(2, 4, 3), Cell(), nn.MaxPool2d(2), nn.Flatten(), nn.Linear(36, CLASSES), Cell())


# The libraries


def _build_leaky(between=nn.Identity, **options):
    import snntorch as snn

    first, second = (snn.Leaky(0.9, 0.5, init_hidden=True, **options) for _ in range(2))
    return nn.Sequential(nn.Linear(12, 16), first, between(), nn.Linear(16, CLASSES), second)


class SnnTorchLoop(nn.Module):
    """The tutorials' network. It repeats an image, or takes (B, T, C) and returns the same order."""

    def __init__(self, recurrent=False):
        import snntorch as snn

        super().__init__()
        self.hidden, self.scores, self.last = nn.Linear(12, 16), nn.Linear(16, CLASSES), snn.Leaky(0.9)
        self.first = snn.RLeaky(0.9, linear_features=16) if recurrent else snn.Leaky(0.9)

    def forward(self, x):
        first, last, outputs = self.first.reset_mem(), self.last.reset_mem(), []
        for step in range(STEPS):
            current = self.hidden(x[:, step] if x.dim() == 3 else x)
            if isinstance(first, tuple):
                spikes, _ = first = self.first(current, *first)
            else:
                spikes, first = self.first(current, first)
            spikes, last = self.last(self.scores(spikes), last)
            outputs.append(spikes)
        return torch.stack(outputs, 1)


class First(nn.Module):
    """The spikes of a layer that also returns its state."""

    def __init__(self, layer):
        super().__init__()
        self.layer = layer

    def forward(self, x):
        return self.layer(x)[0]


def _build_snntorch(name):
    import snntorch as snn

    layers = {
        "StateLeaky": lambda: [nn.Linear(12, 16), First(snn.StateLeaky(0.9, channels=16))],
        "LeakyParallel": lambda: [snn.LeakyParallel(12, 16, beta=0.9)],
        "SLSTM": lambda: [snn.SLSTM(12, 16, threshold=0.1, init_hidden=True)],
    }
    return nn.Sequential(*layers[name](), nn.Linear(16, CLASSES))


def _build_spikingjelly(name):
    from spikingjelly.activation_based import functional, layer, neuron, rnn

    class Subclass(neuron.LIFNode):
        def neuronal_charge(self, x):
            self.v = 0.7 * self.v + x

    if name == "LSTM":
        return nn.Sequential(First(rnn.SpikingLSTM(12, 16, 1)), nn.Linear(16, CLASSES))
    if name == "PSN":
        return nn.Sequential(nn.Linear(12, 16), neuron.PSN(STEPS), nn.Linear(16, CLASSES))
    kind = {"subclass": Subclass, "integer": neuron.ILIFNode, "learned leak": neuron.ParametricLIFNode}.get(name)
    network = nn.Sequential(
        *(layer.Conv2d(2, 4, 3, padding=1, bias=False), layer.BatchNorm2d(4), (kind or neuron.LIFNode)()),
        *(layer.MaxPool2d(2), layer.Flatten(), layer.Linear(64, CLASSES), neuron.LIFNode()),
    )
    functional.set_step_mode(network, "s" if name == "single step" else "m")
    return network


def _build_norse(name):
    import norse.torch as norse

    if name == "cells":
        cells = nn.Linear(12, 16), norse.LIFCell(), norse.LIFRecurrentCell(16, 8), norse.LILinearCell(8, CLASSES)
        return norse.SequentialState(*cells)
    return norse.SequentialState(norse.LIFRecurrent(12, 16), nn.Linear(16, CLASSES), norse.LI())


def _build_sinabs(name):
    from sinabs import layers

    if name == "LIF":
        recurrent = layers.LIFRecurrent(2.0, nn.Linear(16, 16), norm_input=False)
        return nn.Sequential(nn.Linear(12, 16), recurrent, nn.Linear(16, CLASSES), layers.IAF())
    return nn.Sequential(
        *(layers.FlattenTime(), nn.Conv2d(2, 4, 3, padding=1), layers.IAFSqueeze(num_timesteps=STEPS)),
        *(layers.SumPool2d(2), nn.Flatten(), nn.Linear(64, CLASSES), layers.IAFSqueeze(num_timesteps=STEPS)),
        nn.Unflatten(0, (-1, STEPS)),
    )


VECTORS, MAPS = (STEPS, 12), (STEPS, 2, 8, 8)
_MLP, _CONV = STEPS * (16 + CLASSES), STEPS * (256 + CLASSES)
HAND_WRITTEN = [
    Kind("BNTT", NormThroughTime, MAPS[1:], "batch-first", STEPS * 512),
    Kind("tdBN with membrane shortcuts", MembraneShortcut, MAPS, "time-first", STEPS * 768),
    Kind("adaptive and recurrent", Adaptive, VECTORS, "batch-first", STEPS * 16),
    Kind("a step in each call", _build_stepwise, MAPS, "step", STEPS * (144 + CLASSES)),
    Kind(
        "integer", lambda: nn.Sequential(nn.Linear(12, 16), Integer(), nn.Linear(16, CLASSES)), (12,), "batch-first", 16
    ),
    Kind(
        "binary weights",
        lambda: nn.Sequential(BinaryLinear(12, 16), Sequence(), BorrowedWeight(16, CLASSES), Sequence()),
        *(VECTORS, "time-first", _MLP),
    ),
    Kind(
        "learned delays",
        lambda: nn.Sequential(LearnedDelays(12, 16), Sequence(), LearnedDelays(16, CLASSES)),
        *(VECTORS, "time-first", STEPS * 16),
    ),
    Kind("attention", Attention, (STEPS, 3, 8), "time-first", STEPS * 3 * 32),
    Kind("time last", TimeLast, (2, 8, 8, STEPS), "batch-first", STEPS * (64 + CLASSES)),
]


def _list_kinds(library, build, kinds):
    return [Kind(f"{library} {name}", lambda name=name: build(name), *rest, library) for name, *rest in kinds]


OF_LIBRARIES = [
    Kind("snntorch Leaky", _build_leaky, VECTORS, "step", _MLP, "snntorch"),
    Kind("snntorch learn_beta", lambda: _build_leaky(learn_beta=True), VECTORS, "step", _MLP, "snntorch"),
    Kind("snntorch dropout", lambda: _build_leaky(nn.Dropout), VECTORS, "step", _MLP, "snntorch"),
    Kind("snntorch (B, T, C)", SnnTorchLoop, VECTORS, "batch-first", _MLP, "snntorch"),
    Kind("snntorch RLeaky", lambda: SnnTorchLoop(recurrent=True), VECTORS, "batch-first", _MLP, "snntorch"),
    *_list_kinds(
        "snntorch",
        _build_snntorch,
        [
            (name, VECTORS, "step" if name == "SLSTM" else "time-first", STEPS * 16)
            for name in ("StateLeaky", "LeakyParallel", "SLSTM")
        ],
    ),
    *_list_kinds(
        "spikingjelly",
        _build_spikingjelly,
        [
            *((name, MAPS, "time-first", _CONV) for name in ("multi-step", "learned leak", "subclass", "integer")),
            ("single step", MAPS, "step", _CONV),
            ("LSTM", VECTORS, "time-first", STEPS * 4 * 16),
            ("PSN", VECTORS, "time-first", STEPS * 16),
        ],
    ),
    *_list_kinds(
        "norse", _build_norse, [("cells", VECTORS, "step", STEPS * 24), ("layers", VECTORS, "time-first", STEPS * 16)]
    ),
    *_list_kinds("sinabs", _build_sinabs, [("LIF", VECTORS, "batch-first", _MLP), ("IAF", MAPS, "batch-first", _CONV)]),
]


def _build_from_zoo(path, steps="m", **options):
    from spikingjelly.activation_based import functional, neuron

    module, _, name = path.rpartition(".")
    # The ResNets take only a downloader from torchvision, which does not import beside every torch
    sys.modules[_DOWNLOADER] = torch.hub
    try:
        build = getattr(importlib.import_module(f"spikingjelly.activation_based.model.{module}"), name)
    finally:
        del sys.modules[_DOWNLOADER]
    if module in ("parametric_lif_net", "sew_resnet", "spiking_resnet", "spiking_vgg"):
        network = build(spiking_neuron=neuron.ParametricLIFNode, **options)
        functional.set_step_mode(network, steps)
        return network
    return build(**options)


def _build_from_norse(name):
    from norse.torch.models import conv

    return getattr(conv, name)()


def _list_zoo():
    few, frames, image = {"num_classes": CLASSES}, (2, 3, 32, 32), (3, 32, 32)
    narrow = {**few, "T": 2, "embed_dims": 48}
    models = {
        "parametric_lif_net.DVSGestureNet": ((2, 2, 128, 128), "time-first", {"channels": 4}),
        "parametric_lif_net.NMNISTNet": ((2, 2, 34, 34), "step", {"channels": 4, "steps": "s"}),
        "sew_resnet.sew_resnet18": (frames, "time-first", {**few, "cnf": "ADD"}),
        "spiking_resnet.spiking_resnet18": (frames, "step", {**few, "steps": "s"}),
        "ms_resnet.MSResNet": (image, "batch-first", {**few, "T": 2, "base_channels": 8}),
        "masnn.AttMSResNet": (image, "batch-first", {**few, "T": 2, "base_channels": 8}),
        "spikformer.spikformer_cifar10": (image, "batch-first", {**few, "T": 2}),
        "qkformer.QKFormer": (image, "batch-first", {**narrow, "depths": (1, 1, 1)}),
        "maxformer.MaxFormer": (image, "batch-first", {"num_classes": CLASSES, "T": 2, "depths": (1, 1, 1)}),
        "spike_driven_transformer.SpikeDrivenTransformer": (image, "batch-first", {**narrow, "depths": 1}),
    }
    for path, (shape, layout, options) in models.items():
        build = partial(_build_from_zoo, path, **options)
        yield Kind(f"spikingjelly {path.rpartition('.')[2]}", build, shape, layout, None, "spikingjelly")
    for name in ("ConvNet", "ConvNet4"):
        yield Kind(f"norse {name}", partial(_build_from_norse, name), (2, 1, 28, 28), "time-first", None, "norse")


ZOO = list(_list_zoo())

"""A grammar of what users write: neurons, loops over time, memories, readouts and losses. A seed draws one program."""

import random
from dataclasses import dataclass

import numpy as np
import torch
import torch.nn.functional as F
from torch import nn

from support.own_networks import Spike

FEATURES, HIDDEN, CLASSES, STEPS = 10, 16, 3, 6
PROGRESS = {"calls": 0}


class ByHand(nn.Module):
    def reset(self):
        self.membrane = self.spikes = 0.0

    def forward(self, current):
        self.membrane = 0.8 * self.membrane * (1 - self.spikes) + current
        self.spikes = Spike.apply(self.membrane - 0.5)
        return self.spikes


def build_leaky():
    import snntorch

    return snntorch.Leaky(0.9, 0.5, init_hidden=True)


def build_node():
    from spikingjelly.activation_based import neuron

    return neuron.LIFNode(v_threshold=0.3)


NEURONS = {"by hand": (ByHand, "membrane"), "snntorch": (build_leaky, "mem"), "spikingjelly": (build_node, "v")}


def count_in_attribute(net):
    net.calls += 1
    return net.calls > 1


def count_in_buffer(net):
    net.seen += 1
    return bool(net.seen > 1)


def count_in_global(_net):
    PROGRESS["calls"] += 1
    return PROGRESS["calls"] % 50 == 2


def count_in_list(net):
    net.history.append(None)
    return len(net.history) > 1


MEMORIES = {
    "random": lambda net: random.random() < 0.4,
    "numpy": lambda net: np.random.rand() < 0.4,
    "torch": lambda net: torch.randperm(3)[0].item() == 1,
    "own generator": lambda net: net.generator.random() < 0.4,
    "attribute": count_in_attribute,
    "buffer": count_in_buffer,
    "global": count_in_global,
    "list": count_in_list,
}
"""Each decides whether a call in training mirrors its input."""

OUTPUTS = {
    "(T, B, C)": lambda net, record: torch.stack(record),
    "(B, T, C)": lambda net, record: torch.stack(record, 1),
    "(B, C, T)": lambda net, record: torch.stack(record, 2),
    "sum": lambda net, record: sum(record),
    "mean": lambda net, record: sum(record) / len(record),
    "sum over a constant": lambda net, record: sum(record) / net.steps,
    "last": lambda net, record: record[-1],
}
TIME_AXES = {"(T, B, C)": 0, "(B, T, C)": 1, "(B, C, T)": 2}


def add_steps(loss):
    return lambda out, y: sum(loss(step, y) for step in out) / len(out)


def compute_focal_loss(scores, y):
    losses = F.cross_entropy(scores, y, reduction="none")
    return ((1 - torch.exp(-losses)) ** 2 * losses).mean()


def read_mean(out):
    return out.mean(0)


def read_last(out):
    return out[-1]


def read_max(out):
    return out.max(0).values


LOSSES = {
    "mean": (lambda out, y: F.cross_entropy(out.mean(0), y), read_mean),
    "each step": (add_steps(F.cross_entropy), read_mean),
    "focal in each step": (add_steps(compute_focal_loss), read_mean),
    "squared error of the mean": (lambda out, y: F.mse_loss(out.mean(0), F.one_hot(y, CLASSES).float()), read_mean),
    "last": (lambda out, y: F.cross_entropy(out[-1], y), read_last),
    "last and a penalty": (lambda out, y: F.cross_entropy(out[-1], y) + 0.1 * out.square().mean(), read_last),
    "max": (lambda out, y: F.cross_entropy(read_max(out), y), read_max),
    "max and a penalty": (lambda out, y: F.cross_entropy(read_max(out), y) + 0.1 * out.abs().mean(), read_max),
    "second half": (lambda out, y: F.cross_entropy(out[len(out) // 2 :].mean(0), y), None),
    "soft maximum": (lambda out, y: F.cross_entropy(out.logsumexp(0), y), None),
}
"""Each takes (T, B, C), and has its readout. One without a readout must be refused."""


@dataclass(frozen=True)
class Habits:
    """One user's program. `dropout=1e-9` drops nothing, so its masks are the same everywhere."""

    neurons: str = "by hand"
    is_time_first: bool = False
    has_fixed_steps: bool = False
    detach_period: int = 0
    memory: str = ""
    dropout: float = 0.0
    output: str = "(T, B, C)"
    loss: str = "mean"
    has_own_step: bool = False
    train_lengths: tuple[int, ...] = (STEPS,)
    test_lengths: tuple[int, ...] = (STEPS,)

    @classmethod
    def draw(cls, seed):
        rng = random.Random(seed)
        return cls(
            neurons=rng.choice(list(NEURONS)),
            is_time_first=rng.random() < 0.5,
            has_fixed_steps=rng.random() < 0.2,
            detach_period=rng.choice([0, 0, 0, 4, 8]),
            memory=rng.choice(list(MEMORIES)) if rng.random() < 0.3 else "",
            dropout=rng.choice([0.0, 0.0, 0.0, 1e-9, 0.5]),
            output=rng.choice([*OUTPUTS, *TIME_AXES]),
            loss=rng.choice(list(LOSSES)),
            has_own_step=rng.random() < 0.15,
            train_lengths=rng.choice([(STEPS,), (14,), (STEPS, 9, 14), (2, STEPS, 14)]),
            test_lengths=rng.choice([(STEPS,), (STEPS,), (4, STEPS)]),
        )

    def compute_loss(self, output, targets):
        if self.output not in TIME_AXES:
            return F.cross_entropy(output, targets)
        return LOSSES[self.loss][0](output.movedim(TIME_AXES[self.output], 0), targets)

    @property
    def has_readout(self):
        return self.output not in TIME_AXES or LOSSES[self.loss][1] is not None

    def call(self, net, inputs):
        """The output for a batch (B, T, ...), from neurons at rest."""
        (getattr(net.neurons, "reset_mem", None) or net.neurons.reset)()
        return net(inputs.transpose(0, 1) if self.is_time_first else inputs)

    def compute_scores(self, net, inputs):
        output = self.call(net, inputs)
        return LOSSES[self.loss][1](output.movedim(TIME_AXES[self.output], 0)) if self.output in TIME_AXES else output


class Net(nn.Module):
    def __init__(self, habits):
        super().__init__()
        self.habits, self.steps = habits, STEPS
        self.first, self.neurons = nn.Linear(FEATURES, HIDDEN), NEURONS[habits.neurons][0]()
        self.dropout = nn.Dropout(habits.dropout) if habits.dropout else nn.Identity()
        self.last = nn.Linear(HIDDEN, CLASSES)
        self.calls, self.history, self.generator = 0, [], np.random.default_rng(1)
        if habits.memory == "buffer":
            self.seen = nn.Buffer(torch.zeros(()))

    def forward(self, x):
        habits, record = self.habits, []
        if self.training and habits.memory and MEMORIES[habits.memory](self):
            x = x.flip(-1)
        frames = x.unbind(0 if habits.is_time_first else 1)
        for step, frame in enumerate(frames[: self.steps] if habits.has_fixed_steps else frames, 1):
            record.append(self.last(self.dropout(self.neurons(self.first(frame)))))
            if habits.detach_period and step % habits.detach_period == 0:
                state = NEURONS[habits.neurons][1]
                setattr(self.neurons, state, getattr(self.neurons, state).detach())
        return OUTPUTS[habits.output](self, record)

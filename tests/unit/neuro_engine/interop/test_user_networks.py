"""Users' networks run on the kernels, train as in torch, and cost what the meter counts."""

import copy
import functools
import sys
import warnings
from unittest.mock import patch

import pytest
import torch
import torch.nn.functional as F
from support import user_networks
from support.common import need
from support.places import PEERS
from support.user_networks.network import UserNetwork, draw_signal, reset_neurons
from support.user_networks.spikes import Gaussian
from torch import nn

from neuro_engine.chip import Chip
from neuro_engine.core_group import CoreGroup
from neuro_engine.interop.adapted_module import OwnForwardNetwork
from neuro_engine.interop.adapter import adapt_module
from neuro_engine.interop.module_copy import copy_module
from neuro_engine.interop.module_layout import are_mostly_equal

pytestmark = pytest.mark.slow


class TimeConstants(nn.Module):
    """Recurrent neurons that each learn their time constant, and a layer that learns one for all."""

    def __init__(self):
        super().__init__()
        self.first, self.back, self.second = nn.Linear(40, 64), nn.Linear(64, 64), nn.Linear(64, 32)
        self.scores = nn.Linear(32, 5)
        self.taus, self.tau = nn.Parameter(torch.linspace(1, 6, 64)), nn.Parameter(torch.tensor(3.0))

    def forward(self, x):
        leaks, leak = torch.exp(-1 / self.taus), torch.exp(-1 / self.tau)
        v = s = torch.zeros(len(x), 64)
        u = z = total = 0
        for frame in x.unbind(1):
            v = leaks * v + (1 - leaks) * (self.first(frame) + self.back(s)) - 0.5 * s.detach()
            s = Gaussian.apply(v - 0.5)
            u = leak * u * (1 - z) + self.second(s)
            z = Gaussian.apply(u - 1)
            total = total + self.scores(z)
        return total / x.shape[1]


NETWORKS = user_networks.NETWORKS | {"taus": UserNetwork("taus", TimeConstants, (8, 40), 5, draw_signal)}
CONVERTED = [name for name, network in NETWORKS.items() if network.converts]
EXAMPLES, MAX_STEPS, MOMENTUM = 6, 8, 0.9
LARGEST_CHANGE = 0.02
"""Of a weight in the first step. It sets the learning rate, because the networks' gradients differ widely."""
GAIN = 4.0
"""With this factor on their weights, the last layers fire within the few time steps."""


@functools.cache
def convert(name):
    """The module, a batch, and the adapted module. Nobody may change them."""
    with patch.object(sys, "path", [*sys.path, str(PEERS)]), warnings.catch_warnings():
        warnings.simplefilter("ignore", DeprecationWarning)  # of the libraries
        need(NETWORKS[name].library, "interop")
    torch.manual_seed(0)
    module, (inputs, targets) = NETWORKS[name].build(), NETWORKS[name].draw(EXAMPLES, MAX_STEPS)
    for weight in (parameter for parameter in module.parameters() if parameter.dim() > 1):
        weight.detach().mul_(GAIN)
    adapted = adapt_module(module, inputs)
    assert not isinstance(adapted.network, OwnForwardNetwork), adapted.note
    return module, inputs, targets, adapted


def switch_off_dropout(module):
    """The masks have the same distribution, but are other ones."""
    for part in module.modules():
        if "Dropout" in type(part).__name__:
            part.p = 0.0
    return module


def start_training(adapted, network, lr=0.01):
    """A function that trains the network on a batch, as a worker does in fp32. It returns the step's energy."""
    group = CoreGroup(network, Chip.load("core20_28nm"), precision="fp32")
    optimizer = torch.optim.SGD([x for x in network.parameters() if x.requires_grad], lr, MOMENTUM)

    def train(inputs, targets):
        step = group.train_step(adapted.arrange(inputs), targets, F.cross_entropy, optimizer)
        return group.compute_cost(step.last_trace).energy_j

    return train


def compute_gradients(module, inputs, targets):
    reset_neurons(module)
    module.zero_grad()
    F.cross_entropy(module(inputs), targets).backward()


def compare_three_steps(name, seed):
    """The tensors whose change differs from that in torch by more than a thousandth, each with its relative error."""
    module, _, _, adapted = convert(name)
    torch.manual_seed(seed)
    inputs, targets = NETWORKS[name].draw(EXAMPLES, MAX_STEPS)
    probe, theirs = (switch_off_dropout(copy_module(module)) for _ in range(2))
    compute_gradients(probe, inputs, targets)
    lr = LARGEST_CHANGE / max(float(x.grad.abs().max()) for x in probe.parameters() if x.grad is not None)
    network = switch_off_dropout(adapted.build_network())
    train, optimizer = start_training(adapted, network, lr), torch.optim.SGD(theirs.parameters(), lr, MOMENTUM)
    for _ in range(3):
        train(inputs, targets)
        compute_gradients(theirs, inputs, targets)
        optimizer.step()

    before, expected, ours = module.state_dict(), theirs.state_dict(), adapted.restore_state(network.state_dict())
    errors = {}
    for key in (*dict(module.named_parameters()), *(key for key in before if "running_" in key)):
        change, rounding = (expected[key] - before[key]).norm(), 1e-6 * before[key].norm()
        assert change > 10 * rounding or before[key].dim() < 2, f"{key} hardly trains"
        if torch.equal(ours[key], before[key]) and change < 1e-3 * LARGEST_CHANGE:
            continue  # a bias before a batch norm has no gradient, except for torch's rounding
        if not (error := (ours[key] - expected[key]).norm()) <= 1e-3 * change + rounding:
            errors[key] = float(error / change)
    return errors


@pytest.mark.parametrize("name", CONVERTED)
def test_three_steps_change_the_weights_as_in_torch(name):
    """Rounding flips a spike in a few batches, which changes all later steps. A wrong conversion differs in each."""
    assert not (compare_three_steps(name, 0) and compare_three_steps(name, 1) and compare_three_steps(name, 2))


@pytest.mark.parametrize("name", CONVERTED)
def test_the_modelled_energy_is_that_of_the_meter(name):
    module, inputs, targets, converted = convert(name)
    energies_j = []
    for adapted in (converted, adapt_module(module, inputs, keep_forward="it is metered")):
        torch.manual_seed(1)
        energies_j.append(start_training(adapted, adapted.build_network())(inputs, targets))
    assert energies_j[0] == pytest.approx(energies_j[1], rel=0.05)


@pytest.mark.parametrize("examples", [1, EXAMPLES])
@pytest.mark.parametrize("name", CONVERTED)
@torch.no_grad()
def test_the_predictions_are_those_of_the_module(name, examples):
    """Rounding may flip a spike of an example, also in torch."""
    module, inputs, _, adapted = convert(name)
    network = adapted.build_network().eval()
    scores = torch.cat([network(adapted.arrange(batch)) for batch in inputs.split(examples)])
    assert are_mostly_equal(scores, copy.deepcopy(module).eval()(inputs))

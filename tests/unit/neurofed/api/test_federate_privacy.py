"""Flower's wrappers for privacy and Opacus train as they do elsewhere, and their noise does not follow the seed."""

import sys

import pytest
import torch
from flwr.serverapp import strategy as strategies
from support.common import need
from support.interoperability import flower_strategies as by_hand
from support.near_copies import nudge
from support.places import PEERS
from torch import nn

import neurofed
from neurofed.errors import ConfigError
from workloads.training.random_state import seed_secretly

pytestmark = pytest.mark.filterwarnings("ignore:Full backward hook is firing")
NORM = 0.2
DATA = torch.randn(16, 6, generator=torch.Generator().manual_seed(0)), torch.arange(16) % 3


def wrap(side, kind, noise):
    wrapper = getattr(strategies, f"DifferentialPrivacy{side}Side{kind}Clipping")
    inner = strategies.FedAvg(fraction_evaluate=0.0)
    if kind == "Fixed":
        return wrapper(inner, noise, NORM, 5)
    # A noisier count could shrink the norm, and so the noise, tenfold in one round
    return wrapper(inner, noise, 5, NORM, clipped_count_stddev=noise)


def read_weights(run):
    return by_hand.flatten(run.load_into(by_hand.build_module()))


@pytest.mark.slow
@pytest.mark.parametrize("side", ["Server", "Client"])
def test_flowers_wrappers_clip_each_update(side, tmp_path):
    def clip_and_average(weights, results):
        return weights + torch.stack([one.weights - weights for one in results]).renorm(2, 0, NORM).mean(0)

    run = by_hand.federate(wrap(side, "Fixed", 0.0), tmp_path, equal_weights=True)
    assert by_hand.measure_error(run, by_hand.train_by_hand(clip_and_average)) < by_hand.LIMIT
    assert "equal_weights" not in str(run.report["notes"])


@pytest.mark.slow
def test_adaptive_clipping_is_the_same_on_both_sides(tmp_path):
    server, client = wrap("Server", "Adaptive", 0.0), wrap("Client", "Adaptive", 0.0)
    expected = read_weights(by_hand.federate(server, tmp_path))
    run = by_hand.federate(client, tmp_path)
    assert by_hand.measure_error(run, expected) < by_hand.LIMIT
    assert client.clipping_norm == server.clipping_norm > NORM  # it has clipped all updates
    assert "norm_bit" not in str(run.report)
    assert "pass equal_weights=True" in str(run.report["notes"])


class Noisy:
    def aggregate(self, model, updates):
        return {name: x + torch.randn_like(x) for name, x in model.items()}


class Private(Noisy):
    noise_multiplier = 1.0


@pytest.mark.slow
@pytest.mark.parametrize("create", [lambda: wrap("Server", "Fixed", 9), lambda: wrap("Client", "Adaptive", 9), Private])
def test_a_strategys_privacy_noise_differs_between_runs_with_one_seed(create, tmp_path):
    first, second = (read_weights(by_hand.federate(create(), tmp_path, rounds=1)) for _ in range(2))
    assert (first - second).std() > 0.1


@pytest.mark.slow
def test_public_noise_is_named_once(tmp_path):
    assert str(by_hand.federate(Noisy(), tmp_path).report["notes"]).count("public seed") == 1


def test_a_secret_generator_does_not_follow_from_its_seed():
    seed_secretly(secret := torch.Generator())
    guessed = torch.Generator().manual_seed(secret.initial_seed())
    draws = torch.stack([torch.randn(20_000, generator=generator) for generator in (secret, guessed)])
    torch.testing.assert_close(draws.cov(), torch.eye(2), atol=0.08, rtol=0)


@pytest.fixture
def opacus(monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", [*sys.path, str(PEERS)])
    return need("opacus", "interop")


def build_net():
    torch.manual_seed(0)
    return nn.Sequential(nn.Linear(6, 20), nn.PReLU(), nn.Linear(20, 3))  # Opacus has no formula for PReLU


def create_optimizer(opacus, parameters, noise):
    options = {"noise_multiplier": noise, "max_grad_norm": 1.5, "expected_batch_size": 16}
    return opacus.optimizers.DPOptimizer(torch.optim.SGD(parameters, 0.5), **options)


def train_privately(opacus, noise, **options):
    net = opacus.GradSampleModule(build_net())
    options |= {"optimizer": lambda parameters: create_optimizer(opacus, parameters, noise), "progress": False}
    run = neurofed.federate(net, [DATA], nudge(DATA), rounds=2, **options)
    assert "no Poisson samples" in str(run.report["notes"])
    return by_hand.flatten(run.load_into(net))


def step(model, inputs, targets, optimizer):
    optimizer.zero_grad()
    loss = nn.functional.cross_entropy(model(inputs), targets)
    loss.backward()
    optimizer.step()
    return loss


@pytest.mark.slow
@pytest.mark.parametrize("options", [{}, {"step": step}, {"strategy": "fedprox"}])
def test_opacus_trains_as_in_a_plain_loop(opacus, options):
    net = opacus.GradSampleModule(build_net())
    optimizer = create_optimizer(opacus, net.parameters(), 0.0)
    for _ in range(2):
        step(net, *DATA, optimizer)
    torch.testing.assert_close(train_privately(opacus, 0.0, **options), by_hand.flatten(net))


@pytest.mark.slow
def test_the_noise_of_opacus_differs_between_runs_with_one_seed(opacus):
    assert (train_privately(opacus, 1.0) - train_privately(opacus, 1.0)).std() > 0.05


@pytest.mark.slow
def test_what_would_break_opacus_is_refused(opacus):
    with pytest.raises(ConfigError, match="precision='fp32'"):
        train_privately(opacus, 1.0, precision="fp16")
    with pytest.raises(ConfigError, match="remove micro_batch"):
        train_privately(opacus, 1.0, micro_batch=4)
    net = build_net()

    def wrap_each_time(parameters):
        opacus.GradSampleModule(net)
        return create_optimizer(opacus, parameters, 1.0)

    with pytest.raises(ConfigError, match=r"pass GradSampleModule\(net\) as the model"):
        neurofed.federate(net, [DATA], nudge(DATA), optimizer=wrap_each_time, precision="fp32")

"""A drawn program of a user is refused, or has the update, the score, the predictions and the energy of plain torch."""

import copy
import random
import tempfile
from dataclasses import replace

import numpy as np
import pytest
import torch
from hypothesis import Phase, given, note, settings
from hypothesis import strategies as st
from support.common import need
from support.habits import CLASSES, FEATURES, LOSSES, MEMORIES, PROGRESS, STEPS, TIME_AXES, Habits, Net
from torch.nn.utils import parameters_to_vector
from torch.nn.utils.rnn import pad_sequence

import neurofed
from neurofed.errors import ConfigError, DataError

pytestmark = pytest.mark.slow
EXAMPLES, EPOCHS = 12, 3


def draw_examples(lengths):
    return [(2 * torch.rand(lengths[n % len(lengths)], FEATURES), n % CLASSES) for n in range(EXAMPLES)]


def collate(examples):
    return pad_sequence([x for x, _ in examples], batch_first=True), torch.tensor([y for _, y in examples])


def create_optimizer(parameters):
    """Both loops call this before their first step, so it also gives them the same random numbers."""
    PROGRESS["calls"] = 0
    for seed in (random.seed, np.random.seed, torch.manual_seed):
        seed(1)
    return torch.optim.SGD(parameters, lr=0.2)


def create_step(habits):
    def step(net, inputs, targets, optimizer):
        optimizer.zero_grad()
        loss = habits.compute_loss(habits.call(net, inputs), targets)
        loss.backward()
        optimizer.step()
        return loss

    return step


def federate(habits, net, train, test, folder):
    """The run, after following the advice of a refusal. None if the loss has no readout."""
    options = {"step": create_step(habits)} if habits.has_own_step else {"loss": habits.compute_loss}
    options |= {"optimizer": create_optimizer, "layout": "time-first" if habits.is_time_first else "batch-first"}
    options |= {"rounds": 1, "local_epochs": EPOCHS, "batch_size": EXAMPLES, "precision": "fp32"}
    try:
        return neurofed.federate(net, [train], test, out=folder, progress=False, **options)
    except ConfigError as error:
        if not habits.has_readout and "output=" in str(error):
            return None
        depends_on_length = habits.has_fixed_steps or habits.detach_period or habits.output == "sum over a constant"
        if not (depends_on_length and "own_forward=True" in str(error)):
            raise
    return neurofed.federate(net, [train], test, out=folder, progress=False, own_forward=True, **options)


def check_update(habits, net, trained, train):
    plain = copy.deepcopy(net)
    optimizer = create_optimizer(plain.parameters())
    for _ in range(EPOCHS):
        create_step(habits)(plain, *collate(train), optimizer)
    before, ours, theirs = (parameters_to_vector(one.parameters()).detach() for one in (net, trained, plain))
    assert (ours - theirs).norm() <= 1e-3 * (theirs - before).norm()


@torch.no_grad()
def check_predictions(habits, run, trained, test):
    inputs, targets = collate(test)
    with neurofed.meter(trained) as meter, meter.batch(examples=EXAMPLES, steps=STEPS):
        scores = habits.compute_scores(trained, inputs)
    assert run.accuracy == pytest.approx((scores.argmax(1) == targets).double().mean().item())
    assert run.report["operation_energy"]["energy_j"] == pytest.approx(meter.operation_energy.energy_j, rel=1e-3, abs=0)
    model = run.model()
    torch.testing.assert_close(model(inputs), scores, atol=1e-4, rtol=1e-4)
    for length in (1, 20):
        inputs = 2 * torch.rand(4, length, FEATURES)
        try:
            answer = model(inputs)
        except DataError:
            assert habits.has_fixed_steps or habits.output == "sum over a constant"
        else:
            torch.testing.assert_close(answer, habits.compute_scores(trained, inputs), atol=1e-4, rtol=1e-4)


def check(habits, seed=0):
    """Returns the run's notes."""
    need("snntorch", "interop"), need("spikingjelly", "interop")
    torch.manual_seed(seed)
    net, train, test = Net(habits), draw_examples(habits.train_lengths), draw_examples(habits.test_lengths)
    with tempfile.TemporaryDirectory() as folder:
        run = federate(habits, net, train, test, folder)
        assert (run is not None) == habits.has_readout
        if run is None:
            return ""
        trained = run.load_into(Net(habits)).eval()
        if habits.dropout < 0.1:  # else the masks are other ones
            check_update(habits, net, trained, train)
        check_predictions(habits, run, trained, test)
        return " ".join(run.report["notes"])


@settings(max_examples=40, phases=[Phase.generate])
@given(st.integers(0, 2**32 - 1))
def test_a_drawn_program_is_refused_or_gives_the_results_of_plain_torch(seed):
    note(habits := Habits.draw(seed))
    check(habits, seed)


@pytest.mark.parametrize("memory", MEMORIES)
def test_a_module_with_a_memory_keeps_its_forward_method(memory):
    assert "was not converted" in check(Habits(neurons="snntorch", memory=memory))


@pytest.mark.parametrize("has_own_step", [False, True])
@pytest.mark.parametrize("loss", LOSSES)
def test_the_scores_follow_the_loss(loss, has_own_step):
    check(Habits(loss=loss, has_own_step=has_own_step))


@pytest.mark.parametrize("output", TIME_AXES)
def test_a_pure_module_is_converted_with_mixed_lengths_and_any_order_of_axes(output):
    habits = Habits(neurons="snntorch", output=output, loss="last", train_lengths=(1, 14), test_lengths=(4, STEPS))
    assert "not converted" not in check(habits)


@pytest.mark.parametrize("change", [{"has_fixed_steps": True}, {"detach_period": 8}, {"output": "sum over a constant"}])
def test_a_loop_that_depends_on_the_length_is_converted_only_where_that_is_proven(change):
    habits = Habits(neurons="snntorch", **change)
    assert "not converted" not in check(habits)
    assert "own_forward" in check(replace(habits, train_lengths=(STEPS, 14)))

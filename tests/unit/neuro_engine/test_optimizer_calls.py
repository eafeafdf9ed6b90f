"""Skipping torch's wrappers around an optimizer changes nothing."""

import pytest
import torch
from torch.optim import SGD, Adam, AdamW
from torch.optim.optimizer import register_optimizer_step_pre_hook

from neuro_engine.optimizer_calls import clear_gradients, step_optimizer

OPTIMIZERS = {
    "Adam": lambda groups: Adam(groups, 0.1, fused=True, weight_decay=0.1),
    "decoupled": lambda groups: Adam(groups, 0.1, fused=True, weight_decay=0.1, decoupled_weight_decay=True),
    "AdamW": lambda groups: AdamW(groups, 0.1, (0.5, 0.7), 1e-3, fused=True, maximize=True),
    "amsgrad": lambda groups: Adam(groups, 0.1, fused=True, amsgrad=True),
    "rate as a tensor": lambda groups: Adam(groups, torch.tensor(0.1), fused=True),
    "not fused": lambda groups: Adam(groups, 0.1),
    "SGD": lambda groups: SGD(groups, 0.1, 0.9),
    "plain SGD": lambda groups: SGD(groups, 0.1),
    "Nesterov": lambda groups: SGD(groups, 0.1, 0.9, nesterov=True),
    "dampened": lambda groups: SGD(groups, 0.1, 0.9, dampening=0.5),
    "SGD with decay": lambda groups: SGD(groups, 0.1, weight_decay=0.1),
}


def train(create, clear, step):
    """The second parameter has its first gradient late, and the third loses its own. The rate changes."""
    torch.manual_seed(0)
    parameters = [torch.randn(size, requires_grad=True) for size in (37, 5, 3)]
    optimizer = create([{"params": parameters[:2]}, {"params": parameters[2:], "lr": 0.3}])
    for number in range(6):
        clear(optimizer)
        used = parameters[::2] if number < 2 else parameters[:2]
        sum(p.sin().sum() for p in used).backward()
        step(optimizer)
        optimizer.param_groups[0]["lr"] *= 0.5
    return parameters, optimizer.state_dict()["state"]


@pytest.mark.parametrize("name", OPTIMIZERS)
def test_weights_and_state_have_torchs_bits(name):
    wanted = train(OPTIMIZERS[name], lambda optimizer: optimizer.zero_grad(), lambda optimizer: optimizer.step())
    torch.testing.assert_close(train(OPTIMIZERS[name], clear_gradients, step_optimizer), wanted, rtol=0, atol=0)


@pytest.mark.parametrize(
    "register",
    [Adam.register_step_pre_hook, Adam.register_step_post_hook, lambda _, f: register_optimizer_step_pre_hook(f)],
)
def test_a_hook_sees_each_step(register):
    parameter, calls = torch.ones(3, requires_grad=True), []
    optimizer, parameter.grad = Adam([parameter], fused=True), torch.ones(3)
    step_optimizer(optimizer)
    with register(optimizer, lambda *_: calls.append(1)):
        step_optimizer(optimizer)
        step_optimizer(optimizer)
    assert len(calls) == 2


@pytest.mark.filterwarnings("error")
def test_a_scheduler_sees_that_the_optimizer_has_stepped():
    parameter = torch.ones(3, requires_grad=True)
    optimizer, parameter.grad = Adam([parameter], 1.0, fused=True), torch.ones(3)
    step_optimizer(optimizer)
    scheduler = torch.optim.lr_scheduler.StepLR(optimizer, 1, 0.5)
    step_optimizer(optimizer)
    scheduler.step()
    assert scheduler.get_last_lr() == [0.5]

"""Optimizers that wrap another one, above all that of Opacus. It is recognised by its attributes, and not imported."""

from __future__ import annotations

from typing import Any

import torch
from torch.optim import Optimizer

from workloads.training.random_state import seed_secretly

_STEP_HOOKS = ("_optimizer_step_pre_hooks", "_optimizer_step_post_hooks")
PRIVATE_OPTIMIZER_NOTE = (
    "the optimizer's privacy noise is secret, unless it has a generator of yours, so the seed does not repeat this "
    "run. Batches are shuffled by that seed, and are no Poisson samples: compute epsilon without amplification by "
    "sampling. The clients' losses and counts get no noise"
)


def is_private(optimizer: Optimizer) -> bool:
    """Whether an optimizer clips the gradient of each example and adds noise."""
    return hasattr(optimizer, "noise_multiplier") and hasattr(optimizer, "generator")


def adapt_optimizer(optimizer: Any) -> None:
    """Make a user's optimizer fit for a run: it takes hooks, and its privacy noise does not follow the run's seed."""
    for inner in [value for value in vars(optimizer).values() if isinstance(value, Optimizer)]:
        adapt_optimizer(inner)
        for name in _STEP_HOOKS:  # wrappers skip the constructor that makes these
            if not hasattr(optimizer, name):
                setattr(optimizer, name, getattr(inner, name))
    if is_private(optimizer) and optimizer.generator is None:
        optimizer.generator = torch.Generator(optimizer.param_groups[0]["params"][0].device)
        seed_secretly(optimizer.generator)

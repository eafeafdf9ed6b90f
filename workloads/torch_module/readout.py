"""Finds out how the user's loss reads the time steps of the module's output. The scores must read them in that way.

A trial gives the loss a random output twice, with other targets. The difference of the two gradients shows which time
steps decide between targets. A penalty that ignores the targets cancels out.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, TypeAlias, cast

import torch
from torch import Tensor
from torch.optim import Optimizer
from torch.utils._pytree import tree_map_only

from neuro_engine.interop.adapted_module import ScoreNetwork, TimeReadout, read_out
from neuro_engine.interop.module_copy import find_tensors, preserve_hook_lists
from neuro_engine.network import SpikingNetwork
from workloads.base import Batch
from workloads.torch_module.prepared import PreparedModule
from workloads.torch_module.targets import fill_with_class
from workloads.torch_module.trial import TrialHost, create_own_round
from workloads.training.random_state import preserve_random_state

_Probe: TypeAlias = Callable[[Tensor, Tensor | None], tuple[Tensor, Tensor]]
"""Takes targets, and an output or None for a random one. Returns that output, and its gradient."""
_READOUTS: tuple[TimeReadout, ...] = ("mean", "last", "max")
_TOLERANCE = 1e-3


def find_readout(
    prepared: PreparedModule,
    batch: Batch,
    create_optimizer: Callable[[SpikingNetwork], Optimizer],
    *,
    has_classes: bool,
) -> TimeReadout | None:
    """The readout of the workload's `loss`, `step` or `train`; None if it is no known one. A sum counts as a mean."""
    network = prepared.adapted.network
    assert isinstance(network, ScoreNetwork)
    axis = network.time_axis
    assert axis is not None
    targets = [batch.targets, batch.targets.roll(1, 0)]
    if has_classes:
        targets = [fill_with_class(batch.targets, number) for number in (0, 1)]

    with suppress(Exception), preserve_hook_lists(network):  # the trial step reports an error of the user's code
        if prepared.workload.own_loop:
            return _match_readout(partial(_probe_loop, prepared, batch, create_optimizer), targets, axis)
        scratch = prepared.adapted.build_network()
        with torch.no_grad():
            scratch(batch.inputs)
        return _match_readout(partial(_probe_loss, prepared, scratch), targets, axis)
    return None


def _match_readout(probe: _Probe, targets: list[Tensor], axis: int) -> TimeReadout | None:
    def contrast(given: Tensor | None) -> tuple[Tensor, Tensor]:
        gradients = []
        for one in targets:
            with preserve_random_state(0):
                output, gradient = probe(one, given)
            gradients.append(gradient)
        return output.detach().requires_grad_(), gradients[0] - gradients[1]

    output, gradient = contrast(None)
    for readout in _READOUTS:
        (weights,) = torch.autograd.grad(read_out(output, axis, readout).sum(), output)
        if _are_close(weights * gradient.sum(axis, keepdim=True), gradient):
            return readout
    # In a sum of one loss for each step, the first step's gradient does not depend on the others
    _, repeated = contrast(output.detach().narrow(axis, 0, 1).expand_as(output))
    return "mean" if _are_close(gradient.narrow(axis, 0, 1).expand_as(repeated), repeated) else None


def _are_close(a: Tensor, b: Tensor) -> bool:
    """False for gradients that are 0 or NaN, because these show nothing."""
    return bool((a - b).norm() < _TOLERANCE * b.norm())


def _create_leaf(like: Tensor, given: Tensor | None) -> Tensor:
    """The given values, or random ones that a loss may take for scores, rates or probabilities."""
    return (0.1 + 0.8 * torch.rand(like.shape) if given is None else given.contiguous().clone()).requires_grad_()


def _probe_loss(
    prepared: PreparedModule, network: SpikingNetwork, targets: Tensor, given: Tensor | None
) -> tuple[Tensor, Tensor]:
    """Of several outputs, the first has the scores."""
    outputs = cast("ScoreNetwork", network).last_output
    first = next(find_tensors(outputs))
    leaf = _create_leaf(first, given)
    loss = prepared.call_loss(network, tree_map_only(Tensor, lambda x: leaf if x is first else x, outputs), targets)
    return leaf, torch.autograd.grad(loss, leaf)[0]


def _probe_loop(
    prepared: PreparedModule,
    batch: Batch,
    create_optimizer: Callable[[SpikingNetwork], Optimizer],
    targets: Tensor,
    given: Tensor | None,
) -> tuple[Tensor, Tensor]:
    """The loop calls the module itself, so a hook replaces what that returns. Its first pass with gradients counts.

    Each tensor of a given output's shape gets its values, and so does each of its time steps, which are all equal.
    """
    network = prepared.adapted.build_network()
    call = prepared.adapted.restore_call(network)
    own_round = create_own_round(prepared, network, Batch(batch.inputs, targets), create_optimizer(network))
    by_shape = {} if given is None else {given.shape: given, given.shape[1:]: given[0]}
    results: list[Any] = []

    def replace_result(_module: object, _inputs: object, result: Any) -> Any:
        if not torch.is_grad_enabled():
            return result
        leaves = {id(x): _create_leaf(x, by_shape.get(x.shape)) for x in find_tensors(result) if x.is_floating_point()}
        results.append(tree_map_only(Tensor, lambda x: leaves.get(id(x), x), result))
        return tree_map_only(Tensor, lambda x: leaves[id(x)] + 0 * x if id(x) in leaves else x, result)

    with call.module.register_forward_hook(replace_result):
        own_round(TrialHost())
    is_stepwise = call.layout == "step"
    results = results[: call.measure_batch(batch.inputs)[1] if is_stepwise else 1]
    gradients = tree_map_only(Tensor, lambda x: torch.zeros_like(x) if x.grad is None else x.grad, results)
    output, gradient = (torch.stack([call.select(one) for one in calls]) for calls in (results, gradients))
    return (output, gradient) if is_stepwise else (output[0], gradient[0])

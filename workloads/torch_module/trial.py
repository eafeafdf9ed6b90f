"""Trains a scratch copy of a user's module for two steps, to learn what a federation has to know before round 1."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from types import MappingProxyType
from typing import Any

import numpy as np
import torch
from torch import Tensor, nn
from torch.optim import Optimizer

from neuro_engine.interop.adapted_module import OwnForwardNetwork
from neuro_engine.interop.module_copy import find_reached_parameters, preserve_hook_lists
from neuro_engine.interop.side_effects import are_identical, list_changes, read_memory
from neuro_engine.layer_names import format_tensor_name
from neuro_engine.meter.fixed_work import has_fixed_work
from neuro_engine.meter.other_modules import watch_other_modules
from neuro_engine.network import SpikingNetwork
from neuro_engine.trace import Trace
from neurofed.errors import ConfigError, NeuroFedError
from neurofed.transport.tensors import is_statistic
from workloads.base import Batch
from workloads.torch_module.own_round import OwnRound
from workloads.torch_module.prepared import PreparedModule, list_names
from workloads.torch_module.targets import read_label
from workloads.torch_module.wrapped_optimizers import PRIVATE_OPTIMIZER_NOTE, is_private
from workloads.training.random_state import preserve_random_state

_STEPS = 2
"""A state that is never reset fails only in the second."""
_LOSS_SCALE = 4096.0


@dataclass(frozen=True, slots=True)
class TrialResult:
    """What the trial has shown.

    Attributes:
        constant_names: the tensors of the network's `state_dict` that training does not write.
        takes_one_example: whether the module trains on a batch of one example. A batch norm may not.
        allows_loss_scale: whether a scaled loss gives the same training. It does not if a hook clips gradients.
        has_fixed_work: whether the meter counts the module, and it does the same operations on all inputs of a shape.
        notes: how a run differs from a plain loop over the module.
    """

    constant_names: tuple[str, ...]
    takes_one_example: bool
    allows_loss_scale: bool
    has_fixed_work: bool
    notes: tuple[str, ...]


def run_trial(
    prepared: PreparedModule, size: int, create_optimizer: Callable[[SpikingNetwork], Optimizer], *, scales_loss: bool
) -> TrialResult:
    """Try the module with the user's functions.

    Args:
        prepared: the module.
        size: number of examples of a batch.
        create_optimizer: makes the run's optimizer.
        scales_loss: whether the run would multiply the loss by a scale.

    Raises:
        ConfigError: if a step fails, or cannot be part of a federation.
    """
    network, batch = prepared.adapted.build_network(), prepared.draw_batch(size)
    with preserve_hook_lists(network):  # no loss takes what these calls collect
        notes, takes_one_example = list(_check_calls(prepared, batch)), _takes_one_example(prepared)
    optimizer = create_optimizer(network)
    _refuse_foreign_parameters(prepared, network, optimizer)
    if is_private(optimizer):
        notes.append(PRIVATE_OPTIMIZER_NOTE)
    watch = _WriteWatch(network)
    own_round = create_own_round(prepared, network, batch, optimizer) if prepared.workload.own_loop else None
    try:
        with _notice_other_modules(prepared, network, notes):
            _train(prepared, network, batch, optimizer, own_round)
        if is_private(optimizer):
            create_optimizer(network)  # as in the next round. Opacus refuses to wrap a module again
        allows_loss_scale = scales_loss and _is_backward_linear(prepared, batch)
        is_fixed = not own_round and _has_fixed_work(prepared, batch)
    except NeuroFedError:
        raise
    except Exception as error:  # the user's code may raise anything
        raise ConfigError(f"a trial step of {prepared.name} failed: {error!r}{_advise(error)}") from error
    watch.require_same_shapes()
    if unsent := watch.list_changed_whole_numbers():
        notes.append(
            f"{list_names(unsent)}: changes in training, but is neither averaged nor stored; if it matters, make it a "
            "buffer of float32"
        )
    return TrialResult(watch.list_constants(), takes_one_example, allows_loss_scale, is_fixed, tuple(notes))


@contextmanager
def _notice_other_modules(prepared: PreparedModule, network: SpikingNetwork, notes: list[str]) -> Iterator[None]:
    """Context manager: add notes on the cost of the modules that a step or a loss calls, such as a teacher."""
    if network.coverage is None:
        others: list[nn.Module] = []
        with watch_other_modules(network, others.append):
            yield
        if others:
            names = list_names(list(dict.fromkeys(type(module).__name__ for module in others)))
            notes.append(f"the modelled cost leaves out {names}, which loss= calls: to count it, call it in step=")
        return
    if not prepared.workload.own_loop and prepared.workload.loss is None:
        yield
        return
    with network.recording(Trace()):
        yield
    if network.coverage.others:
        names = list_names(list(network.coverage.others))
        notes.append(f"the modelled cost includes other modules that a step calls, as the layers of {names}")
    if missing := network.coverage.list_missing_of_others():
        notes.append(f"the modelled cost leaves out {list_names(missing)}")


class TrialHost:
    """A `RoundHost` that counts nothing."""

    client = 0
    state: Mapping[str, Any] = MappingProxyType({})

    def count(self, batches: Iterable[Batch]) -> Iterator[Batch]:
        return iter(batches)

    def log(self, numbers: Mapping[str, float], *, has_trained: bool = False) -> None:
        pass


def create_own_round(prepared: PreparedModule, network: SpikingNetwork, batch: Batch, optimizer: Optimizer) -> OwnRound:
    """A round of the user's loop that repeats one batch. Call it with a `TrialHost`."""

    def count_labels() -> Tensor:
        labels = [read_label(target) for target in batch.targets.numpy()]
        return prepared.count_labels(np.array(labels * _STEPS))

    return OwnRound(prepared, network, optimizer, 0, lambda: [batch] * _STEPS, _STEPS, count_labels)


def _train(
    prepared: PreparedModule, network: SpikingNetwork, batch: Batch, optimizer: Optimizer, own_round: OwnRound | None
) -> None:
    if own_round:
        own_round(TrialHost())
        return
    for _ in range(_STEPS):
        _do_step(prepared, network, batch, optimizer)


def _do_step(prepared: PreparedModule, network: SpikingNetwork, batch: Batch, optimizer: Optimizer) -> None:
    optimizer.zero_grad()
    loss = prepared.compute_loss(network, network(batch.inputs), batch.targets)
    if not isinstance(loss, Tensor) or loss.numel() != 1:
        raise ConfigError(f"loss: expected a tensor with the mean loss of a batch, got {loss!r:.60}")
    _refuse_originals(prepared, "loss", list(find_reached_parameters(loss)))
    loss.backward()
    optimizer.step()


def _advise(error: Exception) -> str:
    if "closure" in str(error):
        return ". Call this optimizer in a step of your own: pass step="
    if "hooks twice" in str(error):
        return (
            ". Each round makes a new optimizer: pass GradSampleModule(net) as the model, and make only a DPOptimizer"
        )
    if "a second time" in str(error):
        return ". If a layer keeps a state between batches, give it a method reset()"
    return ""


def _refuse_originals(prepared: PreparedModule, argument: str, parameters: list[nn.Parameter]) -> None:
    used = set(map(id, parameters))
    if names := [name for name, x in prepared.adapted.call.original.list_parameters().items() if id(x) in used]:
        raise ConfigError(
            f"{argument}: uses {list_names(names)} of your module, but a copy trains: look parameters up within the "
            "function, as in net.fc.weight, and not before it is called"
        )


def _refuse_foreign_parameters(prepared: PreparedModule, network: SpikingNetwork, optimizer: Optimizer) -> None:
    """Such parameters, as of a loss, would be neither averaged nor stored. Simulated clients would share them."""
    own = set(map(id, network.parameters()))
    foreign = [x for group in optimizer.param_groups for x in group["params"] if id(x) not in own]
    _refuse_originals(prepared, "optimizer", foreign)
    if foreign:
        raise ConfigError(
            f"optimizer: has parameters that are no part of {prepared.name}, such as one of the shape "
            f"{tuple(foreign[0].shape)}, so they would be neither averaged nor stored: make them attributes of the "
            "module"
        )


def _check_calls(prepared: PreparedModule, batch: Batch) -> Iterator[str]:
    """Notes about the module's modes and states."""
    network, name = prepared.adapted.build_network(), prepared.name
    if not isinstance(network, OwnForwardNetwork):
        return
    if unused := network.call.unused_arguments:
        yield (
            f"{name} returns several values, and its argument {unused[0]} stays None in each time step: if that is its "
            "state, call the argument `state`"
        )
    outputs = []
    for _ in range(2):
        with torch.no_grad(), preserve_random_state():
            outputs.append(network.eval()(batch.inputs))
    if not torch.allclose(outputs[0], outputs[1], rtol=1e-4, atol=1e-5, equal_nan=True):
        yield f"{name} keeps a state from one batch to the next: to start from 0, give it a method reset()"


def _takes_one_example(prepared: PreparedModule) -> bool:
    try:
        with torch.no_grad():
            prepared.adapted.build_network()(prepared.draw_batch(1).inputs)
    except Exception:  # the user's code may raise anything
        return False
    return True


def _has_fixed_work(prepared: PreparedModule, batch: Batch) -> bool:
    if prepared.adapted.network.coverage is None:
        return False
    network = prepared.adapted.build_network()
    with preserve_random_state(), preserve_hook_lists(network):
        return has_fixed_work(network, batch.inputs)


def _is_backward_linear(prepared: PreparedModule, batch: Batch) -> bool:
    """Whether the loss scale cancels out. A power of two causes no rounding, except in the smallest numbers."""
    if not isinstance(prepared.adapted.network, OwnForwardNetwork):
        return True
    gradients = []
    for scale in (1.0, _LOSS_SCALE):
        network = prepared.adapted.build_network()
        with preserve_random_state():
            (prepared.compute_loss(network, network(batch.inputs), batch.targets) * scale).backward()
        gradients.append([x.grad.to_dense() / scale for x in network.parameters() if x.grad is not None])
    return not any((a - b).norm() > 1e-3 * a.norm() + 1e-12 for a, b in zip(*gradients, strict=True))


class _WriteWatch:
    """Notices which tensors and counters of a network training writes, also if their values stay the same."""

    def __init__(self, network: SpikingNetwork) -> None:
        self._network = network
        self._module = network.call.module if isinstance(network, OwnForwardNetwork) else network
        self._shapes = {name: x.shape for name, x in network.state_dict().items()}
        self._tensors = {name: (x, x._version, x.detach().clone()) for name, x in self._list_untrained().items()}
        self._counters = {name: x for name, x in read_memory(self._module).items() if isinstance(x, int)}
        self._norms = {
            path
            for path, part in self._module.named_modules(remove_duplicate=False)
            if part.training and any(is_statistic(name) for name, _ in part.named_buffers(recurse=False))
        }

    def _list_untrained(self) -> dict[str, Tensor]:
        parameters = self._module.named_parameters(remove_duplicate=False)
        frozen = {name: x for name, x in parameters if not x.requires_grad}
        return {**frozen, **dict(self._module.named_buffers(remove_duplicate=False))}

    def _is_written(self, name: str, tensor: Tensor) -> bool:
        before, version, values = self._tensors.get(name, (None, 0, tensor))
        return tensor is not before or tensor._version != version or not are_identical(tensor, values)

    def _list_changed_counters(self) -> list[str]:
        return list_changes(self._counters, read_memory(self._module))

    def list_constants(self) -> tuple[str, ...]:
        """The names in the network's `state_dict`.

        A layer that counts its calls may write its buffers later. So may a batch norm that the trial has not reached.
        """
        untrained = self._list_untrained()
        written = {name for name, x in untrained.items() if self._is_written(name, x)}
        counting = self._norms | {name.rpartition(".")[0] for name in self._list_changed_counters()}
        counting |= {name.rpartition(".")[0] for name in written if not untrained[name].dim()}
        constants = {
            id(x)
            for name, x in untrained.items()
            if name not in written
            and (isinstance(x, nn.Parameter) or name.rpartition(".")[0] not in counting or not x.isfinite().all())
        }
        return tuple(name for name, x in self._network.state_dict(keep_vars=True).items() if id(x) in constants)

    def list_changed_whole_numbers(self) -> list[str]:
        """The counters, flags and masks that training changes. Only floating-point numbers are averaged."""
        buffers = [
            name
            for name, x in self._list_untrained().items()
            if not x.is_floating_point() and name in self._tensors and not are_identical(x, self._tensors[name][2])
            if not self._is_unused_count(name)
        ]
        return [*buffers, *self._list_changed_counters()]

    def _is_unused_count(self, name: str) -> bool:
        """A batch norm with a momentum counts its batches, but does not need the number."""
        path, _, key = name.rpartition(".")
        return key == "num_batches_tracked" and getattr(self._module.get_submodule(path), "momentum", 0) is not None

    def require_same_shapes(self) -> None:
        """Refuse a module whose tensors come and go, or cannot travel."""
        state = self._network.state_dict()
        shapes = {name: x.shape for name, x in state.items()}
        changed = {name for name, _ in shapes.items() ^ self._shapes.items()}
        if changed:
            names = list_names(sorted(format_tensor_name(name) for name in changed))
            raise ConfigError(f"model: {names} gets another shape in training: create it in its final shape")
        for name, x in self._module.named_parameters():
            if x.dtype != torch.float32 and x.requires_grad:
                raise ConfigError(f"model: expected parameters of real numbers, but {name} is {x.dtype}")

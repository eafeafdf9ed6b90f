"""Proves a conversion: the module's call is pure, and the network has its outputs and its training step.

A recorded call shows one input at one length, in which a constant can look like the number of time steps. So each site
repeats the comparison at its own lengths. A site refuses its data if the networks differ there. It cannot fall back to
the user's module, because all machines must build the same network.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, cast

import torch
from torch import Tensor, nn
from torch.overrides import TorchFunctionMode

from neuro_engine.interop.adapted_module import AdaptedModule, ScoreNetwork
from neuro_engine.interop.module_call import ModuleCall, arrange_batch, find_batch_axis
from neuro_engine.interop.module_copy import copy_module
from neuro_engine.interop.module_layout import are_mostly_equal
from neuro_engine.interop.side_effects import list_changes, read_memory
from neuro_engine.layers import Dropout
from neuro_engine.layers.shaping import StepDropout

_GAIN = 3.0
"""Factor on the weights, so that an untrained network fires."""
_STEP_TOLERANCE = {torch.float64: 1e-3, torch.float32: 2e-2}
"""Relative error of a tensor's change. In float32, rounding may change a few spikes."""
_STORAGE_TOLERANCE = 1e-6
"""Weights go back into the module in float32."""
_LARGE_WEIGHT = 10.0
"""Beyond the limits to which a forward method may clamp its parameters."""


def find_side_effect(call: ModuleCall, probe: Tensor) -> str:
    """What a call changes besides the states of neurons and norms, as a sentence. Empty if the call is pure.

    The neurons start from 0, so two calls with one input leave equal states. Whatever else differs is a memory.
    """
    scratch, inputs = copy_module(call), arrange_batch(probe, call.layout)
    for is_training in (False, True):
        parameters, memories = dict(scratch.module.named_parameters()), []
        for parameter in parameters.values() if is_training else ():
            parameter.detach().normal_(std=_LARGE_WEIGHT)
        weights = {name: x.detach().clone() for name, x in parameters.items()}
        for _ in range(2):
            with torch.enable_grad(), _SkipDropout(is_training=is_training):
                scratch.train(is_training)(inputs)
            memories.append(read_memory(scratch.module))
        changed = list_changes(*memories) + list_changes(weights, dict(scratch.module.named_parameters()))
        if changed:
            return f"each call changes {changed[0]}"
    return ""


class LengthProof:
    """An `adapted_module.ShapeProof`. A record has one length, at which a constant looks like the number of steps.

    A length between two proven ones counts as proven.

    Args:
        adapted: the converted network, which is proven on `probe`.
        probe: some examples (B, ...). Their values repeat in longer ones, so the result is the same on all machines.
    """

    def __init__(self, adapted: AdaptedModule, probe: Tensor) -> None:
        self._adapted, self._probe = adapted, probe
        self._differences = {(tuple(probe.shape[1:]), trains): "" for trains in (False, True)}

    def find_difference(self, shape: Sequence[int], *, trains: bool) -> str:
        """See `ShapeProof`."""
        key = tuple(shape), trains
        if key not in self._differences and not self._lies_between_proven(*key):
            with torch.random.fork_rng(devices=[]), torch.inference_mode(False):
                torch.default_generator.manual_seed(0)
                self._differences[key] = self._compare(*key)
        return self._differences.get(key, "")

    def _lies_between_proven(self, shape: tuple[int, ...], trains: bool) -> bool:
        proven = [
            other
            for (other, has_trained), difference in list(self._differences.items())
            if not difference and other[1:] == shape[1:] and has_trained >= trains
        ]
        return bool(proven) and min(proven) <= shape <= max(proven)

    def _compare(self, shape: tuple[int, ...], trains: bool) -> str:
        try:
            probe = self._probe
            for axis, size in enumerate(shape, 1):
                probe = probe.index_select(axis, torch.arange(size) % probe.shape[axis])
            check = ConversionCheck(self._adapted, probe)
        except MemoryError:
            raise
        except Exception:  # the user's code may raise anything
            return "the module fails"
        if not check.has_same_outputs():
            return "the converted network gives other outputs than the module"
        try:
            if trains:
                check.require_same_step()
        except ValueError:
            return "the converted network trains otherwise than the module"
        return ""


class ConversionCheck:
    """Copies of a converted network and of its module, with the same weights, which differ from the initial ones.

    Args:
        adapted: the converted network.
        probe: some examples (B, ...).
    """

    @torch.no_grad()
    def __init__(self, adapted: AdaptedModule, probe: Tensor) -> None:
        self._adapted, self._network = adapted, adapted.build_network()
        for parameter in (parameter for parameter in self._network.parameters() if parameter.requires_grad):
            parameter.mul_((_GAIN if parameter.dim() > 1 else 1.0) + 0.1 * torch.rand_like(parameter))
        call = adapted.restore_call(self._network).eval()
        try:  # in float32, rounding would change some spikes of a large network
            self._use(copy_module(call), probe.double())
        except RuntimeError:  # the forward method has float32 tensors of its own
            self._use(call, probe)

    def _use(self, call: ModuleCall, probe: Tensor) -> None:
        self._call, self._probe = call.to(probe.dtype), probe
        for part in call.module.modules():
            part.register_forward_pre_hook(partial(_cast_inputs, probe.dtype))
        self._expected = self._run_module()
        self._network.to(probe.dtype)

    def _run_module(self) -> Tensor:
        output: Tensor = self._call(arrange_batch(self._probe, self._call.layout))
        return output

    def _run_network(self) -> Tensor:
        network = cast("ScoreNetwork", self._network)
        return network.move_time(network.layers(self._adapted.arrange(self._probe)))

    @torch.no_grad()
    def has_same_outputs(self) -> bool:
        """Whether both give the same outputs in evaluation mode."""
        self._network.eval()
        try:
            output, expected = self._run_network(), self._expected
            axis = find_batch_axis(expected, len(self._probe))
        except (RuntimeError, ValueError):  # the input does not fit
            return False
        return output.shape == expected.shape and are_mostly_equal(output.movedim(axis, 0), expected.movedim(axis, 0))

    def require_same_step(self) -> None:
        """Train both for one step of SGD, without dropout.

        Raises:
            ValueError: naming a tensor of the module that changes differently.
        """
        module = self._call.train().module
        for name, part in module.named_modules():
            if not part.training and "Dropout" in type(part).__name__:
                raise ValueError(f"{name} stays in evaluation mode; remove this dropout, or let it train")
        before = {name: x.clone() for name, x in module.state_dict().items()}
        direction, masks, our_masks = torch.randn_like(self._expected), _SkipDropout(), self._skip_dropout()
        with torch.enable_grad():
            with masks:
                output = self._run_module()
            output.backward(direction)
            self._run_network().backward(direction)
        if masks.drawn != sum(our_masks):
            raise ValueError(
                "the converted network would draw other dropout masks; apply each dropout once in each time step, to a "
                "tensor that the output depends on"
            )
        largest = max(float(x.grad.abs().max()) for x in module.parameters() if x.grad is not None)
        with torch.no_grad():
            for parameter in (*module.parameters(), *self._network.parameters()):
                if parameter.grad is not None:
                    parameter.sub_(parameter.grad / (largest or 1.0))
        ours = self._adapted.restore_state(self._network.state_dict())
        errors = {
            name: self._measure_error(before[name], theirs, ours[name])
            for name, theirs in module.state_dict().items()
            if theirs.is_floating_point() and theirs.shape == before[name].shape == ours[name].shape  # else a state
        }
        if wrong := [name for name, error in errors.items() if not error <= 1]:
            raise ValueError(_explain_wrong_step(module, wrong))

    def _skip_dropout(self) -> list[int]:
        """Put the network into training mode, except its dropout. The result gets the size of each mask."""
        sizes: list[int] = []
        for part in self._network.train().modules():
            if isinstance(part, Dropout) and part.p:
                part.eval().register_forward_pre_hook(lambda part, inputs: sizes.append(_count_mask(part, inputs[0])))
        return sizes

    def _measure_error(self, before: Tensor, theirs: Tensor, ours: Tensor) -> float:
        """The difference of two new values, as a multiple of what rounding explains."""
        if torch.equal(theirs.float(), ours):  # also with infinite constants
            return 0.0
        allowed = _STEP_TOLERANCE[theirs.dtype] * (theirs - before).norm()
        return float((ours - theirs).norm() / (allowed + _STORAGE_TOLERANCE * (1 + theirs.abs()).norm()))


class _SkipDropout(TorchFunctionMode):
    """Context manager: dropout changes nothing. `drawn` counts the elements of the masks that it would draw."""

    def __init__(self, *, is_training: bool = True) -> None:
        super().__init__()
        self._is_training, self.drawn = is_training, 0

    def __torch_function__(self, func: Callable[..., Any], types: Any, args: Any = (), kwargs: Any = None) -> Any:
        if func is not nn.functional.dropout:
            return func(*args, **(kwargs or {}))
        if kwargs["p"] and self._is_training and not kwargs["training"]:
            raise ValueError("it has a dropout with training=False; pass training=self.training, or remove it")
        self.drawn += args[0].numel() if kwargs["p"] else 0
        return args[0]


def _explain_wrong_step(module: nn.Module, wrong: list[str]) -> str:
    """It names the layer of the last wrong tensor, because a wrong gradient reaches all layers before its cause."""
    for name, part in module.named_modules():
        if not part.training and any(key.startswith(f"{name}.running_") for key in wrong):
            return f"{name} stays in evaluation mode; let it train, or fold it into the layer before it"
    name = wrong[-1].rpartition(".")[0] or wrong[-1]
    advice = "use no torch.no_grad() or own backward method here or later, and freeze with requires_grad_(False)"
    if all(".running_" in key for key in wrong):
        advice = "call this batch norm once in each time step, or once before the input is repeated"
    return f"{name}: the converted network would train {', '.join(wrong[-3:])} differently; {advice}"


def _count_mask(dropout: nn.Module, x: Tensor) -> int:
    return (x if isinstance(dropout, StepDropout) else x[0]).numel()


def _cast_inputs(dtype: torch.dtype, _module: nn.Module, inputs: tuple[Any, ...]) -> tuple[Any, ...]:
    """The spikes of snnTorch are always float32."""
    return tuple(x.to(dtype) if isinstance(x, Tensor) and x.is_floating_point() else x for x in inputs)

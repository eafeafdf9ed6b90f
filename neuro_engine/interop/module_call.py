"""Calls any torch module on a batch: from state 0, in the module's layout, and with its state passed on."""

from __future__ import annotations

import contextlib
import inspect
import re
from collections.abc import Callable, Mapping
from typing import Any, Literal, TypeAlias

import torch
from torch import Tensor, nn
from torch.utils._pytree import tree_map, tree_map_only

from neuro_engine.built_in import mark_engine_module
from neuro_engine.engines.storage import widen
from neuro_engine.interop.arguments import Arguments, Inputs, to_arguments
from neuro_engine.interop.module_copy import OriginalModule, copy_module, find_tensors
from neuro_engine.layers import EngineLayer

InputLayout: TypeAlias = Literal["time-first", "batch-first", "step"]
"""What a forward method takes: all time steps (T, B, ...), a batch as a DataLoader makes it (B, ...), or one time step
(B, ...) in each call."""
OutputSelector: TypeAlias = Callable[[Any], Any]

_RESETS = ("reset_mem", "reset", "reset_state", "reset_states")
"""Those of snnTorch, SpikingJelly, and Sinabs."""
_STATE_NAME = re.compile(r"state|hidden|mem|syn|spk|spike|carry|prev|^(hx|[chisuvz])_?\d*$", re.IGNORECASE)


@mark_engine_module
class ModuleCall(nn.Module):
    """Runs a module's own forward method from state 0, and returns one tensor.

    It takes what `arrange_batch` returns.

    Args:
        module: the module. It is used, not copied.
        layout: what its forward method takes.
        output: chooses the output from what the forward method returns; None takes the first.
        original: the module of which `module` is a copy.

    Attributes:
        fixed_batch: the only batch size that the module takes; 0 if it takes any.
        steps: the time steps of an example in the layout `batch-first`; 0 if only the module knows them.
        last_outputs: what `output` chose in the newest call, if that was several tensors.
        unused_arguments: in the layout `step`, optional arguments that may or may not be meant for the returned state.
    """

    calls_users_code = True  # so the meter watches it

    def __init__(
        self,
        module: nn.Module,
        layout: InputLayout,
        output: OutputSelector | None = None,
        original: OriginalModule | None = None,
    ) -> None:
        super().__init__()
        self.module, self.layout, self.output = module, layout, output
        self.original = original or OriginalModule()
        self.fixed_batch = 0
        self.steps = 0
        self.last_outputs: Any = None
        self.unused_arguments: list[str] = []
        self._has_engine_layers = any(isinstance(part, EngineLayer) for part in module.modules())
        self._resets = find_resets(module)
        self._parameter_list = list_forward_parameters(module)

    def forward(self, x: Inputs) -> Tensor:
        """The module's output. For the layout `step`, those of all calls (T, B, ...)."""
        batch = to_arguments(restore_batch(x, self.layout))
        with self.original.redirect(self.module):
            fits = self.fixed_batch in (0, batch.examples)
            outputs = self._run(batch) if fits else self._run_in_fixed_batches(batch)
        self.last_outputs = None if isinstance(outputs, Tensor) else outputs
        return _find_first(outputs)

    def measure_batch(self, x: Inputs) -> tuple[int, int]:
        """The examples and time steps that `forward` computes, to declare them to the meter. 0 means unknown."""
        batch = to_arguments(restore_batch(x, self.layout))
        padding = -batch.examples % self.fixed_batch if self.fixed_batch else 0
        has_time = self.layout != "batch-first" and isinstance(batch.first, Tensor) and batch.first.dim() > 1
        return batch.examples + padding, batch.first.shape[1] if has_time else self.steps

    def reset(self) -> None:
        """Set the state of all neurons to 0."""
        for part, name in self._resets:
            getattr(part, name)()

    def select(self, result: Any) -> Tensor:
        """The output among what the forward method returns. A list of tensors of one shape has the time steps.

        Raises:
            ValueError: if there is no tensor.
        """
        return _find_first(result if self.output is None else self.output(result))

    def _choose(self, result: Any) -> Any:
        """As `select`, but the several tensors that `output` may return stay together."""
        result = result if self.output is None else self.output(result)
        is_several = self.output and isinstance(result, tuple | Mapping) and len(list(find_tensors(result))) > 1
        return tree_map_only(Tensor, widen, result) if is_several else widen(_find_first(result))

    def _run(self, batch: Arguments) -> Any:
        self.reset()
        if self.layout == "batch-first":
            return self._choose(batch.map(self._copy_input).apply(self.module))
        if self.layout == "time-first":
            sequences = batch.map_sequences(lambda x: x.transpose(0, 1))
            return self._choose(sequences.map(self._copy_input).apply(self.module))
        batch = batch.map_sequences(lambda x: self._copy_input(x.transpose(0, 1)).transpose(0, 1))
        states, steps = self._begin_states(batch), []
        for step in range(batch.first.shape[1]):
            frame = batch.map_sequences(lambda x, step=step: x[:, step])  # type: ignore[misc]
            result = frame.apply(lambda *values, states=states, **named: self.module(*values, **named, **states))
            states = self._find_states(result, batch)
            steps.append(self._choose(result))
        return tree_map(lambda *values: torch.stack(values) if isinstance(values[0], Tensor) else values, *steps)

    def _copy_input(self, x: Tensor) -> Tensor:
        """The module may change its input, or take views of it. The engines compute a constant input once."""
        is_constant = self._has_engine_layers and x.dim() > 1 and x.stride(0) == 0
        return x if is_constant else x.clone(memory_format=torch.contiguous_format)

    def _list_free_parameters(self, batch: Arguments) -> list[inspect.Parameter]:
        """The arguments of the forward method that the batch does not fill."""
        if isinstance(batch.values, dict):
            return [parameter for parameter in self._parameter_list if parameter.name not in batch.values]
        return self._parameter_list[len(batch.values) :]

    def _begin_states(self, batch: Arguments) -> dict[str, Any]:
        free = self._list_free_parameters(batch)
        return {p.name: None for p in free if p.default is p.empty and _STATE_NAME.search(p.name)}

    def _find_states(self, result: Any, batch: Arguments) -> dict[str, Any]:
        """The arguments for the next step: `output, state = module(x, state)`, as with the cells of Norse."""
        free = self._list_free_parameters(batch)
        if not isinstance(result, tuple) or len(result) < 2:
            return {}
        names = [p.name for p in free if _STATE_NAME.search(p.name) and (p.default is None or p.default is p.empty)]
        if names and len(names) in (len(result) - 1, len(result)):  # a recurrent layer also takes its last output
            return dict(zip(names, result[-len(names) :], strict=True))
        self.unused_arguments = [p.name for p in free if p.default is None]
        return {}

    def _run_in_fixed_batches(self, batch: Arguments) -> Any:
        """Fill the last batch with repeated examples, and leave out their outputs."""
        size, parts = self.fixed_batch, []
        for start in range(0, batch.examples, size):
            parts.append(self._run(batch.take(torch.arange(start, start + size) % batch.examples)))

        def join(*values: Any) -> Any:
            if isinstance(values[0], Tensor):
                with contextlib.suppress(ValueError):
                    axis = 1 if self.layout == "step" else find_batch_axis(values[0], size)
                    return torch.cat(values, axis).narrow(axis, 0, batch.examples)
            return values[0]

        return tree_map(join, *parts)


def _find_first(result: Any) -> Tensor:
    while isinstance(result, tuple | list | Mapping) and result:
        if isinstance(result, list) and len({getattr(x, "shape", id(x)) for x in result}) == 1 < len(result):
            return torch.stack(result)
        result = next(iter(result.values() if isinstance(result, Mapping) else result))
    if not isinstance(result, Tensor):
        raise ValueError(f"expected a tensor from the forward method, got {type(result).__name__}")
    return result


def arrange_batch(examples: Inputs, layout: InputLayout) -> Inputs:
    """The input (T, B, ...) of a `ModuleCall` for examples (B, ...). Arguments stay as they are.

    In the layout `batch-first`, the module handles time itself, and T is 1. In the others, axis 1 of examples is time.
    """
    if isinstance(examples, Arguments):
        return examples
    return examples[None] if layout == "batch-first" else examples.transpose(0, 1)


def restore_batch(x: Inputs, layout: InputLayout) -> Inputs:
    """Undo `arrange_batch`."""
    if isinstance(x, Arguments):
        return x
    return x[0] if layout == "batch-first" else x.transpose(0, 1)


def list_forward_parameters(module: nn.Module) -> list[inspect.Parameter]:
    """The named arguments of a module's forward method."""
    try:
        parameters = inspect.signature(module.forward).parameters.values()
    except (TypeError, ValueError):  # TorchScript
        return []
    return [p for p in parameters if p.kind not in (p.VAR_POSITIONAL, p.VAR_KEYWORD)]


def find_resets(module: nn.Module) -> tuple[tuple[nn.Module, str], ...]:
    """The layers of a module with a method that resets their state, and its name."""
    return tuple((part, name) for part in module.modules() for name in _RESETS if _resets_state(part, name))


def _resets_state(layer: nn.Module, name: str) -> bool:
    """A method of such a name may also need arguments, or draw new weights."""
    if not callable(getattr(type(layer), name, None)):
        return False
    if getattr(type(layer), name).__module__.startswith(("snntorch.", "spikingjelly.", "sinabs.")):
        return True
    scratch = copy_module(layer)
    try:
        with torch.random.fork_rng(devices=[]), torch.no_grad():
            for parameter in scratch.parameters():
                parameter.fill_(0.5)
            getattr(scratch, name)()
    except TypeError:
        return False
    except Exception:  # the user's code may need a call before, or the weights may be lazy
        return True
    return all(bool((parameter == 0.5).all()) for parameter in scratch.parameters())


def find_batch_axis(output: Tensor, size: int) -> int:
    """The axis of the examples in an output (T, B, ...) or (B, ...).

    Raises:
        ValueError: if the output has another shape.
    """
    for axis in (1, 0) if output.dim() > 2 else range(min(1, output.dim())):
        if output.shape[axis] == size:
            return axis
    raise ValueError(f"expected an output (B, outputs) or (T, B, outputs) with B={size}, got {tuple(output.shape)}")

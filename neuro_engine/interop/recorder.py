"""Records which layers the forward method of a network runs, and how they are connected.

The method runs once on an example. Each tensor on its way holds the output of a layer, at one time step or at several.
A loop over time runs the same layers again and again: here they are recorded once.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from typing import Any

import torch
from torch import Tensor, nn
from torch.overrides import TorchFunctionMode

from neuro_engine.interop.convert_layers import NORMS, SYNAPSES, convert_stateless
from neuro_engine.interop.recorded_graph import RecordedGraph, TensorOrigin, TimeLayout
from neuro_engine.interop.refusals import source_line, suggest_operations
from neuro_engine.interop.torch_functions import RULES, record_layer
from neuro_engine.layer_names import prefix_errors

_LIBRARIES = ("torch.nn.modules.", "snntorch.", "spikingjelly.")
_TRANSPARENT = (
    *(f"torch.nn.modules.{home}." for home in ("activation", "container")),
    *(f"spikingjelly.activation_based.{home}." for home in ("examples", "layer.attention", "model")),
    *(f"spikingjelly.clock_driven.{home}." for home in ("examples", "model")),
)
"""Modules of the libraries whose forward method is followed, as that of a user's network."""
_FOLLOWED = (
    *("SeqToANNContainer", "MultiStepContainer", "StepModeContainer"),
    *("AvgPool1d", "MaxPool1d", "PopEncoder", "PopSpikeEncoderDeterministic"),
)
_SKIPPED = ("Norm", "Dropout", "SynapseFilter")
"""Layers with these words in their names are not run: their output has the shape of their input."""
_DECISIONS = ("__bool__", "__float__", "__index__", "__int__", "allclose", "equal", "numpy", "tolist")
"""Functions that turn tensors into numbers of Python."""
_RESHAPING_IN_PLACE = ("squeeze_", "swapaxes_", "transpose_", "unsqueeze_")
_RANDOM = ("bernoulli", "rand", "uniform")
_STATES = {
    **dict.fromkeys(("Lapicque", "Leaky", "RLeaky"), ("mem",)),
    **dict.fromkeys(("RSynaptic", "SLSTM", "Synaptic"), ("syn", "mem")),
    "Alpha": ("syn_exc", "syn_inh", "mem"),
}
"""The states that neurons of snnTorch take and return. The recurrent ones also take their spikes."""


class _OpaqueNumber(float):
    """What `item()` returns in a recorded run: a NaN that may be added up and printed, but decides nothing."""

    def _keep(self, *others: object) -> Any:
        return self

    def _refuse(self, *others: object) -> Any:
        raise _data_dependence_error("item")

    __add__ = __radd__ = __sub__ = __rsub__ = __mul__ = __rmul__ = __truediv__ = __rtruediv__ = _keep
    __abs__ = __neg__ = __pow__ = _keep
    __bool__ = __eq__ = __ne__ = __lt__ = __le__ = __gt__ = __ge__ = __float__ = __int__ = __hash__ = _refuse


class Recorder(RecordedGraph, TorchFunctionMode):
    """Records a run of a network.

    Args:
        network: the network. It does not change.
        is_neuron: tells which modules are neurons. It may raise a ValueError for neurons that cannot be converted.
    """

    def __init__(self, network: nn.Module, is_neuron: Callable[[nn.Module], bool]) -> None:
        super().__init__(network)
        self._network, self._is_neuron = network, is_neuron
        self._forward: Callable[..., Any] = network
        self._calls: dict[str, int] = {}
        self._input_of: dict[str, str] = {}
        self._paused = False

    def run(self, examples: Sequence[Tensor], output: Callable[[Any], Any] | None) -> Any:
        """Run the network's forward method, and `output` on its result."""
        # With gradients, requires_grad shows what is computed from parameters
        with ExitStack() as cleanup, torch.inference_mode(False), torch.enable_grad():
            for name, module in self._network.named_modules():
                counters = {key: value for key, value in vars(module).items() if isinstance(value, int | float)}
                cleanup.callback(vars(module).update, counters)
                if _is_layer(module):
                    module.forward = self._recording_forward(name.replace(".", "_") or "layer", module, module.forward)
                    cleanup.callback(delattr, module, "forward")
                    if hasattr(module, "v"):
                        cleanup.callback(setattr, module, "v", module.v)
            inputs = [x.detach().clone() for x in examples]
            for n, x in enumerate(inputs):
                node = self.node(f"input{n}", "input", ("",)) if len(inputs) > 1 else ""
                self.note(x, TensorOrigin(node, TimeLayout.WHOLE))
            with self:
                result = self._forward(*inputs)
                return result if output is None else output(result)

    def __torch_function__(self, func: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        """Run a torch function and note what its result holds."""
        kwargs, name = kwargs or {}, name_function(func)
        first = self._lookup(args[0]) if args and id(args[0]) in self._values and not self._paused else None
        alias = args[0].detach() if first is not None and func.__name__ in _RESHAPING_IN_PLACE else None
        result = func(*args, **kwargs)
        if first is not None and (result is args[0] or name == "setitem"):  # the rule needs what the tensor held before
            args = args if alias is None else (alias, *args[1:])
            self.note(args[0], first)
        if name.startswith(_RANDOM) and not self._paused:
            self.note(result, f"cannot convert the random numbers{source_line()}: draw them before the network")
        if self._paused or not self.knows([*args, *kwargs.values()]):
            return result
        if name == "item":
            return _OpaqueNumber("nan")
        if func.__name__ in _DECISIONS and not _checks_distribution():
            raise _data_dependence_error(name)
        written = args[0] if name == "setitem" else result
        results = written if isinstance(written, tuple | list) else [written]
        if not isinstance(results[0] if results else None, Tensor):
            return result
        content: TensorOrigin | Sequence[TensorOrigin] | str | None
        with self._pause():
            try:
                content = RULES[name](self, result, *args, **kwargs)
            except (KeyError, TypeError, ValueError) as error:
                reason = f" ({error})" if isinstance(error, ValueError) else f"; {suggest_operations(name, error)}"
                content = f"cannot convert the operation {name!r}{source_line()}{reason}"
                if str(error).startswith("cannot convert"):  # an operand could not: that is the cause
                    content = str(error)
        if content is not None:
            contents = content if isinstance(content, list) else [content] * len(results)
            for tensor, value in zip(results, contents, strict=True):
                self.note(tensor, value)
        return result

    def _recording_forward(self, name: str, module: Any, forward: Callable[..., Any]) -> Callable[..., Any]:
        """A forward method that records the layer."""

        def run(x: Any, *others: Any, **keywords: Any) -> Any:
            if self._paused or not self.knows([x, *others, *keywords.values()]):
                return forward(x, *others, **keywords)
            with prefix_errors(name), self._pause(), torch.no_grad():
                if self._is_neuron(module):
                    return self._record_neurons(name, module, x, [*others, *keywords.values()])
                if type(module).__name__ == "SynapseFilter":
                    self._check_single_input(name, self.value(x))
                skipped = any(word in type(module).__name__ for word in _SKIPPED)
                if type(module).__name__ not in (*SYNAPSES, *NORMS, "AdaptiveAvgPool2d", "Identity"):
                    convert_stateless(module)  # refuses an unknown layer before it runs and changes its state
                result = x.clone() if skipped else forward(x, *others, **keywords)
                result = result.detach()  # a tensor of its own, also if the layer returns its input
                self.note(result, record_layer(self, name, module, x))
                return result

        return run

    def _check_single_input(self, name: str, value: TensorOrigin) -> None:
        """Raise an error if a module with a state ran on another input before."""
        if self._input_of.setdefault(name, value.node) != value.node:
            raise ValueError(
                f"these neurons already run on the output of {self._input_of[name] or 'the input'}: use a copy "
                f"(copy.deepcopy) for the output of {value.node or 'the input'}"
            )

    def _record_neurons(self, name: str, module: Any, x: Tensor, states: Sequence[Any]) -> Any:
        """Record a call of neurons. They do not run, and keep their state."""
        value, step = self.value(x), self._calls.get(name, 0)
        self._check_single_input(name, value)
        node = self.node(name, module, (value.node,))
        if hasattr(module, "hidden_size"):
            x = x.new_zeros(*x.shape[:-1], module.hidden_size)
        if takes_all_steps(module):
            has_state = any(state is not None for state in states)
            if value.time not in (TimeLayout.WHOLE, TimeLayout.ALL) or step or has_state:
                raise ValueError(
                    "with step_mode='m', call the neurons once, with all time steps (T, B, ...) and without a state"
                )
            self.note_time_axis(value, 0)
            self._calls[name] = 1
            return self._record_all_steps(module, x, node)
        if value.time is not TimeLayout.WHOLE and value != replace(value, time=TimeLayout.STEP, steps=step):
            raise ValueError(
                f"call {step + 1} of these neurons does not get time step {step}; call neurons once a step"
            )
        self._calls[name] = step + 1
        spikes = self._record_output(x, TensorOrigin(node, TimeLayout.STEP, step))
        self._show_membrane(module, x, TensorOrigin(node, TimeLayout.STEP, step))
        state_names = _STATES.get(type(module).__name__, ())
        state_nodes = [
            *(f"{name}.{state}" for state in state_names),
            *([node] if type(module).__name__.startswith("R") else []),
        ]
        before = [TensorOrigin(state, TimeLayout.STEP, step - 1) for state in state_nodes]
        for state in (state for state in states if isinstance(state, Tensor)):
            if not (self.value(state) in before if self.knows(state) else _is_zero(state)):
                raise ValueError("the neurons get a foreign state; pass their own last state, or zeros at the start")
        if not state_names or (module.init_hidden and not module.output):
            return spikes
        nodes = [self.node(f"{name}.{state}", "state", (value.node,)) for state in state_names]
        return spikes, *(self._record_output(x, TensorOrigin(state, TimeLayout.STEP, step)) for state in nodes)

    def _show_membrane(self, module: Any, x: Tensor, value: TensorOrigin) -> None:
        """A forward method may read the attribute `v` of SpikingJelly's neurons."""
        if hasattr(module, "v"):
            silent = type(module).__name__.startswith("NonSpiking")
            module.v = self._record_output(
                x, value if silent else "cannot convert the attribute v of neurons that fire"
            )

    def _record_all_steps(self, module: Any, x: Tensor, node: str) -> Any:
        """The output of neurons that run all time steps at once."""
        decode, all_steps = getattr(module, "decode", ""), TensorOrigin(node, TimeLayout.ALL, len(x))
        self._show_membrane(module, x[-1], TensorOrigin(node, TimeLayout.STEP, len(x) - 1))
        if hasattr(module, "cells"):
            last = x[-1].expand(len(module.cells), -1, -1)
            state = self._record_output(last, "cannot convert a last state: use output[-1]")
            return self._record_output(x, all_steps), (state, state) if module.states_num() > 1 else state
        if decode == "max-mem":
            return self._record_output(x[-1], self.reduce_time(all_steps, "max"))
        if decode == "last_mem":
            return self._record_output(x[-1], TensorOrigin(node, TimeLayout.STEP, len(x) - 1))
        if decode == "mean-mem":
            return self._record_output(x[-1], TensorOrigin(node, TimeLayout.MEAN, len(x)))
        if decode is None:
            return [
                self._record_output(frame, TensorOrigin(node, TimeLayout.STEP, step)) for step, frame in enumerate(x)
            ]
        if decode:
            raise ValueError(f"unknown decode={decode!r}; use 'last_mem', 'mean-mem', 'max-mem' or None")
        return self._record_output(x, all_steps)

    def _record_output(self, x: Tensor, value: TensorOrigin | str) -> Tensor:
        result = x.clone()
        self.note(result, value)
        return result

    @contextmanager
    def _pause(self) -> Iterator[None]:
        """Context manager: torch functions are not recorded."""
        before, self._paused = self._paused, True
        try:
            yield
        finally:
            self._paused = before


def _is_layer(module: nn.Module) -> bool:
    """Whether a module is recorded as one layer. The forward methods of the others are followed."""
    package = type(module).forward.__module__ + "."
    if type(module) is nn.Flatten and (module.start_dim, module.end_dim) != (1, -1):
        return False
    return (
        package.startswith(_LIBRARIES)
        and not package.startswith(_TRANSPARENT)
        and type(module).__name__ not in _FOLLOWED
    )


def takes_all_steps(module: Any) -> bool:
    """Whether neurons of a library take all time steps in one call."""
    multi_step = any(base.__name__.startswith(("MultiStep", "SpikingRNNBase")) for base in type(module).__mro__)
    return multi_step or getattr(module, "step_mode", "s") == "m"


def name_function(func: Any) -> str:
    """The name of a torch function or of a tensor's property, without underscores at its ends."""
    return str((func.__self__ if func.__name__ == "__get__" else func).__name__).strip("_")


def _checks_distribution() -> bool:
    """Whether the caller of a torch function is in `torch.distributions`, which only looks at values to check them."""
    frame = sys._getframe(1)
    while frame.f_back and frame.f_code.co_name == "__torch_function__":
        frame = frame.f_back
    return str(frame.f_globals.get("__name__")).startswith("torch.distributions.")


def _data_dependence_error(function: str) -> ValueError:
    return ValueError(
        f"the forward method looks at values ({function}){source_line()}; it must run the same layers for all inputs"
    )


def _is_zero(x: Tensor) -> bool:
    return not torch.count_nonzero(x)

"""Counts the calls of any torch module into a trace, in any loop."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from functools import partial
from typing import Any

import torch
from torch import Tensor, nn
from torch.overrides import _get_current_function_mode

from neuro_engine.built_in import is_engine_module
from neuro_engine.engines.deferred import DeferredReads
from neuro_engine.engines.operand import is_constant
from neuro_engine.interop.arguments import Arguments
from neuro_engine.interop.module_call import ModuleCall
from neuro_engine.interop.module_copy import find_tensors
from neuro_engine.layers import EngineLayer, engine_layers
from neuro_engine.layers.base import counting_into, follow
from neuro_engine.meter.batch import Batch
from neuro_engine.meter.counters import ProductCounter, SynapseCounter, Zeros
from neuro_engine.meter.coverage import Audit, Coverage
from neuro_engine.meter.forward_pass import BatchSize, ForwardPass
from neuro_engine.meter.listing import is_compiled, list_modules, list_parameters
from neuro_engine.meter.module_calls import Part, Role, intercept_calls, list_parts, shorten_name
from neuro_engine.meter.neurons import NeuronLayer, Population
from neuro_engine.meter.nonzeros import hide_operations, is_binary, sum_whole_numbers
from neuro_engine.meter.origins import INPUT, UNKNOWN, NeuronsId, Origin, OriginTable, WeightId, make_origin
from neuro_engine.meter.tally import Tally
from neuro_engine.meter.time_steps import StepFollower
from neuro_engine.meter.watcher import Watcher
from neuro_engine.trace import Engine, EngineCount, Trace
from neuro_engine.uncounted import find_uncounted_layers


class Recorder:
    """Counts a module while its one `watch` lasts. Each batch adds a step and its examples to a trace.

    Args:
        module: any module.
        training: gets the batches that have gradients, and the declared ones with an update.
        prediction: gets the others.
        coverage: of this module. It gets what is missing from the traces.
        zeros: what counts as zero.
        examples: size of each batch that is not declared; 0 guesses it.

    Attributes:
        is_declared: whether a declared batch is open.
    """

    def __init__(
        self, module: nn.Module, training: Tally, prediction: Tally, coverage: Coverage, zeros: Zeros, examples: int = 0
    ) -> None:
        self._module, self._coverage, self._examples = module, coverage, examples
        self._training, self._prediction = training, prediction
        self._batch = Batch(training, BatchSize())
        self._trained: Trace | None = training.trace if training.trace.steps else None
        self.is_declared = False
        self._parts = list_parts(module)
        self._modules = {part.name: part.module for part in self._parts}
        self._engine_layers = [(name, x) for name, x in list_modules(module).items() if isinstance(x, EngineLayer)]
        self._origins = OriginTable()
        self._watcher = Watcher(
            ForwardPass(training.trace, coverage, is_closed=True), self._origins, zeros, self._add_gradient, globals()
        )
        self._watcher.keeps_order = bool(self._engine_layers)
        self._steps: StepFollower | None = None
        self._with_gradients: dict[ForwardPass, None] = {}
        self._deferred = DeferredReads()
        self._thread = 0
        self._seen: set[Part] = set()
        self._is_watching = False

    @property
    def is_running(self) -> bool:
        """Whether a call of the module, or of a part, has not returned."""
        return bool(self._watcher.running)

    @contextmanager
    def watch(self) -> Iterator[None]:
        """Context manager: count the module's calls. At its end the traces are complete, and the module as before."""
        with ExitStack() as stack:
            for name, layer in self._engine_layers:
                stack.callback(vars(layer).update, name=layer.name, analog_input=layer.analog_input)
                path = shorten_name(self._module, name)
                layer.name = self._coverage.owners.setdefault(path, path or "layer")
            if any(map(is_compiled, list_modules(self._module).values())):  # no mode sees its functions
                stack.enter_context(torch.compiler.set_stance("force_eager"))
            stack.enter_context(intercept_calls(self._parts, self._handle_call))
            stack.callback(self._end_watch)
            stack.callback(self.flush)
            self._is_watching = True
            yield

    def _end_watch(self) -> None:
        """The watcher refers back to this recorder. Without it, the passes are freed at once, with their tensors."""
        self._is_watching = False
        del self._watcher

    @contextmanager
    def declare(self, size: BatchSize) -> Iterator[None]:
        """Context manager: all calls are one batch of this size."""
        self.flush()
        self._batch = Batch(self._prediction, size)
        self._steps = None
        self.is_declared = True
        try:
            yield
        finally:
            self.is_declared = False
            self.flush()

    def begin_update(self) -> Trace | None:
        """An update makes a declared batch one of training. Returns the trace of the newest such batch, if any."""
        self.flush()
        if not self._batch.passes:
            return self._trained
        self._batch.tally = self._training
        return self._batch.trace

    def flush(self) -> None:
        """End the current pass, and its batch unless that is declared. Put their counts into the traces."""
        self._end_pass()
        if not self.is_declared:
            self._batch.record()
            if self._batch.passes and self._batch.tally is self._training:
                self._trained = self._batch.trace
            self._batch = Batch(self._training, BatchSize())

    def _end_pass(self) -> None:
        self._watcher.forward.close()
        while self._with_gradients:
            self._with_gradients.popitem()[0].record_backward()
        self._deferred.read()

    def _add_gradient(
        self, forward: ForwardPass, counter: SynapseCounter | ProductCounter, call: int, gradient: Tensor
    ) -> None:
        if self._is_watching:
            forward.close()
            counter.add_gradient(call, gradient)
            self._with_gradients[forward] = None

    # Calls from the user's loop

    def _handle_call(
        self, part: Part, forward: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]
    ) -> Any:
        if not self._watcher.running:
            return self._run_outermost(part, forward, args, kwargs)
        if self._thread != threading.get_ident():
            self._coverage.gaps["calls from a second thread"] = True
            return forward(*args, **kwargs)
        return self._run_part(part, forward, args, kwargs)

    def _run_outermost(
        self, part: Part, forward: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]
    ) -> Any:
        watcher, coverage = self._watcher, self._coverage
        self._thread = threading.get_ident()
        inputs = list(find_tensors([x.values if isinstance(x, Arguments) else x for x in (*args, *kwargs.values())]))
        self._choose_pass(part, inputs)
        for x in inputs:
            if not self._origins.get(x).is_signal:
                self._origins.set(x, INPUT)
        is_whole = not part.name or watcher.forward.is_repeat
        if not is_whole:
            coverage.gaps["the code between the calls of the layers"] = True
        watcher.has_gradients = torch.is_grad_enabled()
        watcher.is_audited = part.module.training not in coverage.audited_modes
        with ExitStack() as stack:
            if self._engine_layers:
                stack.enter_context(counting_into(self._engine_layers, watcher.forward.trace, self._deferred))
            if watcher.is_audited:
                stack.enter_context(Audit(coverage, self._name_running))
            with watcher:
                output = self._run_part(part, forward, args, kwargs)
        if watcher.is_audited:
            coverage.audited_modes.add(part.module.training)
        watcher.finish_call()
        outputs = list(find_tensors(output))
        watcher.forward.outputs.update(map(self._origins.get, outputs))
        watcher.forward.output_shape = outputs[0].shape if outputs and is_whole else ()
        if self._steps is not None:
            self._steps.end_call()
        return output

    def _name_running(self) -> str:
        """Empty for NeuroFed's layers, which count themselves."""
        part = self._watcher.running[-1]
        return "" if part.role is Role.OURS else part.title

    def _choose_pass(self, part: Part, inputs: Sequence[Tensor]) -> None:
        last = self._watcher.forward
        if torch._C._current_graph_task_id() != -1:  # a checkpoint computes a part again
            last.close()
            size = BatchSize(last.size.examples)
            self._batch.tally = self._training
            self._watcher.forward = ForwardPass(self._batch.trace, self._coverage, size, is_repeat=True)
            self._batch.repeats.append(self._watcher.forward)
            self._steps = None
        elif not self._continues_pass(part, inputs):
            self._begin_pass(part, inputs)

    def _continues_pass(self, part: Part, inputs: Sequence[Tensor]) -> bool:
        if not self.is_declared:
            return self._steps is not None and self._steps.continues(part.module, inputs, self._origins)
        last = self._watcher.forward
        return not (last.is_closed or last.is_repeat) and self._watcher.has_gradients == torch.is_grad_enabled()

    def _begin_pass(self, part: Part, inputs: Sequence[Tensor]) -> None:
        self.flush()
        if not self.is_declared:
            tally = self._training if torch.is_grad_enabled() else self._prediction
            self._batch = Batch(tally, BatchSize(self._examples))
        elif torch.is_grad_enabled():
            self._batch.tally = self._training
        forward = ForwardPass(self._batch.trace, self._coverage, self._batch.declared)
        forward.input_shape = inputs[0].shape if inputs else ()
        self._batch.passes.append(forward)
        self._watcher.forward = forward
        has_all_steps = self.is_declared or is_engine_module(part.module)
        self._steps = None if has_all_steps else StepFollower(forward, part.module, self._modules)
        self._mark_parameters()

    def _mark_parameters(self) -> None:
        counted = {parameter for _, layer in self._engine_layers for parameter in layer.parameters()}
        for name, parameter in list_parameters(self._module).items():
            if parameter not in counted:
                size = 0 if nn.parameter.is_lazy(parameter) else parameter.numel()
                self._origins.set(parameter, make_origin(weight=WeightId(size, shorten_name(self._module, name))))

    # Calls within the module

    def _run_part(self, part: Part, forward: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        running = self._watcher.running
        if part not in self._seen:
            self._begin_part(part, args)
        if isinstance(part.module, ModuleCall) and args and not self.is_declared:
            self._batch.declared = self._watcher.forward.declared = BatchSize(*part.module.measure_batch(args[0]))
        if part.role is Role.OURS and args and isinstance(args[0], Tensor):  # its kernels call no function of torch
            self._watcher.forward.observe_spikes(part, args[0], self._origins.get(args[0]))
            _show_first_input(part.module, args[0])
        running.append(part)
        try:
            if part.neurons is not None:
                return self._run_neurons(
                    part, part.neurons, partial(forward, *args, **kwargs), (*args, *kwargs.values(), None)
                )
            output = forward(*args, **kwargs)
        finally:
            running.pop()
        if part.role is Role.OURS:
            self._mark_our_output(part, args, output)
        elif args and isinstance(output, Tensor) and self._origins.get(output) is UNKNOWN:
            self._inspect_opaque(part, args[0], output)
        self._watcher.forward.returned_modules.add(part.name)
        if part.name in self._watcher.forward.signed_modules:
            self._observe_outputs(part, output)
        return output

    def _observe_outputs(self, part: Part, output: Any) -> None:
        for position, x in enumerate(find_tensors(output)):
            self._watcher.forward.observe_spikes((part, position), x, self._origins.get(x))

    def _begin_part(self, part: Part, args: tuple[Any, ...]) -> None:
        self._seen.add(part)
        module = part.module
        if part.role is Role.OURS:
            with hide_operations():
                if args and isinstance(args[0], Tensor) and not is_binary(args[0]):
                    follow(dict(module.named_children()).get("layers", module), True)  # a network asks its chain
            for name in find_uncounted_layers(module):
                path = f"{part.name}.{shorten_name(module, name)}" if module._modules else part.name
                self._coverage.gaps[path.removeprefix(".")] = True
        elif part.role is Role.WATCHED and part.name and _has_own_work(module):
            self._coverage.idle_modules.setdefault(part.title, True)
            if _has_matrix(module) and not isinstance(module, nn.Embedding | nn.LayerNorm | nn.RMSNorm):
                self._coverage.weighted_modules.add(part.title)

    def _run_neurons(self, part: Part, layer: NeuronLayer, run: Callable[[], Any], arguments: tuple[Any, ...]) -> Any:
        watcher, coverage = self._watcher, self._coverage
        given = self._origins.get(arguments[0])
        watcher.recent_layers.clear()
        watcher.recent_gates = gates = Population(())
        if part.name in coverage.plain_neurons and _get_current_function_mode() is watcher:
            watcher.__exit__(None, None, None)
            try:
                output = run()
            finally:
                watcher.__enter__()
        else:
            output = run()
            if not watcher.recent_layers and not _has_matrix(part.module):
                coverage.plain_neurons.add(part.name)
        sources = given.currents.union(watcher.recent_layers)
        if any(watcher.forward.synapses[name].inputs == {given} for name in watcher.recent_layers):
            sources = frozenset(watcher.recent_layers)  # the layer has its own input weights
        name = NeuronsId(part.name, (), sources)
        spikes, *state = find_tensors(output)
        with hide_operations():
            # Some neurons that never fire return only their last membrane
            is_reduced = not layer.fires and not watcher.recent_layers and isinstance(arguments[0], Tensor)
            counts = layer.count(arguments[0] if is_reduced else spikes)
        watcher.forward.add_neurons(
            name, replace(counts, updates=gates.updates, fired=gates.fired) if gates.updates else counts
        )
        watcher.forward.note_feeders(name, given)
        fired = frozenset([name]) if layer.fires else frozenset()
        self._origins.set(state, make_origin(sources, fired, given.is_input and not sources))
        self._origins.set(spikes, make_origin(frozenset() if layer.fires else sources, fired))
        return output

    def _mark_our_output(self, part: Part, args: tuple[Any, ...], output: Any) -> None:
        """NeuroFed's layers count their own neurons. Those without weights or neurons only move values."""
        given = self._origins.join(args)
        if any(engine_layers(part.module)):
            self._watcher.forward.outputs.add(given)
            given = make_origin(spikes=frozenset([NeuronsId(part.name, (), frozenset())]))
        self._origins.set(output, given)
        _count_integer_spikes(part.module, output)

    def _inspect_opaque(self, part: Part, x: object, output: Tensor) -> None:
        """A module of TorchScript or C++ hides its functions. It has neurons if it turns a current into spikes."""
        given: Origin = self._origins.get(x)
        if given.find_unfired_currents() and isinstance(x, Tensor) and x.shape == output.shape:
            with hide_operations():
                if is_binary(output) and not is_binary(x):
                    name = NeuronsId(part.name, (), given.currents)
                    self._watcher.forward.add_neurons(name, NeuronLayer().count(output))
                    self._coverage.idle_modules[part.title] = False
                    given = make_origin(spikes=frozenset([name]))
        self._origins.set(output, given)


def _show_first_input(module: nn.Module, x: Tensor) -> None:
    """A whole network may run in one kernel, which shows the trace no input."""
    first = None if isinstance(module, EngineLayer) else next(engine_layers(module), ("", None))[1]
    if first is not None and first.analog_input and first.trace is not None and x.dim():
        first.trace.inspect_input(first.name, x, is_constant=is_constant(x), has_integer_spikes=first.input_spikes > 1)


def _count_integer_spikes(module: nn.Module, output: object) -> None:
    """The engines count only whether a neuron has fired."""
    is_integer = isinstance(module, EngineLayer) and module.surrogate is not None and module.neuron.max_spikes > 1
    if is_integer and isinstance(module.trace, Trace) and isinstance(output, Tensor):
        with hide_operations():
            module.trace.record(str(module.name), Engine.FP, EngineCount(spikes=sum_whole_numbers(output.abs())))


def _has_matrix(module: nn.Module) -> bool:
    with hide_operations():
        return any(nn.parameter.is_lazy(x) or x.dim() > 1 for x in list_parameters(module).values())


def _has_own_work(module: nn.Module) -> bool:
    """Whether a module is a layer with parameters, and no container."""
    if isinstance(module, torch.jit.ScriptModule):
        return any(True for _ in module.parameters())
    return not module._modules and any(x is not None for x in module._parameters.values())

"""Makes a network for the chip of any torch module, and turns its trained weights back into those of the module.

A module with neurons of snnTorch or SpikingJelly, or with hand-written ones, is converted, if its call is pure, and the
result gives the same outputs and trains in the same way. Any other module keeps its own forward method, and
`neuro_engine.meter` counts it.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any

import torch
from torch import Tensor, nn
from torch.nn.parameter import is_lazy

from neuro_engine.built_in import is_engine_module
from neuro_engine.interop.adapted_module import AdaptedModule, FirstCall, OwnForwardNetwork, ScoreNetwork, State
from neuro_engine.interop.arguments import Inputs, to_arguments
from neuro_engine.interop.input_kinds import are_spikes, get_input_kinds, mark_analog_inputs
from neuro_engine.interop.module_call import InputLayout, ModuleCall, OutputSelector, arrange_batch
from neuro_engine.interop.module_conversion import convert_module, find_lost_hook
from neuro_engine.interop.module_copy import OriginalModule, copy_module, find_reached_parameters
from neuro_engine.interop.module_layout import AmbiguousLayoutError, DrawBatch, choose_probe_size, find_layout
from neuro_engine.interop.neuron_recorder import ThresholdWatch
from neuro_engine.interop.output_axes import find_output_axes
from neuro_engine.interop.refusals import explain_refusal
from neuro_engine.layer_names import OWN_PREFIX
from neuro_engine.layers import EngineLayer, SpikingLayer
from neuro_engine.network import SpikingNetwork
from neuro_engine.trace import Trace
from neuro_engine.uncounted import is_library_neuron

_AVERAGED_TYPES = (torch.float32, torch.int64)


def adapt_module(
    module: nn.Module,
    examples: Tensor | DrawBatch,
    *,
    layout: InputLayout | None = None,
    output: OutputSelector | None = None,
    batch_size: int = 0,
    original: OriginalModule | None = None,
    keep_forward: str = "",
    check_training: bool = True,
    force_conversion: bool = False,
    steps: int = 0,
) -> AdaptedModule:
    """Make a network of a module. Neither the module nor torch's random generator changes.

    Args:
        module: any module that returns (B, outputs), or that for each time step.
        examples: some inputs (B, ...), or a function that makes batches. If they have time steps, these are axis 1.
        layout: what the forward method takes; None finds it out.
        output: chooses the output from what the forward method returns; None takes the first.
        batch_size: the size to try if the module does not take other batches.
        original: the module that the user's functions name, if `module` is a copy of it.
        keep_forward: a reason why the module must train with its own forward method.
        check_training: with False, a conversion needs only the same outputs.
        force_conversion: whether a module is converted although its call is not pure.
        steps: the time steps of a batch-first module, for the meter. With 0 it guesses them.

    Raises:
        ValueError: if the module does not run on the examples, or has nothing to train.
    """
    if any(isinstance(part, torch.jit.ScriptModule) and list(part.parameters()) for part in module.modules()):
        raise ValueError("a copy of a TorchScript module does not train: pass the module without torch.jit")
    draw = partial(_take_examples, examples) if isinstance(examples, Tensor) else examples
    original, module = original or OriginalModule(module), copy_module(module).float().cpu()
    module.zero_grad()
    if not any(parameter.requires_grad for parameter in module.parameters()):
        raise ValueError(
            f"{type(module).__name__} has no parameter that requires a gradient: there is nothing to train"
        )
    with torch.random.fork_rng(devices=[]):
        torch.manual_seed(0)  # a random forward method must lead to the same choices on all machines
        call = ModuleCall(module, "batch-first", output, original)
        call.steps = steps
        probe = draw(range(_fit_layout(call, draw, layout, batch_size)))
        with ThresholdWatch() as watch:
            call, states = _run_first_batch(call, probe)
        if call.last_outputs is not None:
            keep_forward = "output= chooses several tensors; choose one"
        convert = partial(convert_module, check_training=check_training, force=force_conversion)
        adapted = _choose_network(
            call, probe, states, keep_forward, convert, fires=watch.has_seen, check_training=check_training
        )
        return _inspect(replace(adapted, first_call=_describe_first_call(module, call, probe, states)), probe)


def needs_calibration(network: SpikingNetwork) -> bool:
    """Whether all spiking layers are NeuroFed's, with the gains of 1 that new ones have."""
    gains = [layer.gain for _, layer in network.engine_layers() if isinstance(layer, SpikingLayer)]
    return bool(gains) and all(gain is not None and bool((gain == 1).all()) for gain in gains)


def _take_examples(examples: Tensor, numbers: Sequence[int]) -> Tensor:
    return examples[torch.tensor(numbers) % len(examples)]


def _fit_layout(call: ModuleCall, draw: DrawBatch, given: InputLayout | None, batch_size: int) -> int:
    """Set the call's layout, and its batch size if that is fixed. Returns a batch size that it takes."""
    size = choose_probe_size(draw)
    try:
        call.layout = find_layout(call, draw, size, given)
    except ValueError as error:
        if not batch_size or isinstance(error, AmbiguousLayoutError):
            raise
        try:
            call.layout = find_layout(call, draw, batch_size, given)
        except ValueError as second:
            raise second if isinstance(second, AmbiguousLayoutError) else error from None
        call.fixed_batch = batch_size
    return call.fixed_batch or size


def _run_first_batch(call: ModuleCall, probe: Inputs) -> tuple[ModuleCall, list[str]]:
    """Returns the call to train, and the names of the buffers that hold the state of neurons.

    A copy runs, because observers learn from each input. It replaces the call only if tensors needed a first input:
    lazy layers for their shapes, and observers that begin at infinity, which cannot be averaged.

    Raises:
        ValueError: if the output depends on parameters that the module does not contain.
    """
    scratch, size = copy_module(call).eval(), to_arguments(probe).examples
    before = {name: x.clone() for name, x in scratch.module.named_buffers() if not is_lazy(x)}
    with torch.enable_grad():
        output = scratch(arrange_batch(probe, call.layout))
    own = {id(parameter) for parameter in scratch.parameters()}
    foreign = [parameter for parameter in find_reached_parameters(output) if id(parameter) not in own]
    if foreign:
        shape = tuple(foreign[0].shape)
        raise ValueError(
            f"a copy of {type(call.module).__name__} uses a parameter {shape} that it does not contain, "
            "so this would not train: reach layers through `self`, not through a lambda, a global or a plain list"
        )
    states = [
        name
        for name, x in scratch.module.named_buffers()
        if x.grad_fn or (x.dim() > 1 and size in x.shape[:2] and not (name in before and torch.equal(x, before[name])))
    ]
    if _describe_tensors(scratch.module, states) != _describe_tensors(call.module, states):
        call = copy_module(scratch)
    call.last_outputs, call.unused_arguments = scratch.last_outputs, scratch.unused_arguments
    return call, states


def _describe_tensors(module: nn.Module, left_out: Sequence[str]) -> dict[str, tuple[torch.Size, bool] | None]:
    """The shape of each tensor, and whether it is finite. None for a lazy one."""
    tensors = {name: x for name, x in module.state_dict(keep_vars=True).items() if name not in left_out}
    return {name: None if is_lazy(x) else (x.shape, bool(x.isfinite().all())) for name, x in tensors.items()}


def _describe_first_call(module: nn.Module, call: ModuleCall, probe: Inputs, states: Sequence[str]) -> FirstCall | None:
    """None unless the first call has changed a shape. Torch's lazy layers take any shape when they are loaded."""
    before = module.state_dict(keep_vars=True)
    after = call.module.state_dict()
    shapes = {name: list(x.shape) for name, x in before.items() if not is_lazy(x) and name not in states}
    changed = {name: shape for name, shape in shapes.items() if name in after and list(after[name].shape) != shape}
    input_shape = list(probe.shape) if isinstance(probe, Tensor) and probe.is_floating_point() else []
    return FirstCall(changed, call.layout, input_shape) if changed else None


def _choose_network(
    call: ModuleCall,
    probe: Inputs,
    states: Sequence[str],
    keep_forward: str,
    convert: Callable[[ModuleCall, Tensor], AdaptedModule],
    *,
    fires: bool,
    check_training: bool,
) -> AdaptedModule:
    module, note = call.module, ""
    parts = list(module.modules())
    if not (isinstance(probe, Tensor) and probe.is_floating_point()):
        keep_forward = keep_forward or "its input is not one tensor of floating-point numbers; join the inputs to one"
    if type(module) is SpikingNetwork and not (keep_forward or call.output) and all(map(_is_ours, parts)):
        with torch.no_grad():
            if module.eval()(arrange_batch(probe, call.layout)).dim() == 2:
                return AdaptedModule(module, call, dict, call.layout)
    if (fires or any(map(is_library_neuron, parts))) and not any(isinstance(part, EngineLayer) for part in parts):
        if check_training and (hooked := find_lost_hook(module)):
            keep_forward = explain_refusal(ValueError(f"{hooked} has a hook; remove it"), call, probe)
        if not keep_forward and isinstance(probe, Tensor):
            try:
                return convert(copy_module(call), probe)
            except Exception as error:  # the recorded run executes the user's code
                keep_forward = explain_refusal(error, call, probe)
        note = f"{type(module).__name__} was not converted, and trains with its own forward method: {keep_forward}"
    for part in parts:
        if isinstance(part, EngineLayer):
            part.register_forward_hook(_widen_output)
    stored = module.state_dict()
    local = {name: stored[name] for name in _list_local_buffers(module) if name in stored}
    local |= {name: torch.zeros(0) for name in states if name in stored}
    network = OwnForwardNetwork(call, [*local, *states])
    restore = partial(_restore_own_state, local)
    adopt = partial(_import_own_state, local)
    return AdaptedModule(network, call, restore, call.layout, note=note, import_state=adopt)


def _list_local_buffers(module: nn.Module) -> list[str]:
    """The constants of a library's neurons, and buffers of types that cannot be averaged, such as masks."""
    return [
        name
        for path, part in module.named_modules(remove_duplicate=False)
        for name, buffer in part.named_buffers(path, recurse=False, remove_duplicate=False)
        if is_library_neuron(part) or buffer.dtype not in _AVERAGED_TYPES
    ]


def _is_ours(module: nn.Module) -> bool:
    return is_engine_module(module) or type(module) in (nn.Identity, nn.Sequential)


def _widen_output(_layer: nn.Module, _inputs: Any, output: Any) -> Any:
    """Torch's layers do not take the float16 in which the engines store spikes."""
    return output.float() if isinstance(output, Tensor) else output


def _restore_own_state(local: State, state: State) -> dict[str, Tensor]:
    return {**local, **{name.removeprefix(OWN_PREFIX): values for name, values in state.items()}}


def _import_own_state(local: State, state: State) -> dict[str, Tensor]:
    return {f"{OWN_PREFIX}{name}": values for name, values in state.items() if name not in local}


@torch.no_grad()
def _inspect(adapted: AdaptedModule, probe: Inputs) -> AdaptedModule:
    """Set what only a run shows: which layers get values instead of spikes, and where the output has its time."""
    network = adapted.network
    adapted = replace(adapted, declared_kinds=get_input_kinds(network), takes_spikes=are_spikes(probe))
    output = mark_analog_inputs(network, adapted.arrange(probe))
    output = network.move_time(output) if isinstance(network, ScoreNetwork) else output
    _try_meter(adapted, probe)
    axes = find_output_axes(adapted.call, probe) if isinstance(network, ScoreNetwork) and output.dim() > 2 else None
    outputs = output.shape[-1] if output.dim() in (2, 3) else 0
    if isinstance(network, ScoreNetwork) and axes is not None:
        network.time_axis, network.readout = axes.time_axis, "sum" if axes.is_spikes else "mean"
        outputs = output.shape[1] if axes.time_axis == 2 else outputs
    has_clear_time = axes is None or axes.is_certain
    return replace(adapted, outputs=outputs, output_shape=tuple(output.shape), has_clear_time=has_clear_time)


def _try_meter(adapted: AdaptedModule, probe: Inputs) -> None:
    """Find out what the meter misses, so that a run can say it before its first round."""
    if adapted.network.coverage is None:
        return
    scratch = adapted.build_network()
    with scratch.eval().recording(Trace()):
        scratch(adapted.arrange(probe))
    with suppress(Exception), scratch.train().recording(Trace()):  # a trial step reports the module's error
        scratch(adapted.arrange(probe))
    adapted.network.coverage = scratch.coverage

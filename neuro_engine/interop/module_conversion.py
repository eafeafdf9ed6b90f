"""Converts a user's spiking module so that its trained weights can go back."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from dataclasses import replace
from functools import cache, partial

import torch
from torch import Tensor, nn

from neuro_engine.interop.adapted_module import AdaptedModule, ScoreNetwork, State
from neuro_engine.interop.conversion_check import ConversionCheck, LengthProof, find_side_effect
from neuro_engine.interop.convert_neurons import (
    ConvertedNeurons,
    convert_snntorch_neurons,
    convert_spikingjelly_neurons,
)
from neuro_engine.interop.module_call import ModuleCall, OutputSelector
from neuro_engine.interop.module_copy import copy_module, find_hooked
from neuro_engine.interop.neuron_fit import convert_written_neurons
from neuro_engine.interop.neuron_recorder import NeuronRecorder
from neuro_engine.interop.recorded_graph import TimeLayout
from neuro_engine.interop.traced import build_network, record_forward
from neuro_engine.interop.weight_links import WeightLinks, record_links
from neuro_engine.layers import Current, EngineLayer
from neuro_engine.network import SpikingNetwork
from neuro_engine.uncounted import is_library_neuron


def convert_module(call: ModuleCall, probe: Tensor, *, check_training: bool, force: bool = False) -> AdaptedModule:
    """The converted module. With `force`, a call that is not pure gets only a note.

    Raises:
        ValueError: unless it gives the module's outputs, and with `check_training` trains as the module does.
    """
    module = call.module.train()
    with record_links() as links:
        network, steps = _build_network(call, probe, exact=check_training)
    if not (any(map(is_library_neuron, module.modules())) or any(map(_fires, network.modules()))):
        raise ValueError("its output depends on no spikes; return what the neurons feed, or choose it with output=")
    _match_parameters(network, module, links)
    note = ""
    if side_effect := find_side_effect(call, probe) if check_training else "":
        if not force:
            raise ValueError(f"{side_effect}, so later ones may differ; do that in the Dataset, or outside the module")
        note = (
            f"{side_effect}, but the converted network of {type(module).__name__} always repeats one call, because "
            "the setting force_conversion is true, or is that of a stored model: start a new run without it"
        )
    restore = partial(_restore_state, network, module, links)
    adopt = partial(_import_state, call, probe, exact=check_training)
    converted = AdaptedModule(network, call, restore, "time-first", note=note, import_state=adopt)
    choices = [converted]
    if call.layout == "batch-first":  # a sequence, or one input for all steps
        choices = [*choices * (probe.shape[1] == steps), replace(converted, input_layout="batch-first", repeats=steps)]
    for adapted in choices:
        if (check := ConversionCheck(adapted, probe)).has_same_outputs():
            if check_training:
                check.require_same_step()
            return replace(adapted, proof=LengthProof(adapted, probe)) if check_training else adapted
    raise ValueError(
        "the converted network gives other outputs, for an unknown cause; check that the module computes the same in "
        "each time step, in training and in evaluation, and that its neurons start at zero"
    )


def find_lost_hook(module: nn.Module) -> str | None:
    """The name of a layer or parameter with a hook that a converted network would not have. None if there is none."""
    scratch = copy_module(module)
    for parameter in scratch.parameters():
        for key in _list_autapse_hooks(parameter):
            (parameter._backward_hooks or {}).pop(key)
    for part in filter(is_library_neuron, scratch.modules()):
        for parameter in part.parameters():  # the check of a step judges these
            hooks = parameter._backward_hooks or {}
            for key in [key for key, hook in hooks.items() if _is_of_snntorch(hook)]:
                hooks.pop(key)
    return find_hooked(scratch)


def _is_of_snntorch(hook: object) -> bool:
    return str(getattr(hook, "__module__", "")).startswith("snntorch.")


def _list_autapse_hooks(parameter: Tensor) -> dict[int, Callable[[Tensor], Tensor | None]]:
    """The hooks with which Norse keeps the diagonal of its recurrent weights at 0, by their keys."""
    functions = {key: x for key, x in (parameter._backward_hooks or {}).items() if inspect.isfunction(x)}
    return {key: x for key, x in functions.items() if x.__module__.startswith("norse.") and "autapse" in x.__name__}


def _build_network(call: ModuleCall, probe: Tensor, *, exact: bool) -> tuple[ScoreNetwork, int]:
    """The network with the module's weights, and the time steps of its forward method."""
    neurons_of = cache(partial(_convert_neurons, exact=exact))
    make_recorder: Callable[..., NeuronRecorder] = NeuronRecorder
    output: OutputSelector | None = call.select
    example = probe if call.layout == "batch-first" else probe.transpose(0, 1)
    one_step = call.layout == "step" and any(map(is_library_neuron, call.module.modules()))
    if one_step:
        example = example[0]
    elif call.layout == "step":  # hand-written neurons show their state only in a loop over time
        example, output = probe, None
        make_recorder = partial(NeuronRecorder, forward=lambda x: call(x.transpose(0, 1)))
    elif call.layout == "batch-first":
        make_recorder = partial(NeuronRecorder, input_time_axis=1)
    call.reset()
    with call.original.redirect(call.module):
        nodes, last, steps = record_forward(call.module, neurons_of, example.contiguous(), output, make_recorder)
        if one_step:  # the caller has the loop over time
            nodes = {name: replace(node, repeats=True) for name, node in nodes.items()}
        network = ScoreNetwork(dict(build_network(nodes, neurons_of, last, steps, exact=exact).layers))
    network.moved_axis = last.axis if last.time is TimeLayout.MOVED else 0
    return network, steps


def _import_state(call: ModuleCall, probe: Tensor, state: State, *, exact: bool) -> dict[str, Tensor]:
    """The converted network's tensors for a `state_dict` of the module, and those that it has only as constants."""
    scratch = copy_module(call).train()
    scratch.module.load_state_dict(state)
    with torch.random.fork_rng(devices=[]):
        network, _ = _build_network(scratch, probe, exact=exact)
    return dict(network.state_dict())


def _convert_neurons(module: nn.Module, *, exact: bool) -> ConvertedNeurons | None:
    of_snntorch = convert_snntorch_neurons(module, None, exact=exact)
    return of_snntorch or convert_spikingjelly_neurons(module, None) or convert_written_neurons(module)


def _fires(layer: nn.Module) -> bool:
    """The layer in a `Current` has neurons that are not used."""
    parts = [] if isinstance(layer, Current) else layer.children()
    return any(isinstance(part, EngineLayer) and part.surrogate is not None for part in parts)


def _match_parameters(network: SpikingNetwork, module: nn.Module, links: WeightLinks) -> None:
    """Let the network train exactly the tensors that the module trains.

    Raises:
        ValueError: if trained values could not be written back.
    """
    owners = {x.untyped_storage().data_ptr(): x for x in module.state_dict(keep_vars=True).values()}
    users: dict[int, Tensor] = {}
    for layer_name, layer in network.layers.named_modules():
        for name, parameter in list(layer.named_parameters(recurse=False)):
            if (source := links.find_source(parameter)) is None:  # such as the bias of a layer that has none
                delattr(layer, name)
                layer.register_buffer(name, parameter.detach(), persistent=False)
                continue
            owner = owners.get(source.untyped_storage().data_ptr())
            if owner is None or users.setdefault(source.data_ptr(), parameter) is not parameter:
                raise ValueError(
                    f"{layer_name}: its {name} is computed, or shared with another layer; give it its own parameter"
                )
            if not parameter.isfinite().all():
                raise ValueError(f"{layer_name}: its {name} is infinite; start with finite values")
            parameter.requires_grad_(owner.requires_grad)
            for hook in _list_autapse_hooks(owner).values():
                parameter.register_hook(hook)


def _restore_state(network: SpikingNetwork, module: nn.Module, links: WeightLinks, state: State) -> dict[str, Tensor]:
    """The module's `state_dict` for a state of its converted network. Tensors that have not changed keep their bits."""
    originals = module.state_dict()
    copies = {x.untyped_storage().data_ptr(): x.untyped_storage().clone() for x in originals.values()}

    def view_copy(x: Tensor) -> Tensor:
        return x.new_empty(0).set_(copies[x.untyped_storage().data_ptr()], x.storage_offset(), x.shape, x.stride())

    for name, initial in network.state_dict(keep_vars=True).items():
        if (source := links.find_source(initial)) is not None and not torch.equal(state[name], initial):
            view_copy(source.detach()).copy_(links.invert(initial, state[name]))
    return {name: view_copy(x) for name, x in originals.items()}

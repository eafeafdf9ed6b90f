"""Converts a user's module of snnTorch or SpikingJelly so that its trained weights can go back."""

from __future__ import annotations

from dataclasses import replace
from functools import cache, partial

import torch
from torch import Tensor, nn

from neuro_engine.interop.adapted_module import AdaptedModule, ScoreNetwork, State
from neuro_engine.interop.conversion_check import ConversionCheck
from neuro_engine.interop.convert_neurons import (
    ConvertedNeurons,
    convert_snntorch_neurons,
    convert_spikingjelly_neurons,
)
from neuro_engine.interop.module_call import ModuleCall
from neuro_engine.interop.module_copy import copy_module
from neuro_engine.interop.traced import build_network, record_forward
from neuro_engine.interop.weight_links import WeightLinks, record_links
from neuro_engine.network import SpikingNetwork


def convert_module(call: ModuleCall, probe: Tensor, *, check_training: bool) -> AdaptedModule:
    """The converted module.

    Raises:
        ValueError: unless it gives the module's outputs, and with `check_training` trains as the module does.
    """
    module = call.module.train()
    with record_links() as links:
        network, steps = _build_network(call, probe, exact=check_training)
    _match_parameters(network, module, links)
    restore = partial(_restore_state, network, module, links)
    adopt = partial(_import_state, call, probe, exact=check_training)
    converted = AdaptedModule(network, call, restore, "time-first", import_state=adopt)
    choices = [converted]
    if call.layout == "batch-first":  # a sequence, or one input for all steps
        choices = [*choices * (probe.shape[1] == steps), replace(converted, input_layout="batch-first", repeats=steps)]
    for adapted in choices:
        if (check := ConversionCheck(adapted, probe)).has_same_outputs():
            if check_training:
                check.require_same_step()
            return adapted
    raise ValueError("the converted network gives other outputs")


def _build_network(call: ModuleCall, probe: Tensor, *, exact: bool) -> tuple[ScoreNetwork, int]:
    """The network with the module's weights, and the time steps of its forward method."""
    neurons_of = cache(partial(_convert_neurons, exact=exact))
    inputs = (probe[None] if call.layout == "batch-first" else probe.transpose(0, 1)).contiguous()
    call.reset()
    with call.original.redirect(call.module):
        example = inputs if call.layout == "time-first" else inputs[0]
        nodes, last, steps = record_forward(call.module, neurons_of, example, call.select)
        if call.layout == "step":  # the caller has the loop over time
            nodes = {name: replace(node, repeats=True) for name, node in nodes.items()}
        return ScoreNetwork(dict(build_network(nodes, neurons_of, last, steps, exact=exact).layers)), steps


def _import_state(call: ModuleCall, probe: Tensor, state: State, *, exact: bool) -> dict[str, Tensor]:
    """The converted network's tensors for a `state_dict` of the module, and those that it has only as constants."""
    scratch = copy_module(call).train()
    scratch.module.load_state_dict(state)
    with torch.random.fork_rng(devices=[]):
        network, _ = _build_network(scratch, probe, exact=exact)
    return dict(network.state_dict())


def _convert_neurons(module: nn.Module, *, exact: bool) -> ConvertedNeurons | None:
    return convert_snntorch_neurons(module, None, exact=exact) or convert_spikingjelly_neurons(module, None)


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
                raise ValueError(f"{layer_name}: its {name} is computed, or shared with another layer")
            if not parameter.isfinite().all():
                raise ValueError(f"{layer_name}: its {name} is infinite, as for a beta of 0 or 1")
            parameter.requires_grad_(owner.requires_grad)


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

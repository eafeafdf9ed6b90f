"""Makes a network for the chip of any torch module, and turns its trained weights back into those of the module.

A module of snnTorch or SpikingJelly is converted, if the result gives the same outputs. Any other module keeps its own
forward method, and the engines compute its synapses.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, replace
from functools import cache, partial
from typing import Any

import torch
from torch import Tensor, nn

from neuro_engine.interop.convert_neurons import (
    ConvertedNeurons,
    convert_snntorch_neurons,
    convert_spikingjelly_neurons,
)
from neuro_engine.interop.counted_synapse import CHILD_NAME, count_synapses, is_binary
from neuro_engine.interop.module_call import (
    InputLayout,
    ModuleCall,
    OutputSelector,
    are_mostly_equal,
    arrange_batch,
    copy_module,
    fill_probe,
    find_batch_axis,
    find_layout,
    reset_neurons,
)
from neuro_engine.interop.traced import build_network, record_forward
from neuro_engine.interop.weight_links import WeightLinks, record_links
from neuro_engine.layers import EngineLayer, SpikingLayer, engine_layers
from neuro_engine.network import SpikingNetwork
from neuro_engine.uncounted import find_uncounted_layers, is_library_neuron

State = Mapping[str, Tensor]
_CHECK_GAIN = 3.0
"""Factor on the weights when a conversion is checked, so that an untrained network fires."""
_OWN_PREFIX = "layers.call.module."


class ScoreNetwork(SpikingNetwork):
    """Layers whose output may have time steps, as a network that returns (B, outputs).

    Attributes:
        time_axis: the axis of the time steps in the layers' output; None if there is none.
        counts_spikes: whether the time steps are added up. Otherwise the result is their mean.
        last_output: the layers' output in the newest call, for a loss that needs the time steps.
    """

    time_axis: int | None = None
    counts_spikes = False
    last_output: Tensor | None = None

    def forward(self, x: Tensor) -> Tensor:
        """The outputs (B, O) for the input (T, B, ...)."""
        output = self.last_output = super().forward(x).float()
        if self.time_axis is None:
            return output
        return output.sum(self.time_axis) if self.counts_spikes else output.mean(self.time_axis)


class OwnForwardNetwork(ScoreNetwork):
    """A module with its own forward method. Its layers have the names that they have in the module."""

    def __init__(self, call: ModuleCall) -> None:
        super().__init__({"call": call})

    @property
    def _module(self) -> nn.Module:
        return self.layers["call"].get_submodule("module")

    def engine_layers(self) -> Iterator[tuple[str, EngineLayer]]:
        """See `SpikingNetwork`."""
        for name, layer in engine_layers(self._module):
            yield self._shorten(name.removesuffix(CHILD_NAME).removesuffix(".")), layer

    def uncounted_layers(self) -> list[str]:
        """See `SpikingNetwork`. The forward method itself may compute more, such as neurons."""
        names = [self._shorten(name) for name in find_uncounted_layers(self._module)]
        has_own_forward = type(self._module).forward not in (nn.Sequential.forward, SpikingNetwork.forward)
        return [*names, f"{type(self._module).__name__}.forward"] if has_own_forward else names

    def _shorten(self, name: str) -> str:
        return (name.removeprefix("layers.") if isinstance(self._module, SpikingNetwork) else name) or "layer"


@dataclass(frozen=True, slots=True)
class AdaptedModule:
    """A module as a network for the chip.

    Attributes:
        network: returns (B, outputs). Train a copy of it.
        arrange: turns examples (B, ...) into the network's input.
        restore_state: turns a `state_dict` of the network into one of the module.
        layout: what the module's forward method takes.
        note: why the module was not converted, if it has neurons of a library.
        outputs: number of outputs for an example; 0 unless they are a vector.
    """

    network: SpikingNetwork
    arrange: Callable[[Tensor], Tensor]
    restore_state: Callable[[State], dict[str, Tensor]]
    layout: InputLayout
    note: str = ""
    outputs: int = 0

    def build_network(self) -> SpikingNetwork:
        """A copy of the network, in training mode."""
        return copy_module(self.network).train()


def adapt_module(
    module: nn.Module, examples: Tensor, *, layout: InputLayout | None = None, output: OutputSelector | None = None
) -> AdaptedModule:
    """Make a network of a module. Neither the module nor torch's random generator changes.

    Args:
        module: any module that returns (B, outputs), or that for each time step.
        examples: some inputs (B, ...), as a DataLoader stacks them. If they have time steps, these are axis 1.
        layout: what the forward method takes; None finds it out.
        output: chooses the output from what the forward method returns; None takes the first.

    Raises:
        ValueError: if the module does not run on the examples, or has nothing to train.
    """
    module, probe = copy_module(module).float().cpu(), fill_probe(examples)
    module.zero_grad()
    if not any(parameter.requires_grad for parameter in module.parameters()):
        raise ValueError(
            f"{type(module).__name__} has no parameter that requires a gradient: there is nothing to train"
        )
    with torch.random.fork_rng(devices=[]):
        torch.manual_seed(0)  # a random forward method must lead to the same choices on all machines
        call = ModuleCall(module, find_layout(module, probe, output, layout), output)
        with torch.enable_grad():  # lazy layers get their shapes in this run
            _require_own_parameters(module, _run_in_evaluation(call, arrange_batch(probe, call.layout)))
        return _inspect(_choose_network(call, probe), probe)


def needs_calibration(network: SpikingNetwork) -> bool:
    """Whether all spiking layers are NeuroFed's, with the gains of 1 that new ones have."""
    gains = [layer.gain for _, layer in network.engine_layers() if isinstance(layer, SpikingLayer)]
    return bool(gains) and all(gain is not None and bool((gain == 1).all()) for gain in gains)


def _require_own_parameters(module: nn.Module, output: Tensor) -> None:
    """Refuse a copy whose output depends on other parameters than its own, such as those of the original."""
    own, seen, waiting = {id(parameter) for parameter in module.parameters()}, {None}, [output.grad_fn]
    while waiting:
        node: Any = waiting.pop()
        if node in seen:
            continue
        seen.add(node)
        waiting += [source for source, _ in node.next_functions]
        if isinstance(leaf := getattr(node, "variable", None), nn.Parameter) and id(leaf) not in own:
            raise ValueError(
                f"a copy of {type(module).__name__} uses a parameter {tuple(leaf.shape)} that it does not contain, so "
                "this would not train: reach layers through `self`, not through a lambda, a global or a plain list"
            )


def _choose_network(call: ModuleCall, probe: Tensor) -> AdaptedModule:
    module, arrange, note = call.module, partial(arrange_batch, layout=call.layout), ""
    parts = list(module.modules())
    if type(module) is SpikingNetwork and call.output is None and all(map(_is_ours, parts)):
        with torch.no_grad():
            if _run_in_evaluation(module, arrange(probe)).dim() == 2:
                return AdaptedModule(module, arrange, dict, call.layout)
    if any(map(is_library_neuron, parts)) and not any(isinstance(part, EngineLayer) for part in parts):
        try:
            return _convert(copy_module(call), probe)
        except Exception as error:  # the recorded run executes the user's code
            note = f"{type(module).__name__} was not converted, and trains with its own forward method: {error}"
    for part in parts:
        if isinstance(part, EngineLayer):
            part.register_forward_hook(_widen_output)
    count_synapses(module)
    restore = partial(_restore_own_state, _exclude_constants(module))
    return AdaptedModule(OwnForwardNetwork(call), arrange, restore, call.layout, note)


def _exclude_constants(module: nn.Module) -> State:
    """Take masks and the constants of neurons out of a module's `state_dict`, so that no round changes them."""
    before = module.state_dict()
    for part in module.modules():
        for name, buffer in list(part.named_buffers(recurse=False)):
            if is_library_neuron(part) or buffer.dtype not in (torch.float32, torch.int64):
                part.register_buffer(name, buffer, persistent=False)
    return {name: before[name] for name in before.keys() - module.state_dict().keys()}


def _is_ours(module: nn.Module) -> bool:
    return type(module).__module__.startswith("neuro_engine.") or type(module) in (nn.Identity, nn.Sequential)


def _widen_output(_layer: nn.Module, _inputs: Any, output: Any) -> Any:
    """Torch's layers do not take the float16 in which the engines store spikes."""
    return output.float() if isinstance(output, Tensor) else output


def _restore_own_state(constants: State, state: State) -> dict[str, Tensor]:
    return {**constants, **{name.removeprefix(_OWN_PREFIX): values for name, values in state.items()}}


def _run_in_evaluation(module: nn.Module, x: Tensor) -> Tensor:
    output: Tensor = module.eval()(x)
    return output


@torch.no_grad()
def _inspect(adapted: AdaptedModule, probe: Tensor) -> AdaptedModule:
    """Set what only a run shows: which layers get values instead of spikes, and where the output has its time."""

    def mark_values(layer: nn.Module, inputs: tuple[Any, ...]) -> None:
        if isinstance(layer, EngineLayer) and inputs and isinstance(inputs[0], Tensor):
            layer.analog_input |= not is_binary(inputs[0])

    network = adapted.network
    if not is_binary(probe):
        network.layers.follow(True)
    hooks = [layer.register_forward_pre_hook(mark_values) for _, layer in network.engine_layers()]
    output = _run_in_evaluation(network.layers, adapted.arrange(probe))
    for hook in hooks:
        hook.remove()
    batch_axis = find_batch_axis(output, len(probe))
    if isinstance(network, ScoreNetwork) and (batch_axis or output.dim() == 3):
        network.time_axis, network.counts_spikes = 1 - batch_axis, is_binary(output)
    return replace(adapted, outputs=output.shape[-1] if output.dim() in (2, 3) else 0)


def _convert_neurons(module: nn.Module) -> ConvertedNeurons | None:
    return convert_snntorch_neurons(module, None) or convert_spikingjelly_neurons(module, None)


def _convert(call: ModuleCall, probe: Tensor) -> AdaptedModule:
    """The converted module. Raises a ValueError unless it gives the module's outputs, also with other weights."""
    module, neurons_of = call.module.train(), cache(_convert_neurons)
    inputs = arrange_batch(probe, call.layout).contiguous()
    reset_neurons(module)
    with record_links() as links:
        example = inputs if call.layout == "time-first" else inputs[0]
        nodes, last, steps = record_forward(module, neurons_of, example, call.select)
        network = ScoreNetwork(dict(build_network(nodes, neurons_of, last, steps).layers))
    _match_parameters(network, module, links)
    restore = partial(_restore_state, network, module, links)
    arrangements: list[Callable[[Tensor], Tensor]] = [partial(arrange_batch, layout="time-first")]
    if call.layout == "batch-first":  # a sequence, or one input for all steps
        arrangements = [*arrangements * (probe.shape[1] == steps), lambda x: x.expand(steps, *x.shape)]
    for arrange in arrangements:
        adapted = AdaptedModule(network, arrange, restore, call.layout)
        if _gives_same_outputs(adapted, call, probe):
            return adapted
    raise ValueError("the converted network gives other outputs")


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


def _cast_inputs(like: Tensor, _module: nn.Module, inputs: tuple[Any, ...]) -> tuple[Any, ...]:
    """The spikes of snnTorch are always float32."""
    return tuple(x.to(like) if isinstance(x, Tensor) and x.is_floating_point() else x for x in inputs)


@torch.no_grad()
def _gives_same_outputs(adapted: AdaptedModule, call: ModuleCall, probe: Tensor) -> bool:
    """Compare the network with the module, after all trained values of the network have changed and gone back."""
    network, call = adapted.build_network(), copy_module(call)
    for parameter in (parameter for parameter in network.parameters() if parameter.requires_grad):
        parameter.mul_((_CHECK_GAIN if parameter.dim() > 1 else 1.0) + 0.1 * torch.rand_like(parameter))
    call.module.load_state_dict(adapted.restore_state(network.state_dict()))
    for part in call.module.modules():
        part.register_forward_pre_hook(partial(_cast_inputs, next(call.parameters())))
    try:  # in float32, rounding would change some spikes of a large network
        expected = _run_in_evaluation(call.double(), arrange_batch(probe.double(), call.layout))
    except RuntimeError:  # the forward method has float32 tensors of its own
        expected = _run_in_evaluation(call.float(), arrange_batch(probe, call.layout))
    dtype = next(call.parameters()).dtype
    try:
        output = _run_in_evaluation(network.layers.to(dtype), adapted.arrange(probe.to(dtype)))
        axis = find_batch_axis(expected, len(probe))
        return output.shape == expected.shape and are_mostly_equal(output.movedim(axis, 0), expected.movedim(axis, 0))
    except (RuntimeError, ValueError):  # the input does not fit
        return False

"""A user's module as a network for the chip: what `neuro_engine.interop.adapter` returns."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Literal, NamedTuple, Protocol, TypeAlias, cast

from torch import Tensor

from neuro_engine.built_in import mark_engine_module
from neuro_engine.interop.arguments import Inputs
from neuro_engine.interop.input_kinds import InputKinds, get_input_kinds, mark_analog_inputs, set_input_kinds
from neuro_engine.interop.module_call import InputLayout, ModuleCall, arrange_batch, restore_batch
from neuro_engine.interop.module_copy import copy_module
from neuro_engine.layer_names import OWN_PREFIX
from neuro_engine.layers import EngineLayer, engine_layers
from neuro_engine.meter.coverage import Coverage
from neuro_engine.meter.module_calls import shorten_name
from neuro_engine.network import SpikingNetwork

State = Mapping[str, Tensor]
TimeReadout: TypeAlias = Literal["sum", "mean", "last", "max"]
"""How the time steps of an output become one score for each class."""


@mark_engine_module
class ScoreNetwork(SpikingNetwork):
    """Layers whose output may have time steps, as a network that returns (B, outputs).

    Attributes:
        time_axis: the axis of the time steps in the layers' output; None if there is none.
        readout: how the time steps become scores.
        moved_axis: where the module has the time steps that converted layers have on axis 0.
        last_output: the module's output in the newest call, for a loss that needs the time steps.
    """

    calls_users_code = True  # so the meter watches it

    time_axis: int | None = None
    readout: TimeReadout = "mean"
    moved_axis = 0
    last_output: Any = None

    def forward(self, x: Tensor) -> Tensor:
        """The outputs (B, O) for the input (T, B, ...)."""
        output = self.last_output = self.move_time(super().forward(x)).float()
        return output if self.time_axis is None else read_out(output, self.time_axis, self.readout)

    def move_time(self, output: Tensor) -> Tensor:
        """The output of the layers, with its axes in the module's order."""
        return output.movedim(0, self.moved_axis).contiguous() if self.moved_axis else output


def read_out(output: Tensor, time_axis: int, readout: TimeReadout) -> Tensor:
    """An output without its time steps."""
    if readout == "last":
        return output.select(time_axis, -1)
    if readout == "max":
        return output.amax(time_axis)
    return output.sum(time_axis) if readout == "sum" else output.mean(time_axis)


@mark_engine_module
class OwnForwardNetwork(ScoreNetwork):
    """A module with its own forward method. Its layers have the names that they have in the module.

    Args:
        call: runs the module.
        local_names: the module's buffers that are no part of the network's `state_dict`.
    """

    calls_users_code = True  # so the meter watches it

    def __init__(self, call: ModuleCall, local_names: Collection[str] = ()) -> None:
        super().__init__({"call": call})
        self.coverage = Coverage()
        self._local_keys = [f"{OWN_PREFIX}{name}" for name in local_names]

    @property
    def call(self) -> ModuleCall:
        """What runs the module."""
        return cast("ModuleCall", self.layers["call"])

    def forward(self, x: Tensor) -> Tensor:
        """The outputs (B, O). `last_output` has all tensors that the call's `output` chooses."""
        scores = super().forward(x)
        if (several := self.call.last_outputs) is not None:
            self.last_output = several
        return scores

    def state_dict(self, *arguments: Any, **options: Any) -> Any:
        """All but the local buffers. Marking them as not persistent would not last: Sinabs registers them anew."""
        state = super().state_dict(*arguments, **options)
        for key in self._local_keys:
            state.pop(f"{options.get('prefix', '')}{key}", None)
        return state

    def load_state_dict(self, state_dict: Mapping[str, Any], strict: bool = True, assign: bool = False) -> Any:
        """Load what `state_dict` returns. The local buffers stay."""
        local = {key: x for key, x in super().state_dict().items() if key in self._local_keys}
        return super().load_state_dict({**state_dict, **local}, strict, assign)

    def engine_layers(self) -> Iterator[tuple[str, EngineLayer]]:
        """The layers that run on the engines, under the module's names."""
        for name, layer in engine_layers(self.call.module):
            yield shorten_name(self.call.module, name) or "layer", layer


def describe_guessed_steps(network: SpikingNetwork) -> list[str]:
    """A note if the meter guesses the time steps of an adapted module."""
    if not isinstance(network, OwnForwardNetwork) or network.call.layout != "batch-first":
        return []
    if network.coverage is None or not network.coverage.guessed_steps:
        return []
    return [
        f"the modelled cost guesses the time steps of {type(network.call.module).__name__} "
        f"({network.coverage.guessed_steps} in a trial call): declare their number with module_steps="
    ]


class FirstCall(NamedTuple):
    """A call in which a module gives shapes to its tensors, as SLAYER's delays get theirs.

    Attributes:
        shapes: of these tensors before the call, by name.
        layout: what the forward method takes.
        input_shape: of a batch (B, ...) for it; empty unless it takes one tensor of floating-point numbers.
    """

    shapes: Mapping[str, Sequence[int]]
    layout: InputLayout
    input_shape: Sequence[int]


class ShapeProof(Protocol):
    """Tries a converted network on examples of other shapes than those with which it was recorded."""

    def find_difference(self, shape: Sequence[int], *, trains: bool) -> str:
        """How it differs from its module on such examples, or with `trains` in a step too. Empty if it does not."""


@dataclass(frozen=True, slots=True)
class AdaptedModule:
    """A module as a network for the chip.

    Attributes:
        network: returns (B, outputs). Train a copy of it.
        call: runs the module itself, with the initial weights.
        restore_state: turns a `state_dict` of the network into one of the module.
        input_layout: how the network takes examples, see `arrange_batch`.
        repeats: number of time steps for which the network takes an example without time; 0 means as it is.
        note: why the module was not converted, if it has spiking neurons; or what a forced conversion loses.
        outputs: number of outputs for an example; 0 unless they are a vector.
        output_shape: of the module's output for a batch of the trial.
        has_clear_time: False if the output's time steps and classes could be either way round.
        first_call: what gives the module's tensors their shapes, if they get these in its first call.
        import_state: undoes `restore_state`, for any `state_dict` of the module.
        declared_kinds: the layers that take analog values whatever the input is.
        takes_spikes: whether the layers of `network` are marked for an input of spikes.
        proof: None unless the module was converted.
    """

    network: SpikingNetwork
    call: ModuleCall
    restore_state: Callable[[State], dict[str, Tensor]]
    input_layout: InputLayout
    repeats: int = 0
    note: str = ""
    outputs: int = 0
    output_shape: tuple[int, ...] = ()
    has_clear_time: bool = True
    first_call: FirstCall | None = None
    import_state: Callable[[State], dict[str, Tensor]] = dict
    declared_kinds: InputKinds = ()
    takes_spikes: bool = False
    proof: ShapeProof | None = None

    @property
    def layout(self) -> InputLayout:
        """What the module's forward method takes."""
        return self.call.layout

    def arrange(self, examples: Inputs) -> Any:
        """The network's input for examples (B, ...)."""
        x = arrange_batch(examples, self.input_layout)
        return x.expand(self.repeats, *x.shape[1:]) if self.repeats and isinstance(x, Tensor) else x

    def restore_batch(self, x: Inputs) -> Inputs:
        """Undo `arrange`."""
        return restore_batch(x, self.input_layout)

    def find_difference(self, x: Inputs, *, trains: bool = False) -> str:
        """How the network differs from the module on an input of this shape. Empty if it does not."""
        if self.proof is None or not isinstance(examples := self.restore_batch(x), Tensor):
            return ""
        return self.proof.find_difference([int(size) for size in examples.shape[1:]], trains=trains)

    def build_network(self) -> SpikingNetwork:
        """A copy of the network, in training mode."""
        return copy_module(self.network).train()

    def find_input_kinds(self, inputs: Inputs) -> InputKinds:
        """Which layers would get analog values for this input of the network."""
        network = self.build_network()
        set_input_kinds(network, self.declared_kinds)
        mark_analog_inputs(network, inputs)
        return get_input_kinds(network)

    def restore_call(self, network: SpikingNetwork) -> ModuleCall:
        """The module with the weights of a network of `build_network`: the one that trains, or else a copy."""
        if isinstance(network, OwnForwardNetwork):
            return network.call
        call = copy_module(self.call).train(network.training)
        call.module.load_state_dict(self.restore_state(network.state_dict()))
        return call

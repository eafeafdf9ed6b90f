"""Recognises neurons: the layers of snnTorch, SpikingJelly, Norse and Sinabs, and thresholds in anybody's code."""

from __future__ import annotations

import re
from dataclasses import dataclass

import torch
from torch import Tensor, nn

from neuro_engine.meter.functions import list_functions
from neuro_engine.meter.listing import list_modules
from neuro_engine.meter.nonzeros import sum_whole_numbers

ABOVE = list_functions("gt ge greater greater_equal")
BELOW = list_functions("lt le less less_equal")
STEPS = list_functions("heaviside sign sgn bernoulli")
"""Their positive results are spikes, and the negative ones too if they reach a synapse, a pool or an output."""
ROUNDINGS = list_functions("round floor ceil trunc floor_divide floordiv")
"""Their results are numbers of spikes, unless these exceed `MAX_SPIKES`."""
MAX_SPIKES = 16
"""Larger whole numbers are quantised values."""

_LIBRARY_NEURONS = re.compile(
    r"snntorch\._neurons\.\w+\.(?!RecurrentOneToOne)"
    r"|spikingjelly\.\w+\.(neuron\.|rnn\.SpikingRNNCellBase)"
    r"|sinabs\.layers\.(stateful_layer\.)"
    r"|norse\.torch\.module\.(snn\.|coba_lif\.|leaky_integrator\.|lif_correlation\.|encode\.\w*LIFEncoder)"
)
_WITH_OWN_READOUT = re.compile(r"snntorch\..*\.AssociativeLeaky$")
"""Their output is no spikes, so their threshold is counted."""
_NEVER_FIRE = re.compile(r".*\.(\w*NonSpiking\w*|ExpLeak|LI|LICell|LIBoxCell|LILinearCell)$")
_ALWAYS_TIME_FIRST = re.compile(
    r"snntorch\..*\.(StateLeaky|LeakyParallel|LeakyKernel)$|norse\..*\.snn\.SNN(Recurrent)?$|spikingjelly\..*\.PSN$"
)
_NEURON_NAME = re.compile(r"LIF|IF(?![a-z])|[Nn]euron|[Ll]eaky(?!ReLU)|Node")


def _derives_from(module: nn.Module, pattern: re.Pattern[str]) -> bool:
    return any(pattern.match(f"{base.__module__}.{base.__name__}") for base in type(module).__mro__)


def is_neuron_layer(module: nn.Module) -> bool:
    """Whether a module is one layer of a library's neurons, or of a subclass, and its first output is theirs."""
    if not _derives_from(module, _LIBRARY_NEURONS) or _derives_from(module, _WITH_OWN_READOUT):
        return False
    return not any(map(is_neuron_layer, list(list_modules(module).values())[1:]))


def is_named_like_neurons(module: nn.Module) -> bool:
    """Whether a class says that it has neurons. Otherwise a threshold on the input is taken for its encoding."""
    return bool(_NEURON_NAME.search(type(module).__name__))


def is_time_first(module: nn.Module) -> bool:
    """Whether a library's neurons take all time steps in one call, as (T, B, ...)."""
    return _derives_from(module, _ALWAYS_TIME_FIRST) or getattr(module, "step_mode", "s") == "m"


@dataclass(frozen=True, slots=True)
class NeuronLayer:
    """What the meter knows of a library's neurons.

    Attributes:
        fires: False if they only integrate.
        max_spikes: most spikes in a time step; None if only their outputs tell.
        time_axis: the axis of the time steps in their output; None if a call is one step.
        folded_sizes: for Sinabs's layers that take (B T, ...): B and T, of which one may be -1.
        has_gates: whether each gate of a cell is a neuron, as in NeuroFed's `SpikingLSTM`.
    """

    fires: bool = True
    max_spikes: int | None = 1
    time_axis: int | None = None
    folded_sizes: tuple[int, int] | None = None
    has_gates: bool = False

    @classmethod
    def of(cls, module: nn.Module) -> NeuronLayer:
        """Describe a module for which `is_neuron_layer` holds."""
        fires = not _derives_from(module, _NEVER_FIRE)
        packages = {base.__module__.partition(".")[0] for base in type(module).__mro__}
        if "sinabs" in packages:
            sizes = getattr(module, "batch_size", 0), getattr(module, "num_timesteps", 0)
            return cls(fires and getattr(module, "spike_fn", None) is not None, None, 1, sizes if all(sizes) else None)
        bases = {base.__name__ for base in type(module).__mro__}
        if "StateLeaky" in bases:
            fires = bool(module.output)
        max_spikes = getattr(getattr(module, "surrogate_function", None), "max_spike_count", 1)
        return cls(
            fires, int(max_spikes), 0 if is_time_first(module) else None, has_gates="SpikingRNNCellBase" in bases
        )

    def count(self, output: Tensor) -> Population:
        """The counts of a call with this output."""
        steps, examples = self._read_sizes(output) or (1, 0)
        fired = int(torch.count_nonzero(output)) if self.fires else 0
        most = self.max_spikes or (int(output.amax()) if fired else 1)
        spikes = sum_whole_numbers(output.abs()) if most > 1 and fired else fired
        sizes = examples, steps, output.numel()
        return Population(output.shape, self.fires, *sizes, fired, max(1, most), output.requires_grad, spikes=spikes)

    def _read_sizes(self, output: Tensor) -> tuple[int, int] | None:
        """The time steps and the examples of a call; None if it is one step."""
        if self.folded_sizes is not None:
            examples, steps = self.folded_sizes
            steps = steps if steps > 0 else len(output) // examples
            return steps, len(output) // steps
        if self.time_axis is None or output.dim() < 2:
            return None
        return output.shape[self.time_axis], output.shape[1 - self.time_axis]


@dataclass(slots=True)
class Population:
    """The counts of some neurons in one forward pass.

    Attributes:
        shape: of their first output.
        fires: False if they only integrate.
        examples: the size of the batch, if they take all time steps in one call.
        steps: time steps.
        updates: neurons times time steps.
        fired: the updates with a spike.
        max_spikes: most spikes of an update.
        learns: whether an output has a gradient.
        rejected_steps: the steps in which the threshold turned out to be something else, such as a ReLU's.
        spikes: number of the spikes, if an update can have several.
    """

    shape: tuple[int, ...]
    fires: bool = True
    examples: int = 0
    steps: int = 0
    updates: int = 0
    fired: int = 0
    max_spikes: int = 1
    learns: bool = False
    rejected_steps: int = 0
    spikes: int = 0

    def add(self, other: Population) -> None:
        """Add more time steps of the same neurons."""
        self.steps += other.steps
        self.updates += other.updates
        self.fired += other.fired
        self.spikes += other.spikes
        self.max_spikes = max(self.max_spikes, other.max_spikes)
        self.learns |= other.learns
        self.rejected_steps += other.rejected_steps

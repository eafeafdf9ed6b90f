"""The one description of a workload's examples. Runs, sites, checks, scores and predictions all use it."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from torch import Tensor, nn

from neuro_engine.built_in import mark_workload_module
from neuro_engine.interop.adapted_module import AdaptedModule
from neuro_engine.interop.arguments import Arguments, Inputs
from neuro_engine.interop.input_kinds import InputKinds, get_input_kinds, set_input_kinds
from neuro_engine.network import SpikingNetwork
from workloads.base import Batch
from workloads.data.pil_inputs import FindWhite
from workloads.data.torch_datasets import Pair, split_example
from workloads.torch_module.batches import Collator
from workloads.torch_module.survey import Shape

_ENCODED = "_is_network_input"
"""An attribute of the tensors that an `ExampleSpec` has made. Their shape alone does not tell time from the batch."""


@dataclass(frozen=True, slots=True)
class ExampleSpec:
    """What a workload's examples are, and how they become the network's input.

    It follows from `test=` or `input_shape=`, the module and the settings, so it is the same on every machine. Only
    real examples show whether they are spikes, and whether they need their lengths.

    Attributes:
        shapes: of the inputs of one example. A module may take others too, such as longer sequences.
        peak: the largest magnitude in the inputs on which the module was tried.
        find_white: gives the scale of images with more than 8 bits.
        target_shape: the shape in which the user's loss or loop takes a target; None if no example has shown one.
        classes: the name of each output; empty unless the module is a classifier.
        collator: has the types of the inputs, their padding and lengths, and the form of the targets.
        adapted: has the layout of the network's input.
        input_kinds: which layers get analog values, if the examples are spikes (True) and if they are not. Empty if
            the meter counts all layers, because it looks at each input itself.
    """

    shapes: tuple[Shape, ...]
    peak: float
    find_white: FindWhite
    target_shape: Shape | None
    classes: tuple[str, ...]
    collator: Collator
    adapted: AdaptedModule
    input_kinds: Mapping[bool, InputKinds]

    def fit_layers(self, network: SpikingNetwork, *, has_spikes: bool) -> bool:
        """Let the layers count additions for spikes, or else multiplications. Returns whether any has changed."""
        if not self.input_kinds or get_input_kinds(network) == self.input_kinds[has_spikes]:
            return False
        set_input_kinds(network, self.input_kinds[has_spikes])
        return True

    def encode(self, inputs: Sequence[Any]) -> Any:
        """The network's input for the raw inputs of some examples, as a Dataset, `load` or `read` gives them.

        An input is an array, a tensor or a PIL image, or a tuple or dictionary of these. An array (B, ...) is a
        sequence of inputs too. With a collate function, pass whole examples.

        Raises:
            ConfigError: if the inputs are no numbers, or do not fit into one batch.
        """
        if self.collator.function:
            return self.collate([(example, None) for example in inputs]).inputs
        return self.collate(
            [split_example((x, 0), f"inputs[{n}]", self.find_white) for n, x in enumerate(inputs)]
        ).inputs

    def encode_batch(self, batch: Any) -> Any:
        """The network's input for the inputs of a batch, as a DataLoader gives them. Only torch computes it."""
        return self._arrange(self.collator.take_batch(batch))

    def collate(self, examples: Sequence[Pair]) -> Batch:
        """A batch for the network, of examples that a `TorchDataset` has read."""
        inputs, targets = self.collator(examples)
        return Batch(self._arrange(inputs), targets)

    def _arrange(self, inputs: Inputs) -> Any:
        arranged = self.adapted.arrange(inputs)
        if isinstance(arranged, Tensor):
            setattr(arranged, _ENCODED, True)
        return arranged


@mark_workload_module
class BatchNetwork(nn.Module):
    """A trained network that takes the user's batches, and returns the scores (B, outputs).

    Attributes:
        network: takes what `ExampleSpec.encode` returns.
    """

    def __init__(self, network: nn.Module, spec: ExampleSpec) -> None:
        super().__init__()
        self.network = network
        self._spec = spec

    def forward(self, *inputs: Any, **named: Any) -> Tensor:
        """Score a batch as a DataLoader gives it, an array or list of examples, or the inputs of a task's batch."""
        batch = named or (inputs[0] if len(inputs) == 1 else inputs)
        if isinstance(batch, Arguments) or hasattr(batch, _ENCODED):
            encoded = batch
        elif isinstance(batch, Tensor | tuple | dict):
            encoded = self._spec.encode_batch(batch)
        else:
            encoded = self._spec.encode(batch)
        scores: Tensor = self.network(encoded)
        return scores

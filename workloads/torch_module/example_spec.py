"""The one description of a workload's examples. Runs, sites, checks, scores and predictions all use it.

It has the examples' shape, their targets and classes, and how they become the network's input. Each real example is
read once and compared with it, because a trial on other inputs cannot vouch for a site. A refusal has a cause, which
the aggregator may see, and evidence, which only the site's owner may see.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from neuro_engine.interop.adapted_module import AdaptedModule
from neuro_engine.interop.arguments import Inputs
from neuro_engine.interop.input_kinds import InputKinds, get_input_kinds, set_input_kinds
from neuro_engine.network import SpikingNetwork
from neurofed.errors import DataError
from workloads.base import Batch
from workloads.data.pil_inputs import FindWhite
from workloads.data.torch_datasets import Pair, split_example
from workloads.torch_module.batches import Collator
from workloads.torch_module.survey import Shape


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
            DataError: as `encode_batch`.
        """
        if self.collator.function:
            examples: list[Pair] = [(example, None) for example in inputs]
        else:
            examples = [split_example((x, 0), f"inputs[{n}]", self.find_white) for n, x in enumerate(inputs)]
        return self._require_proven(self.collate(examples).inputs)

    def encode_batch(self, batch: Any) -> Any:
        """The network's input for the inputs of a batch, as a DataLoader gives them. Only torch computes it.

        Raises:
            DataError: if a converted network would answer otherwise than its module at this length.
        """
        return self._require_proven(self.adapted.arrange(self.collator.take_batch(batch)))

    def decode_batch(self, inputs: Inputs) -> Any:
        """Undo `encode_batch`."""
        return self.collator.undo_batch(self.adapted.restore_batch(inputs))

    def collate(self, examples: Sequence[Pair]) -> Batch:
        """A batch for the network, of examples that a `TorchDataset` has read."""
        inputs, targets = self.collator(examples)
        return Batch(self.adapted.arrange(inputs), targets)

    def _require_proven(self, inputs: Inputs) -> Any:
        if difference := self.adapted.find_difference(inputs):
            shape = tuple(self.decode_batch(inputs).shape[1:])
            raise DataError(
                f"for an example of the shape {shape}, {difference}: pass the shape {self.shapes[0]}, or call the "
                "module itself after run.load_into(module)"
            )
        return inputs

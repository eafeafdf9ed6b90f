"""Classifiers of a backbone's features, whose head and detector are set by a round of sums."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import cast

import numpy as np
import torch
from torch import Tensor, nn

from neuro_engine.built_in import mark_workload_module
from neuro_engine.layers import Readout
from neuro_engine.network import SpikingNetwork
from workloads.pretrained.other_sites import fit_other_sites
from workloads.pretrained.statistics import FeatureStatistics, RidgeHead, Sums, checksum_classes
from workloads.training.parameters import state_arrays


@mark_workload_module
class SummedClassifier(SpikingNetwork):
    """The trained part: from the vectors of the frozen stages (1, B, ...) to logits (B, classes).

    Attributes:
        summed_classes: a checksum of the classes' names when sums set the model, or 0. `--initial` may change them.
            It is negative if the sums are of fine-tuned stages.
    """

    summed_classes: Tensor

    def __init__(self, layers: Mapping[str, nn.Module], class_names: Sequence[str]) -> None:
        super().__init__(layers)
        self.register_buffer("summed_classes", torch.zeros(1))
        self._checksum = checksum_classes(class_names)

    def _note_sums(self, *, on_trained_stages: bool) -> None:
        self.summed_classes.fill_(-self._checksum if on_trained_stages else self._checksum)

    @property
    def has_sums(self) -> bool:
        """Whether summed statistics of these very classes have set the head and the detector."""
        return bool(self.summed_classes.abs() == self._checksum)

    @property
    def statistics(self) -> FeatureStatistics:
        """Standardises the features, and detects unknown ones."""
        return cast(FeatureStatistics, self.layers["statistics"])

    @torch.no_grad()
    def scale_logits(self, factor: float) -> None:
        """Change the confidence of all answers, but not their order."""
        readout = cast(Readout, self.layers["readout"])
        readout.weight.mul_(factor)
        readout.bias.mul_(factor)

    @torch.no_grad()
    def compute_features(self, inputs: Tensor) -> Tensor:
        """The features (B, F) of an input, before their standardisation."""
        inputs = inputs.to(self.statistics.mean.device)
        return (self.layers["stages"](inputs) if "stages" in self.layers else inputs)[0]

    def list_constant_names(self) -> list[str]:
        """The `state_dict` names of the tensors that only sums change."""
        return ["summed_classes", *self.statistics.state_dict(prefix="layers.statistics.")]

    def has_same_stages(self, other: SummedClassifier) -> bool:
        """Whether the trainable stages of both have equal weights."""
        ours = state_arrays(self.layers["stages"])
        theirs = state_arrays(other.layers["stages"])
        return all(np.array_equal(ours[name], theirs[name]) for name in ours)


@mark_workload_module
class LinearClassifier(SummedClassifier):
    """Stages that train, and a linear head on their standardised features, which are at most `max_spikes`."""

    def __init__(self, stages: nn.Module, features: int, max_spikes: int, class_names: Sequence[str]) -> None:
        layers = {
            "stages": stages,
            "statistics": FeatureStatistics(features, len(class_names), max_spikes),
            "readout": Readout(features, len(class_names), leak=0.0, analog_input=True),
        }
        super().__init__(layers, class_names)

    @torch.no_grad()
    def load_logits(self, head: RidgeHead, *, on_trained_stages: bool) -> None:
        """Make the readout compute a linear classifier whose scores are logits."""
        readout = cast(Readout, self.layers["readout"])
        readout.weight.copy_(head.weight)
        readout.bias.copy_(head.bias)
        self._note_sums(on_trained_stages=on_trained_stages)

    @torch.no_grad()
    def leave_site_out(self, sums: Sums) -> bool:
        """Replace the head by one of the other sites, given one site's sums of step 0. False if that is impossible."""
        readout = cast(Readout, self.layers["readout"])
        head = fit_other_sites(self.statistics, readout.weight, readout.bias, sums)
        if head is not None:
            readout.weight.copy_(head.weight)
            readout.bias.copy_(head.bias)
        return head is not None

"""The versions of the rule for what goes through DRAM. They say what the energies in a stored log mean."""

from __future__ import annotations

from enum import StrEnum
from functools import lru_cache
from typing import TYPE_CHECKING

from neurofed.compat.versions import is_older

if TYPE_CHECKING:
    from neuro_engine.chip import Chip


class CostRule(StrEnum):
    """Reports contain the values."""

    V0_7 = "0.7"
    """Also that of all earlier versions: in training, all activations go through DRAM."""
    V0_8 = "0.8"
    """Activations stay in the buffers if they fit, and if the chip's `policy.activations` allows it."""

    @classmethod
    def from_version(cls, version: str) -> CostRule:
        """The rule of a version of NeuroFed. An unknown version has the newest one."""
        return cls.V0_7 if is_older(version, (0, 8)) else cls.V0_8


def apply_cost_rule(chip: Chip, rule: str) -> Chip:
    """The chip as a run with this rule sees it."""
    from neuro_engine.chip import stream_activations

    return stream_activations(chip) if rule == CostRule.V0_7 else chip


def find_cost_rule(run_rule: str, worker_rule: str, chip_name: str) -> CostRule:
    """The rule of a worker's costs. A chip that streams its activations has the costs of 0.7 in any version."""
    if CostRule.V0_7 in (run_rule, worker_rule) or _streams_activations(chip_name):
        return CostRule.V0_7
    return CostRule.V0_8


@lru_cache(maxsize=64)
def _streams_activations(chip_name: str) -> bool:
    """False for a chip file, which only the workers may have."""
    from neuro_engine.chip import Chip, available
    from neuro_engine.chip.schema import ActivationPolicy

    return chip_name in available() and Chip.load(chip_name).policy.activations is ActivationPolicy.STREAM

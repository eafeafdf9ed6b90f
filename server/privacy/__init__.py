"""Protection of the workers' updates.

    dp, dp-adaptive      differential privacy: the model reveals little about any worker             central, noise
    secure-aggregation   the aggregator sees only the sum of the updates                             secagg

`docs/explanation/privacy.md` describes the protection, its limits and its cost.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Any

from neurofed import spec
from neurofed.errors import UnknownNameError, UnknownSettingError, nearest
from neurofed.settings import Range, override
from neurofed.v1.control_pb2 import RunSpec
from server.aggregation.base import Rule
from server.privacy import noise, secagg
from server.privacy.central import Adaptive, Fixed, calibrated, private


@dataclass(frozen=True)
class Masked:
    """Settings of secure aggregation.

    Attributes:
        threshold: number of workers that are needed for a sum, and to compute the secret of a lost worker; 0 means just
            above two thirds.
    """

    threshold: Annotated[int, Range(0)] = 0


Protection = Fixed | Masked | None
"""The protection of a run: settings of differential privacy or of secure aggregation, or None."""

DEFAULTS: Mapping[str, Fixed | Masked] = {"dp": Fixed(), "dp-adaptive": Adaptive(), "secure-aggregation": Masked()}
"""Default settings of each protection."""


def protection(name: str, settings: Mapping[str, object]) -> Protection:
    """Find a protection by its name.

    Args:
        name: one of `neurofed.spec.PRIVACY`.
        settings: text or JSON value by setting, to replace defaults.

    Raises:
        UnknownNameError: if there is no such protection.
        UnknownSettingError: if it has no such setting.
        ConfigError: if a value has the wrong type or is out of range.
    """
    if name == "none":
        for key in settings:
            raise UnknownSettingError(f"unknown setting {key!r}: --privacy none has no settings")
        return None
    if name not in DEFAULTS:
        raise UnknownNameError(f"unknown privacy {name!r}: {nearest(name, ['none', *DEFAULTS])}")
    return override(DEFAULTS[name], settings)


def protection_of(run: RunSpec, rounds: int, spent: float = 0.0) -> Protection:
    """The protection of a run, with its noise or its threshold computed.

    Args:
        run: the run.
        rounds: number of rounds of the whole run.
        spent: the privacy that the initial model has spent on the same data, see `accountant`.

    Raises:
        ConfigError: if its settings do not fit the number of workers or rounds.
    """
    chosen = protection(run.privacy or "none", spec.settings_of(run, "privacy"))
    if isinstance(chosen, Masked):
        return Masked(secagg.threshold_for(run.workers, chosen.threshold))
    return calibrated(chosen, rounds, run.workers, spent) if chosen else None


def protected(rule: Rule[Any], chosen: Protection, checkpoints: Path, spent: float = 0.0) -> Rule[Any]:
    """Add differential privacy to an aggregation rule, if chosen.

    Args:
        rule: the aggregation rule.
        chosen: the result of `protection_of`.
        checkpoints: the folder of the run's checkpoints. The key of the noise is next to it.
        spent: as for `protection_of`.

    Raises:
        ConfigError: if the rule does not use only the mean.
        CredentialsError: if a resumed run has no key.
        StorageError: if a new key cannot be written.
    """
    if not isinstance(chosen, Fixed):
        return rule
    key = noise.run_key(checkpoints.parent, resumed=any(checkpoints.glob("round-*")))
    return private(rule, chosen, key, spent)

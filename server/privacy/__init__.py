"""Protection of the workers' updates.

    dp, dp-adaptive      differential privacy: the model reveals little about any worker             central, noise
    dp-examples          differential privacy for examples, from noisy secure sums                   neurofed.privacy
    secure-aggregation   the aggregator sees only the sum of the updates                             secagg

`docs/privacy.md` describes the protection, its limits and its cost.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Any

from neurofed.errors import UnknownNameError, UnknownSettingError, nearest
from neurofed.options import spec
from neurofed.options.compatibility import EXAMPLE_PRIVACY
from neurofed.options.settings import Range, override
from neurofed.privacy.guarantee import ExampleDPSettings
from neurofed.v1.control_pb2 import RunSpec
from server.aggregation.base import Rule
from server.privacy import noise, secagg
from server.privacy.central import AdaptiveDPSettings, DPSettings, add_privacy, calibrate_noise


@dataclass(frozen=True)
class SecAggSettings:
    """Settings of secure aggregation.

    Attributes:
        threshold: number of workers that are needed for a sum, and to compute the secret of a lost worker; 0 means just
            above two thirds.
    """

    threshold: Annotated[int, Range(0)] = 0


Protection = DPSettings | ExampleDPSettings | SecAggSettings | None
"""The protection of a run: settings of differential privacy or of secure aggregation, or None."""

DEFAULTS: Mapping[str, DPSettings | ExampleDPSettings | SecAggSettings] = {
    "dp": DPSettings(),
    "dp-adaptive": AdaptiveDPSettings(),
    EXAMPLE_PRIVACY: ExampleDPSettings(),
    "secure-aggregation": SecAggSettings(),
}
"""Default settings of each protection."""


def find_protection(name: str, settings: Mapping[str, object]) -> Protection:
    """Find a protection by its name.

    Args:
        name: one of `neurofed.options.spec.PRIVACY`.
        settings: text or JSON value by setting, to replace defaults.

    Raises:
        UnknownNameError: if there is no such protection.
        UnknownSettingError: if it has no such setting.
        ConfigError: if a value has the wrong type or is out of range.
    """
    if name == "none":
        if settings:
            key = next(iter(settings))
            raise UnknownSettingError(f"unknown setting {key!r}: --privacy none has no settings")
        return None
    if name not in DEFAULTS:
        raise UnknownNameError(f"unknown privacy {name!r}: {nearest(name, ['none', *DEFAULTS])}")
    return override(DEFAULTS[name], settings)


def resolve_protection(run: RunSpec, rounds: int, spent: float = 0.0) -> Protection:
    """The protection of a run, with its noise or its threshold computed.

    Args:
        run: the run.
        rounds: number of rounds of the whole run.
        spent: the privacy that the initial model has spent on the same data, see `accountant`.

    Raises:
        ConfigError: if its settings do not fit the number of workers or rounds.
    """
    protection = find_protection(run.privacy or "none", spec.settings_of(run, "privacy"))
    if isinstance(protection, SecAggSettings):
        return SecAggSettings(secagg.compute_threshold(run.workers, protection.threshold))
    return calibrate_noise(protection, rounds, run.workers, spent) if isinstance(protection, DPSettings) else protection


def protect_rule(rule: Rule[Any], protection: Protection, checkpoints: Path, spent: float = 0.0) -> Rule[Any]:
    """Add differential privacy to an aggregation rule, if chosen.

    Args:
        rule: the aggregation rule.
        protection: the result of `resolve_protection`.
        checkpoints: the folder of the run's checkpoints. The key of the noise is next to it.
        spent: as for `resolve_protection`.

    Raises:
        ConfigError: if the rule does not use only the mean.
        CredentialsError: if a resumed run has no key.
        StorageError: if a new key cannot be written.
    """
    if not isinstance(protection, DPSettings):
        return rule
    key = noise.load_or_create_key(checkpoints.parent, resumed=any(checkpoints.glob("round-*")))
    return add_privacy(rule, protection, key, spent)

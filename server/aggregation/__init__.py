"""Aggregation rules: pure algorithms, independent of gRPC and Flower.

`rule` creates a rule by its name. Other packages can add rules by an entry point to a `Family`:

    [project.entry-points."neurofed.strategies"]
    my-rule = "my_package:MY_RULE"
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from importlib.metadata import EntryPoint
from typing import TYPE_CHECKING, Any, Generic, TypeVar

from neurofed import plugins
from neurofed.errors import ConfigError
from neurofed.options.compatibility import OBJECT_PREFIXES
from neurofed.options.settings import override
from neurofed.options.spec import STRATEGY_GROUP
from server.aggregation import clipping, coordinates, fedavg, krum, optimizers, scaffold, tree
from server.aggregation.base import Rule

if TYPE_CHECKING:
    from _typeshed import DataclassInstance

S = TypeVar("S", bound="DataclassInstance")


@dataclass(frozen=True, slots=True)
class Family(Generic[S]):
    """A rule without its settings.

    Attributes:
        make: creates the rule from its settings.
        defaults: an instance of a frozen dataclass, see `workloads.settings`.
    """

    make: Callable[[S], Rule[Any]]
    defaults: S


@dataclass(frozen=True)
class NoSettings:
    """For rules without settings."""


BUILT_IN: Mapping[str, Family[Any]] = {
    "fedavg": Family(lambda _: fedavg.FEDAVG, NoSettings()),
    "fedprox": Family(fedavg.fedprox, fedavg.FedProxSettings()),
    "fedavgm": Family(optimizers.fedavgm, optimizers.MomentumSettings()),
    "fedadam": Family(optimizers.fedadam, optimizers.AdaptiveSettings()),
    "fedyogi": Family(optimizers.fedyogi, optimizers.AdaptiveSettings()),
    "fedadagrad": Family(optimizers.fedadagrad, optimizers.AdaptiveSettings()),
    "scaffold": Family(lambda _: scaffold.SCAFFOLD, NoSettings()),
    "norm-clipping": Family(clipping.norm_clipping, clipping.ClippingSettings()),
    "centred-clipping": Family(clipping.centred_clipping, clipping.ClippingSettings()),
    "geometric-median": Family(clipping.geometric_median, clipping.GeometricMedianSettings()),
    "median": Family(lambda _: coordinates.MEDIAN, NoSettings()),
    "trimmed-mean": Family(coordinates.trimmed_mean, coordinates.TrimmedMeanSettings()),
    "krum": Family(krum.krum, krum.KrumSettings()),
    "multi-krum": Family(krum.multi_krum, krum.KrumSettings()),
    "bulyan": Family(krum.bulyan, krum.KrumSettings()),
    "tree": Family(lambda _: tree.TREE, NoSettings()),
}
"""The rules of this package by name, the same as in `neurofed.options.spec.STRATEGIES`."""


def installed() -> Mapping[str, EntryPoint]:
    """Entry points of rules in other packages, by name. They are not imported."""
    return plugins.installed(STRATEGY_GROUP)


def find_family(name: str) -> Family[Any]:
    """A rule of this package, or of an entry point. Raises `ConfigError` if there is none of this name."""
    return BUILT_IN.get(name) or plugins.load(STRATEGY_GROUP, "strategy", name, Family, BUILT_IN)


def rule(name: str, settings: Mapping[str, object] | None = None) -> Rule[Any]:
    """Create a rule by its name.

    Args:
        name: name of a rule in this package, or of an entry point.
        settings: text or JSON value by setting, to replace defaults.

    Raises:
        UnknownNameError: if there is no such rule.
        UnknownSettingError: if the rule has no such setting.
        ConfigError: if a value has the wrong type or is out of range, or an entry point is not a rule.
    """
    if name.startswith(OBJECT_PREFIXES):
        raise ConfigError(
            f"{name} names an object in a script: pass it as strategy= to neurofed.federate, run or define_workload"
        )
    family = find_family(name)
    made: Rule[Any] = family.make(override(family.defaults, settings or {}))
    return made

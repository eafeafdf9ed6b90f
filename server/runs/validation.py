"""Checks all names and settings of a run before it starts, by creating each object once."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace

from neuro_engine.chip import Chip, ChipError, available
from neurofed.codecs import choose
from neurofed.errors import ConfigError, UnknownChipError, UnknownSettingError, nearest
from neurofed.options import spec
from neurofed.options.compatibility import RunSetup, is_strategy_object, protects_examples, require_compatible
from neurofed.privacy.guarantee import Guarantee
from neurofed.v1.control_pb2 import RunSpec
from server.aggregation import BUILT_IN, rule
from server.own_data import lacks_classes, takes_classes
from server.privacy import SecAggSettings, find_protection, resolve_protection
from server.rounds.selection import ALL, find_selection
from workloads import registry
from workloads.base import HasRounds
from workloads.training.footprint import describe_shortage
from workloads.traits import describe_settings


def choose_strategy(run: RunSpec) -> None:
    """Give a new run the strategy that its workload carries, in place of the default one.

    Raises:
        ConfigError: if the workload or a setting is unknown, or the object is no strategy.
    """
    if run.strategy not in ("", spec.STRATEGIES[0]):
        return
    if (carried := registry.find_strategy(run, registry.resolve_settings(run))) is not None:
        from server.strategy_objects import StrategyObject  # it imports torch

        run.strategy = StrategyObject(carried).name


def check(run: RunSpec, chips: Iterable[str] = (), setup: RunSetup = RunSetup()) -> HasRounds:  # noqa: B008 (frozen)
    """Resolve the settings of a new run, and check them and all its names.

    Args:
        run: the run.
        chips: names and files of the workers' chips, if this process knows them.
        setup: the engine, and whether it has test data.

    Returns:
        The workload's settings.

    Raises:
        ConfigError: for the first wrong name or setting; the message has valid ones. Also if the aggregator
            cannot hold the model.
    """
    settings: HasRounds = registry.resolve_settings(run)
    check_with_settings(run, settings, chips, setup)
    return settings


def check_with_settings(run: RunSpec, settings: HasRounds, chips: Iterable[str], setup: RunSetup) -> None:
    """As `check`, for a run that has its settings already."""
    for kind, make in _FACTORIES.items():
        if kind == "strategy" and (setup.has_strategy_object or _check_carried_strategy(run, settings)):
            continue
        name = getattr(run, kind) or spec.CHOICES[kind].names[0]
        try:
            make(name, spec.settings_of(run, kind))
        except ConfigError as error:
            raise type(error)(f"{kind} {name!r}: {error}") from error
    if shortage := describe_shortage(settings, calibrates=True):
        raise ConfigError(shortage)
    takes_turns = choose(run.codec or spec.CODECS[0], spec.settings_of(run, "codec"), run.workers).up.turns > 1
    learns_classes = bool(run.data) and (run.new_classes or lacks_classes(run, settings))
    setup = replace(setup, takes_turns=takes_turns, has_classes=takes_classes(settings), learns_classes=learns_classes)
    if protects_examples(run) and (obstacle := describe_settings(settings).privacy_obstacle):
        raise ConfigError(f"--privacy {run.privacy} {obstacle}")
    registry.require_no_conflict(run, settings, setup)  # before the noise, which needs an extra
    if protects_examples(run):
        Guarantee.from_run(run).require_rounds(settings.rounds)
    if isinstance(protection := resolve_protection(run, run.rounds or settings.rounds), SecAggSettings):
        require_compatible(run, replace(setup, threshold=protection.threshold))
    if run.chip and not run.chip.lower().endswith(".toml") and run.chip not in available():
        raise UnknownChipError(f"unknown chip {run.chip!r}: {nearest(run.chip, available())}")
    for chip in dict.fromkeys(chips):
        try:
            Chip.load(chip)
        except ChipError as error:
            raise UnknownChipError(f"chip: {error}") from None
    _require_updates(run)


def has_setting(kind: str, name: str, key: str, settings: Mapping[str, str]) -> bool:
    """Whether a part of a run, such as the strategy `fedprox`, takes the setting `key` of `settings`."""
    # The codec of the downloads decides which settings there are
    tried = {one: value for one, value in settings.items() if one == key or (kind, one) == ("codec", "down")}
    try:
        _FACTORIES[kind](name, tried)
    except ConfigError as error:  # `check` reports a wrong name or value
        return not isinstance(error, UnknownSettingError)
    return True


def _check_carried_strategy(run: RunSpec, settings: object) -> bool:
    """Whether the run's strategy is an object of its workload."""
    if not is_strategy_object(run):
        return False
    from server.strategy_objects import find_carried  # it imports torch

    if carried := find_carried(run, settings):
        carried.check(run)
    return carried is not None


def _require_updates(run: RunSpec) -> None:
    """Check that the strategy works with the number of updates that ends a round."""
    if run.strategy in BUILT_IN and run.selection in ("", ALL):  # with other selections, the number of workers can vary
        aggregation_rule = rule(run.strategy, spec.settings_of(run, "strategy"))
        aggregation_rule.init({}, run.updates or run.buffer or run.workers)


_FACTORIES: Mapping[str, Callable[[str, Mapping[str, str]], object]] = {
    "strategy": rule,
    "codec": choose,
    "selection": find_selection,
    "privacy": find_protection,
}
"""Creates each part of `spec.CHOICES`, except the workload, from its name and settings."""

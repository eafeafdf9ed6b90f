"""Names that the shell completes."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import TypeAlias

import click

from neurofed.errors import ConfigError
from neurofed.options import spec

Completer: TypeAlias = Callable[[click.Context, click.Parameter, str], list[str]]


def _complete_from(list_names: Callable[[click.Context], Iterable[str]]) -> Completer:
    def complete(ctx: click.Context, _: click.Parameter, typed: str) -> list[str]:
        with suppress(ConfigError, OSError):  # such as an unknown workload earlier in the line
            return [name for name in list_names(ctx) if name.startswith(typed)]
        return []

    return complete


def _list_workloads(_: click.Context) -> Iterable[str]:
    from workloads import registry

    return registry.available()


def _list_presets(ctx: click.Context) -> Iterable[str]:
    """Those of the workload in the line; all if it has none."""
    from workloads import registry

    named = (
        None if ctx.get_parameter_source("workload") is click.ParameterSource.DEFAULT else ctx.params.get("workload")
    )
    workloads = map(registry.load, named if isinstance(named, tuple) else [named]) if named else registry.load_all()
    return sorted({name for one in workloads for name in one.presets})


def _list_chips(_: click.Context) -> Iterable[str]:
    from neuro_engine.chip import available

    return available()


def _list_runs(ctx: click.Context) -> Iterable[str]:
    from neurofed.api.run_folder import list_runs

    return list_runs(Path(ctx.params.get("out") or "runs"))


def _complete_choice(choice: spec.ConfigurablePart) -> Completer:
    return _complete_from(lambda _: choice.known())


complete_workloads, complete_presets = _complete_from(_list_workloads), _complete_from(_list_presets)
complete_runs = _complete_from(_list_runs)
RUN_OPTION_COMPLETERS: Mapping[str, Completer] = {
    **{kind: _complete_choice(choice) for kind, choice in spec.CHOICES.items()},
    "workload": complete_workloads,
    "preset": complete_presets,
    "chip": _complete_from(_list_chips),
    "initial": complete_runs,
}
"""By the name of an option in `spec.OPTIONS`."""

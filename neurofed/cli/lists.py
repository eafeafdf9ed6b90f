"""Lists on the command line of a study. A comma separates values, unless a single value may have one."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

import click

from neurofed import plugins
from neurofed.options.settings import is_free_text, key_to_field

_NAMING_SETTINGS: Final = ("model", "partition")
"""In the built-in workloads, these texts are names without commas."""


class ListOf(click.ParamType[tuple[Any, ...]]):
    """One or more values of a type.

    Args:
        single: the type of each.
        splits: whether commas separate them. Otherwise only a TOML file can have several.
    """

    def __init__(self, single: click.ParamType[Any], *, splits: bool = True) -> None:
        self.single, self.name, self._splits = single, single.name, splits

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> tuple[Any, ...]:
        """The values, in their order."""
        if isinstance(value, str) and self._splits and "," in value:
            value = [part.strip() for part in value.split(",")]
            if not all(value):
                self.fail(f"{','.join(value)!r} has an empty value: write a list as A,B,C.", param, ctx)
        values = value if isinstance(value, list | tuple) else [value]
        return tuple(self.single.convert(one, param, ctx) for one in values)

    def get_metavar(self, *arguments: Any, **options: Any) -> str | None:
        """That of a single value."""
        return self.single.get_metavar(*arguments, **options)

    def shell_complete(self, ctx: click.Context, param: click.Parameter, incomplete: str) -> Any:
        """Those of a single value."""
        return self.single.shell_complete(ctx, param, incomplete)


def split_setting(name: str, text: str, chosen: Mapping[str, Sequence[str]]) -> list[str]:
    """The values of `--set NAME=TEXT`. A path or another free text, such as `classes=A,B`, is one value.

    Args:
        name: `KIND.KEY`.
        text: what follows it.
        chosen: the names that the user has given for `workload` and `strategy`.
    """
    kind, _, key = key_to_field(name).partition(".")
    if "," not in text or any(is_free_text(type(settings), key) for settings in _list_settings(kind, key, chosen)):
        return [text]
    return [part.strip() for part in text.split(",")]


def _list_settings(kind: str, key: str, chosen: Mapping[str, Sequence[str]]) -> Iterator[object]:
    """The settings that may take a text with commas. No built-in rule, codec, selection or privacy does."""
    from neurofed.options.spec import resolve_workload_name
    from server.aggregation import BUILT_IN, find_family
    from workloads import registry

    if kind == "strategy":
        yield from (find_family(name).defaults for name in chosen[kind] if name not in BUILT_IN)
    if kind == "workload":
        for workload in [registry.load(resolve_workload_name(name)) for name in chosen[kind]] or registry.load_all():
            if not (key in _NAMING_SETTINGS and plugins.is_built_in_workload(workload.name)):
                yield from workload.presets.values()

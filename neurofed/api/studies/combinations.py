"""The runs of a study: each combination of its lists, with a name."""

from __future__ import annotations

import itertools
import math
import os
import re
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple

from neurofed.errors import ConfigError
from neurofed.options import spec
from neurofed.options.settings import format_value, key_to_field

SEED: Final = "seed"
MAX_RUNS: Final = 10_000
_MAX_LABEL_CHARS: Final = 60
"""With the study's name, a run's name has at most 100."""


class Combination(NamedTuple):
    """One run of a study.

    Attributes:
        variant: a short text for the values that vary, except the seed.
        values: all options by name, and all settings by `KIND.KEY`.
    """

    variant: str
    values: Mapping[str, Any]

    @property
    def label(self) -> str:
        """The end of the run's name."""
        return f"{self.variant}-seed{self.values[SEED]}".removeprefix("-")


def list_combinations(lists: Mapping[str, Sequence[Any]]) -> list[Combination]:
    """Combine each value with all others. The first list changes most slowly, and the seeds fastest.

    A setting that only some runs have, such as `strategy.mu`, is left out of the others, which then train only once.

    Raises:
        ConfigError: if a list is empty or repeats a value, or a run is continual.
    """
    lists = {**{name: values for name, values in lists.items() if name != SEED}, SEED: lists.get(SEED, [0])}
    _check_lists(lists)
    seeds = lists.pop(SEED)
    picks = [dict(zip(lists, pick, strict=True)) for pick in itertools.product(*map(range, map(len, lists.values())))]
    unused = [_list_unused({name: lists[name][index] for name, index in pick.items()}) for pick in picks]
    never_used = set.intersection(*unused)  # these stay, so that the run's own check names them
    kept = (
        tuple((name, index) for name, index in pick.items() if name not in names - never_used)
        for pick, names in zip(picks, unused, strict=True)
    )
    variants = list(dict.fromkeys(kept))
    return [
        Combination(text, {**{name: lists[name][index] for name, index in variant}, SEED: seed})
        for variant, text in zip(variants, _name_variants(variants, lists), strict=True)
        for seed in seeds
    ]


def _check_lists(lists: Mapping[str, Sequence[Any]]) -> None:
    for name, values in lists.items():
        if not values:
            raise ConfigError(f"{name}: the list is empty: give at least one value")
        plain = [value for value in values if isinstance(value, str | int | float)]
        if len(set(plain)) < len(plain):
            raise ConfigError(f"{name}: {max(plain, key=plain.count)} is given twice: remove one")
    for seed in lists[SEED]:
        if type(seed) is not int:
            raise ConfigError(f"seed: expected whole numbers, got {seed!r}")
        spec.create_spec({**{name: one.default for name, one in spec.OPTIONS.items()}, SEED: seed}, {})
    for name in ("new_examples", "every_s"):
        if any(lists.get(name, ())):
            raise ConfigError(
                f"lists cannot be used with --{spec.OPTIONS[name].key}, because a continual run would keep the next "
                "run waiting: give one value of each option"
            )
    if (count := math.prod(map(len, lists.values()))) > MAX_RUNS:
        raise ConfigError(f"expected at most {MAX_RUNS} runs in a study, got {count}: give shorter lists")


def _list_unused(values: Mapping[str, Any]) -> set[str]:
    """The settings that belong to another rule, codec, selection, privacy or partition than that of this run."""
    from server.runs.validation import has_setting
    from workloads.settings import PARTITION_OF_SETTING

    unused = set()
    partition = values.get("workload.partition", values.get("partition"))
    for name in values:
        kind, _, key = name.rpartition(".")
        if kind in ("", "workload"):
            if partition and PARTITION_OF_SETTING.get(key_to_field(key), partition) != partition:
                unused.add(name)
        elif kind in spec.CHOICES and (chosen := values.get(kind)) is not None:
            of_kind = {
                one.partition(".")[2]: format_value(x) for one, x in values.items() if one.startswith(f"{kind}.")
            }
            if not (isinstance(chosen, str) and has_setting(kind, chosen, key, of_kind)):
                unused.add(name)
    return unused


def _name_variants(variants: Sequence[Sequence[tuple[str, int]]], lists: Mapping[str, Sequence[Any]]) -> list[str]:
    """Texts such as `fedprox-alpha0.1`. If they are too long or not unique, as for some objects, they are numbered."""
    texts = [
        "-".join(_name_value(name, lists[name][index]) for name, index in variant if len(lists[name]) > 1)
        for variant in variants
    ]
    are_unique = len({text.lower() for text in texts}) == len(texts)  # a file system may ignore the case
    if are_unique and max(map(len, texts)) <= _MAX_LABEL_CHARS:
        return texts
    return [f"v{number}-{text[:_MAX_LABEL_CHARS]}".rstrip("-") for number, text in enumerate(texts, 1)]


def _name_value(name: str, value: object) -> str:
    if isinstance(value, str | os.PathLike):
        text = Path(value).name
    elif isinstance(value, int | float | list | tuple | None):
        text = format_value(value)
    else:
        text = getattr(value, "__name__", type(value).__name__)
    text = re.sub(r"[^A-Za-z0-9.-]+", "_", text).strip("_")
    is_name = text[:1].isalpha() and text.lower() not in ("true", "false", "none")
    return text if is_name else re.sub(r"[^A-Za-z0-9_-]", "_", name.rpartition(".")[2]) + text

"""Which simulated clients take part in a round, and which of them fail: the simulator's options in Python."""

from __future__ import annotations

import json
import os
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, fields
from pathlib import Path
from typing import Annotated, Any, Final

from neuro_engine.nesting import parse_json
from neurofed.api.options import Settings, StrPath, to_python_value
from neurofed.errors import ConfigError
from neurofed.options import spec
from neurofed.options.settings import Range, parse, require
from neurofed.v1.control_pb2 import RunSpec

FRACTION_SETTING: Final = "selection.fraction"
TIMEOUTS: Final = ("round_timeout_s", "stall_timeout_s")
"""The options of a run that simulated clients ignore."""


@dataclass(frozen=True, slots=True)
class Participation:
    """The arguments of `neurofed.run` with these names."""

    per_round: int = 0
    client_dropout: float = 0.0
    deadline_s: float = 0.0
    population: StrPath | Mapping[str, Any] | None = None

    def list_given(self) -> list[str]:
        """The names of the arguments that are set."""
        return [field.name for field in fields(self) if getattr(self, field.name)]

    def select(self, options: dict[str, Any], settings: Settings | None) -> tuple[dict[str, Any], Settings | None]:
        """The options and settings of a run that selects `per_round` clients in each round."""
        if not self.per_round or not isinstance(settings or {}, Mapping):  # `build_spec` refuses such settings
            return options, settings
        count = int(parse("workers", int, to_python_value(options["workers"] or spec.DEFAULT_WORKERS)))
        require(self.per_round <= count, f"per_round: expected at most the {count} clients, got {self.per_round}")
        require(FRACTION_SETTING not in (settings or {}), f"per_round sets {FRACTION_SETTING}: remove one of them")
        if options.get("selection") in (None, spec.SELECTIONS[0]):
            options = {**options, "selection": "uniform"}
        return options, {**(settings or {}), FRACTION_SETTING: self.per_round / count}

    def describe_population(self, run: RunSpec, chips: Sequence[str]) -> Mapping[str, Any]:
        """The checked population, as a run stores it."""
        if self.client_dropout:
            return {"clients": [{"dropout": self.client_dropout}]}
        return load_population(self.population, run.workers, chips)


def parse_participation(
    per_round: object, client_dropout: object, deadline_s: object, population: StrPath | Mapping[str, Any] | None
) -> Participation:
    """Check the arguments. A `ConfigError` names the wrong one."""
    require(not (client_dropout and population), "client_dropout: remove it, and set `dropout` in the population")
    return Participation(
        int(parse("per_round", Annotated[int, Range(0)], to_python_value(per_round or 0))),
        float(parse("client_dropout", Annotated[float, Range(0.0, 1.0)], to_python_value(client_dropout or 0.0))),
        float(parse("deadline_s", Annotated[float, Range(0.0)], to_python_value(deadline_s or 0.0))),
        population,
    )


def load_population(source: StrPath | Mapping[str, Any] | None, count: int, chips: Sequence[str]) -> Mapping[str, Any]:
    """Read and check a population of `count` clients, from a TOML file or from a dict with its entries."""
    if not source:
        return {}
    from neurofed.simulation.population import Population, read, resolve_trace

    if isinstance(source, str | os.PathLike):
        data = read(Path(source))
    else:
        try:
            entries = parse_json(json.dumps({**source}, default=to_python_value))
        except (TypeError, ValueError):
            raise ConfigError(f"population: expected a TOML file or a dict like it, got {source!r:.80}") from None
        data = resolve_trace(entries, Path())
    used = {client.chip for client in Population(count, chips, 0, data).clients}
    from worker.trainer import load_chip  # after the checks, because it imports torch

    for chip in used:
        load_chip(chip)
    return data

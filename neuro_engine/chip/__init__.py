"""Chips: everything that the cost model needs to know of a chip, read from a TOML file.

Every value has a source: `{ value = 0.5573, source = "Horowitz, ISSCC 2014: ..." }`. A source that starts with
`chosen:` is a design choice, followed by the reason. A source that starts with `fitted:` names what the value was
fitted to. The names of the keys contain the units. The dataclasses of `neuro_engine.chip.schema` define the keys of a
chip file.

A chip file can build on a shipped chip: name that chip as `base` in the group `[chip]`, and write only the keys that
differ.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from functools import lru_cache
from os import PathLike
from pathlib import Path
from types import MappingProxyType
from typing import Any, get_type_hints

from neuro_engine.chip.file import (
    ChipError,
    Value,
    check_keys,
    key_specs,
    merge_with_base,
    read_group,
    read_head,
    read_toml,
    suggest_names,
)
from neuro_engine.chip.schema import (
    ActivationPolicy,
    Clock,
    Cores,
    Dataflows,
    Dram,
    Energy,
    Lanes,
    Link,
    Memory,
    Neuron,
    Noc,
    Overhead,
    Policy,
    Skipping,
    Technology,
    Update,
)
from neuro_engine.chip.technology import scale

__all__ = ["Chip", "ChipError", "available"]

_CHIPS_FOLDER = Path(__file__).parents[1] / "chips"


@dataclass(frozen=True, slots=True)
class Chip:
    """A chip. `sources` has the source of each value by its dotted key, such as `clock.frequency_hz`."""

    name: str
    description: str
    clock: Clock
    cores: Cores
    technology: Technology
    lanes: Lanes
    dataflow: Dataflows
    skipping: Skipping
    memory: Memory
    noc: Noc
    dram: Dram
    link: Link
    policy: Policy
    energy: Energy
    neuron: Neuron
    update: Update
    overhead: Overhead
    sources: Mapping[str, str] = field(compare=False, repr=False)

    @classmethod
    def load(cls, name_or_path: str | PathLike[str]) -> Chip:
        """Read a chip from a file.

        Args:
            name_or_path: one of `available()`, or the path of a `.toml` file.

        Raises:
            ChipError: if there is no such chip, the file is not TOML, or a key is unknown, missing or has a wrong
                value.
        """
        path = Path(name_or_path)
        if path.suffix.lower() != ".toml":
            path = _shipped_path(str(name_or_path))
        return _build_chip(_read_tables(path), path.name)

    @staticmethod
    def from_table(table: Mapping[str, Any], where: str) -> Chip:
        """Read what `to_table` returns. Raises `ChipError` as `load` does, with `where` as the file's name."""
        return _build_chip(table, where)

    def to_table(self) -> dict[str, Any]:
        """The tables of a file that describes the whole chip."""
        table: dict[str, Any] = {"chip": {"name": self.name, "description": self.description}}
        for key, value in self.values.items():
            group, _, name = key.partition(".")
            table.setdefault(group, {})[name] = {"value": value, "source": self.sources[key]}
        return table

    def __reduce__(self) -> tuple[Any, ...]:
        return _build_chip, (self.to_table(), self.name)  # Python cannot copy the proxy of `sources`

    @property
    def values(self) -> Mapping[str, Value]:
        """All values by their dotted keys, without the optional keys that the chip's file leaves out."""
        return MappingProxyType(
            {
                f"{group}.{key}": getattr(getattr(self, group), key)
                for group, schema in _group_classes().items()
                for key, spec in key_specs(schema).items()
                if not spec.optional or f"{group}.{key}" in self.sources
            }
        )

    def override(self, values: Mapping[str, float | str], source: str = "chosen: set by the caller") -> Chip:
        """A copy of this chip with other values, for what-if questions and sweeps.

        With a new node or supply voltage, the energies on the chip are scaled to it, except those given in `values`.

        Args:
            values: new values by dotted key, such as `{"lanes.bp_columns": 32, "skipping.wg": "gate"}`.
            source: the source of the new values.

        Raises:
            ChipError: if a key is unknown or a value is wrong.
        """
        table = self.to_table()
        for key, value in values.items():
            group, _, name = key.partition(".")
            table.setdefault(group, {})[name] = {"value": value, "source": source}
        chip = _build_chip(table, f"{self.name} with overrides")
        old, new = self.technology, chip.technology
        if (old.node_nm, old.voltage_v) == (new.node_nm, new.voltage_v):
            return chip
        scaled = {key: pj for key, pj in self._energies_at(new).items() if key not in values}
        return chip.override(scaled, f"{source}; scaled from {old.node_nm:g} nm at {old.voltage_v:g} V")

    def _energies_at(self, target: Technology) -> dict[str, float]:
        """The energies on the chip, scaled to another technology, by dotted key."""
        old = self.technology
        return {
            f"energy.{key}": scale(
                getattr(self.energy, key), old.node_nm, target.node_nm, old.voltage_v, target.voltage_v
            )
            for key in key_specs(Energy)
            if key != "dram_pj_per_bit"
        }


def available() -> tuple[str, ...]:
    """The names of the chips that come with the package, sorted."""
    return tuple(sorted(path.stem for path in _CHIPS_FOLDER.glob("*.toml")))


def stream_activations(chip: Chip) -> Chip:
    """A copy of a chip that moves all activations through DRAM."""
    return replace(chip, policy=replace(chip.policy, activations=ActivationPolicy.STREAM))


@lru_cache
def key_types() -> Mapping[str, type[Value]]:
    """The type of each dotted key that a chip file can have."""
    groups = _group_classes().items()
    return MappingProxyType(
        {f"{group}.{key}": spec.kind for group, schema in groups for key, spec in key_specs(schema).items()}
    )


@lru_cache
def _group_classes() -> Mapping[str, Any]:
    """The groups of a chip file: the fields of `Chip` that are dataclasses."""
    return MappingProxyType(
        {name: kind for name, kind in get_type_hints(Chip).items() if hasattr(kind, "__dataclass_fields__")}
    )


def _shipped_path(name: str) -> Path:
    """The file of a shipped chip.

    Raises:
        ChipError: if there is no chip of that name.
    """
    if name not in available():
        raise ChipError(f"no chip named {name!r}{suggest_names(name, available())}")
    return _CHIPS_FOLDER / f"{name}.toml"


def _read_tables(path: Path) -> Mapping[str, Any]:
    """The tables of a chip file, merged with those of its base."""
    table = read_toml(path)
    head = table.get("chip")
    if not isinstance(head, Mapping) or "base" not in head:
        return table
    try:
        base = _read_tables(_shipped_path(str(head["base"])))
    except ChipError as error:
        raise ChipError(f"{path.name}: chip.base: {error}") from error
    own_head = {key: text for key, text in head.items() if key != "base"}
    return {**merge_with_base(base, table), "chip": own_head}


def _build_chip(table: Mapping[str, Any], where: str) -> Chip:
    """Check a parsed chip file; `where` names it in errors."""
    groups = _group_classes()
    check_keys(table, ("chip", *groups), where, "")
    head = read_head(table["chip"], where)
    sources: dict[str, str] = {}
    read: dict[str, Any] = {name: read_group(kind, table[name], where, name, sources) for name, kind in groups.items()}
    return Chip(head["name"], head["description"], **read, sources=MappingProxyType(sources))

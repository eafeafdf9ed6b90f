"""The simulated clients: their chips, links, availability and dropout rate.

A population is described in groups, in TOML:

    period_s = 86400.0                    # availability repeats after this time; 0 (the default): never
    trace = "phones.csv"                  # lines CLIENT,BEGIN_S,END_S with availability, instead of `online`

    [[clients]]
    count = 3                             # share of this group, relative to the counts of the others
    chip = "core20_28nm"                  # as for `--chip`; default: the run's chip
    link_bytes_per_s = 1.25e6             # default: the chip's link
    link_pj_per_bit = 100.0
    dropout = 0.05                        # probability that a selected client does not answer
    online = [[0.0, 28800.0]]             # when it is available, in seconds of the period; default: always
    shift_s = 3600.0                      # each client's times are shifted randomly by up to this much

All random values depend only on the seed, the client and the round.
"""

from __future__ import annotations

import bisect
import itertools
import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np

from neurofed.errors import ConfigError
from neurofed.options.settings import Range
from neurofed.storage.text_files import read_toml
from workloads.data.tables import Column, read_table
from workloads.notices import warn_once

Windows = tuple[tuple[float, float], ...]
_DROPOUT_STREAM, _SHIFT_STREAM = 301, 302
"""Numbers of the random streams. They follow the seed, so that the streams differ."""
_GROUP_DEFAULTS: Mapping[str, Any] = {
    "count": 1,
    "chip": "",
    "link_bytes_per_s": 0.0,
    "link_pj_per_bit": 0.0,
    "dropout": 0.0,
    "online": [],
    "shift_s": 0.0,
}
_FIRST_NODE_ID = 2
_MAX_COUNT = 1_000_000
_MAX_TIME_S = 1e13
"""Later times would round away the milliseconds of a task."""
_RANGES: Mapping[str, Range] = {
    "period_s": Range(1e-3, _MAX_TIME_S),
    "shift_s": Range(0.0, _MAX_TIME_S),
    "link_bytes_per_s": Range(1e-3, 1e30),
    "link_pj_per_bit": Range(0.0, 1e30),
    "dropout": Range(0.0, 1.0),
}
"""The valid values of each number, besides 0."""
_TRACE_COLUMNS = (
    Column("client", "client_id worker device id", int),
    Column("begin_s", "begin start_s start start_time from", float),
    Column("end_s", "end end_time stop to", float),
)


@dataclass(frozen=True, slots=True)
class Client:
    """A simulated client.

    Attributes:
        index: its number, from 0.
        chip: the chip it emulates.
        link_bytes_per_s: bandwidth of its link; 0 means the chip's link.
        link_pj_per_bit: energy of its link; 0 means the chip's link.
        dropout: probability that it does not answer.
        windows: when it is available, in seconds of the period; empty means always.
    """

    index: int
    chip: str
    link_bytes_per_s: float = 0.0
    link_pj_per_bit: float = 0.0
    dropout: float = 0.0
    windows: Windows = ()

    @property
    def name(self) -> str:
        """Its name, the same as of a worker of `neurofed run`."""
        return f"worker-{self.index}"

    @property
    def node_id(self) -> int:
        """Its node id in Flower."""
        return self.index + _FIRST_NODE_ID


class Population:
    """The clients of a simulation.

    Args:
        count: number of clients.
        chips: chips for clients whose group names none, in turn.
        seed: seed of the run.
        description: result of `read`; empty means that clients are always available and never drop out.

    Raises:
        ConfigError: if an entry is wrong; the message has its name.
    """

    def __init__(
        self, count: int, chips: Sequence[str], seed: int, description: Mapping[str, Any] | None = None
    ) -> None:
        data = dict(description or {})
        self._seed, self.period_s = seed, _read_number(data, "period_s")
        self._traces: Mapping[str, Any] = data.get("windows", {})
        _require_known(data, ("period_s", "windows", "clients"))
        if not isinstance(self._traces, dict):
            raise ConfigError(f"windows: expected a table by client, got {self._traces!r}: use `online` or `trace`")
        if unused := len(self._traces.keys() - set(map(str, range(count)))):
            warn_once(f"population: {unused} clients of the trace are not used: the run has clients 0 to {count - 1}")
        tables = data.get("clients", [{}])
        if not isinstance(tables, list) or not tables or not all(isinstance(table, dict) for table in tables):
            raise ConfigError(f"population: expected at least one table [[clients]], got clients = {tables!r}")
        groups = [_parse_group(table) for table in tables]
        ends = list(itertools.accumulate(group["count"] for group in groups))
        self.clients = tuple(
            self._create_client(index, groups[bisect.bisect(ends, index % ends[-1])], chips[index % len(chips)])
            for index in range(count)
        )

    def _create_client(self, index: int, group: Mapping[str, Any], chip: str) -> Client:
        shift_s = 0.0
        if group["shift_s"]:
            shift_s = float(self._rng(_SHIFT_STREAM, index).uniform(-group["shift_s"], group["shift_s"]))
        windows = self._traces.get(str(index), group["online"])
        return Client(
            index,
            group["chip"] or chip,
            group["link_bytes_per_s"],
            group["link_pj_per_bit"],
            group["dropout"],
            _parse_windows(windows, 0.0 if str(index) in self._traces else shift_s, self.period_s),
        )

    def _rng(self, *position: int) -> np.random.Generator:
        return np.random.default_rng([self._seed, *position])

    @property
    def always_available(self) -> bool:
        """Whether all clients are always available."""
        return not any(client.windows for client in self.clients)

    def drops_out(self, client: Client, round_number: int) -> bool:
        """Whether a client does not answer in a round."""
        return client.dropout > 0 and self._rng(_DROPOUT_STREAM, round_number, client.index).random() < client.dropout

    def compute_stay_s(self, client: Client, now_s: float) -> float:
        """How long a client stays available: 0 if it is not, infinity if it never leaves."""
        if not client.windows:
            return math.inf
        at_s = self._wrap_to_period(now_s)
        return max((end_s - at_s for begin_s, end_s in client.windows if begin_s <= at_s < end_s), default=0.0)

    def list_available(self, now_s: float) -> list[Client]:
        """The available clients."""
        return [client for client in self.clients if self.compute_stay_s(client, now_s) > 0]

    def find_next_arrival_s(self, now_s: float) -> float:
        """When the next client becomes available; infinity if none will."""
        at_s = self._wrap_to_period(now_s)
        begins = [begin_s for client in self.clients for begin_s, _ in client.windows]
        later = [begin_s - at_s for begin_s in begins if begin_s > at_s]
        if self.period_s:
            later += [begin_s - at_s + self.period_s for begin_s in begins]
        return now_s + min(later, default=math.inf)

    def _wrap_to_period(self, now_s: float) -> float:
        return now_s % self.period_s if self.period_s else now_s


def read(path: Path) -> dict[str, Any]:
    """Read the description of a population from a TOML file and its trace, as data for JSON.

    Raises:
        ConfigError: if a file cannot be read, or has an unknown entry or a wrong value.
    """
    return resolve_trace(read_toml(path, "a population in TOML"), path.parent)


def resolve_trace(data: dict[str, Any], folder: Path) -> dict[str, Any]:
    """Replace the entry `trace`, a file relative to `folder`, with the windows in that file."""
    if trace := data.pop("trace", None):
        data["windows"] = _read_trace(folder / str(trace))
    return data


def _read_trace(path: Path) -> dict[str, list[list[float]]]:
    windows: dict[str, list[list[float]]] = {}
    for row in read_table(path, _TRACE_COLUMNS, "a trace of lines CLIENT,BEGIN_S,END_S", ConfigError).rows:
        client, begin_s, end_s = row["client"], row["begin_s"], row["end_s"]
        if client < 0 or abs(begin_s) > _MAX_TIME_S or begin_s >= end_s:
            raise ConfigError(
                f"{path}, line {row.line}: expected a client from 0, a begin up to {_MAX_TIME_S:g} s and a later end, "
                f"got {client}, {begin_s:g} and {end_s:g}"
            )
        windows.setdefault(str(client), []).append([begin_s, end_s])
    if not windows:
        raise ConfigError(f"{path}: the trace has no rows: write lines CLIENT,BEGIN_S,END_S")
    return windows


def _parse_group(table: Mapping[str, Any]) -> dict[str, Any]:
    _require_known(table, tuple(_GROUP_DEFAULTS))
    group = {**_GROUP_DEFAULTS, **table}
    for name in ("link_bytes_per_s", "link_pj_per_bit", "dropout", "shift_s"):
        group[name] = _read_number(group, name)
    if type(group["count"]) is not int or not 1 <= group["count"] <= _MAX_COUNT:  # `true` is an int in Python
        raise ConfigError(f"count: expected a whole number from 1 to {_MAX_COUNT}, got {group['count']!r}")
    if not isinstance(group["chip"], str):
        raise ConfigError(f"chip: expected a name, got {group['chip']!r}")
    return group


def _parse_windows(pairs: Any, shift_s: float, period_s: float) -> Windows:
    """Shift and sort windows. A window beyond the end of the period continues at its beginning."""
    try:
        shifted = [(float(begin_s) + shift_s, float(end_s) + shift_s) for begin_s, end_s in pairs]
    except (TypeError, ValueError, OverflowError):
        raise ConfigError(f"online: expected pairs [BEGIN_S, END_S], got {pairs!r}") from None
    if not all(abs(begin_s) <= _MAX_TIME_S and begin_s < end_s < math.inf for begin_s, end_s in shifted):
        raise ConfigError(
            f"online: expected pairs [BEGIN_S, END_S] with BEGIN_S before END_S and {_MAX_TIME_S:g}, got {pairs!r}"
        )
    if not period_s:
        return tuple(sorted(shifted))
    wrapped = []
    for begin_s, end_s in shifted:
        length_s, begin_s = min(end_s - begin_s, period_s), begin_s % period_s  # noqa: PLW2901 (time within the period)
        wrapped.append((begin_s, min(begin_s + length_s, period_s)))
        if begin_s + length_s > period_s:
            wrapped.append((0.0, begin_s + length_s - period_s))
    return tuple(sorted(wrapped))


def _read_number(table: Mapping[str, Any], name: str) -> float:
    value, valid = table.get(name, 0.0), _RANGES[name]
    if isinstance(value, bool) or not isinstance(value, int | float) or (value and value not in valid):
        raise ConfigError(f"{name}: expected {'0 or ' if valid.minimum else ''}a number{valid}, got {value!r}")
    return float(value)


def _require_known(table: Mapping[str, Any], names: Sequence[str]) -> None:
    for name in table:
        if name not in names:
            raise ConfigError(f"population: unknown entry {name!r}: choose from {', '.join(names)}")

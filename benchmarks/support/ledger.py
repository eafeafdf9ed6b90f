"""Parts that long benchmarks use: rows that are saved as soon as they are measured, all cores, and means over seeds."""

from __future__ import annotations

import argparse
import fcntl
import hashlib
import json
import multiprocessing
import os
import statistics
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import numpy as np
import torch
from support.results import make_parser as make_plain_parser

from neurofed.revision import commit
from neurofed.storage.files import write_atomically

Row = dict[str, Any]
_METADATA_KEYS = ("variant", "seed", "cpu_s", "commit")
"""Keys of a row that say what was measured, when and with which commit. All other keys are its numbers."""


def make_parser(doc: str | None) -> argparse.ArgumentParser:
    """A parser with the options of every benchmark, and `--keep FILE`."""
    options = make_plain_parser(doc)
    options.add_argument("--keep", type=Path, help="file for finished rows, so that a stopped benchmark can continue")
    return options


@dataclass
class Ledger:
    """Finished rows, saved in a file.

    Several processes may run the same benchmark with the same file. Each row is then measured by one of them.
    """

    path: Path | None
    rows: list[Row]
    source: str = field(default_factory=commit)
    """The commit of the checkout when the benchmark began."""

    @classmethod
    def open(cls, path: Path | None) -> Ledger:
        """Load the rows of an earlier benchmark that was stopped, or start with none."""
        ledger = cls(path, [])
        ledger._read()
        return ledger

    def once(self, key: Row, work: Callable[[], Row], *, alone: bool = False, needed: bool = False) -> Row:
        """Return the row of `key`. Measure it now if it is missing and no other process is measuring it.

        Args:
            key: names the row.
            work: function that measures the numbers.
            alone: whether `work` measures a time, and must wait until the other processes are idle. Such rows come
                last.
            needed: whether the next steps need the row. Then wait for it if another process is measuring it.

        Returns:
            The row, or only the key if another process is measuring the row and it is not needed (see `everything`).
        """
        self._read()
        if found := self.find(key):
            return found
        with self._lock("resting", shared=not alone), self._lock(repr(sorted(key.items())), wait=needed) as mine:
            if not mine:
                return key
            self._read()
            return self.find(key) or self._add(key, work)

    def everything(self) -> list[Row]:
        """All rows, after all processes that share the file have finished theirs."""
        with self._lock("resting"):
            self._read()
            return self.rows

    def _add(self, key: Row, work: Callable[[], Row]) -> Row:
        began_s = time.process_time()
        row = {**key, **work(), "cpu_s": time.process_time() - began_s, "commit": self.source}
        print("done:", row, flush=True)
        with self._lock("writing"):
            self._read()
            self.rows.append(row)
            if self.path:
                write_atomically(self.path, json.dumps(self.rows, indent=1).encode())
        return row

    @contextmanager
    def _lock(self, name: str, *, shared: bool = False, wait: bool = True) -> Iterator[bool]:
        """Hold a lock that all processes share. Gives whether it was free."""
        if self.path is None:
            yield True
            return
        folder = self.path.with_suffix(".locks")
        folder.mkdir(exist_ok=True)
        with (folder / hashlib.blake2s(name.encode(), digest_size=8).hexdigest()).open("w") as file:
            try:
                fcntl.flock(file, (fcntl.LOCK_SH if shared else fcntl.LOCK_EX) | (0 if wait else fcntl.LOCK_NB))
            except BlockingIOError:
                yield False
            else:
                yield True

    def _read(self) -> None:
        if self.path and self.path.exists():
            self.rows = json.loads(self.path.read_text())

    def find(self, key: Row) -> Row | None:
        """The row of a key, if it was in the file when the file was last read."""
        return next((row for row in self.rows if all(row.get(name) == key[name] for name in key)), None)


def in_parallel(keep: Path | None, jobs: Sequence[tuple[Row, Callable[[], Row]]]) -> list[Row]:
    """Measure the rows of independent jobs with one process per core. For key and work, see `Ledger.once`."""
    processes = min(os.cpu_count() or 1, len(jobs))
    with multiprocessing.get_context("spawn").Pool(processes, torch.set_num_threads, (1,)) as pool:
        rows = pool.starmap(_once, [(keep, *job) for job in jobs], chunksize=1)
    ledger = Ledger.open(keep)
    ledger.everything()
    return [ledger.find(key) or row for (key, _), row in zip(jobs, rows, strict=True)]


def _once(keep: Path | None, key: Row, work: Callable[[], Row]) -> Row:
    return Ledger.open(keep).once(key, work)


def mean_of(rows: Sequence[Row], variant: str, name: str = "accuracy") -> float | None:
    """Mean over the seeds of a number of a variant; None if it was not measured."""
    values = [row[name] for row in rows if row["variant"] == variant and name in row]
    return statistics.mean(values) if values else None


def subtract(a: float | None, b: float | None) -> float | None:
    """The difference a - b; None if one of them was not measured."""
    return None if a is None or b is None else a - b


def summarise(rows: Sequence[Row]) -> list[Row]:
    """Mean and spread over the seeds for each variant, the total CPU time, and the commits of the measurements."""
    table = []
    for variant in dict.fromkeys(row["variant"] for row in rows):
        mine = [row for row in rows if row["variant"] == variant]
        line: Row = {"variant": variant, "seeds": len(mine)}
        for name in (key for key in mine[0] if key not in _METADATA_KEYS):
            values = [row[name] for row in mine if name in row]
            line[name] = statistics.mean(values)
            if len(values) > 1:
                line[f"{name}_spread"] = float(np.std(values, ddof=1))
        commits = sorted({row["commit"] for row in mine if row.get("commit")})
        table.append({**line, "cpu_s": sum(row["cpu_s"] for row in mine), "commits": commits})
    return table

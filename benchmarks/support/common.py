"""Parts that every benchmark uses: its options, the origin of its numbers, and the `must` rows."""

from __future__ import annotations

import argparse
import importlib.metadata
import json
import operator
import os
import platform
import sys
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

from neurofed.revision import commit
from neurofed.storage.files import write_atomically

PEERS = Path(sys.prefix, "peers")
"""Where `make .venv/interop` installs the libraries of `.ci/peers.txt`."""
_OPERATORS: Mapping[str, Callable[[float, float], bool]] = {">=": operator.ge, "<=": operator.le, "==": operator.eq}
_PACKAGES = ("torch", "flwr", "grpcio", "numpy", "protobuf")


def make_parser(doc: str | None) -> argparse.ArgumentParser:
    """A parser with `--quick` and `--json FILE`, for a benchmark that adds its own options."""
    options = argparse.ArgumentParser(description=doc)
    options.add_argument(
        "--quick", action="store_true", help="run for about a minute, to check that the benchmark works"
    )
    options.add_argument("--json", type=Path, help="write the results to this file")
    return options


def parse_arguments(doc: str | None) -> argparse.Namespace:
    """Parse `--quick` and `--json FILE`."""
    return make_parser(doc).parse_args()


def must(name: str, value: float | None, op: str, limit: float) -> dict[str, Any]:
    """A target, met or missed. The value None means that it could not be measured here, and counts as missed."""
    met = value is not None and _OPERATORS[op](value, limit)
    return {"name": name, "value": value, "op": op, "limit": limit, "met": met}


def data_folder() -> Path:
    """The folder of the real data sets. It may be missing."""
    return Path(os.environ.get("NEUROFED_DATA", "../shared/data"))


def finish(
    name: str,
    options: argparse.Namespace,
    seeds: Sequence[int],
    rows: Sequence[Mapping[str, Any]],
    musts: Sequence[Mapping[str, Any]],
    packages: Sequence[str] = (),
) -> None:
    """Print the rows and write the results with their origin. `packages` are other packages whose versions matter."""
    for row in rows:
        print("  ".join(f"{key}={format_value(value)}" for key, value in row.items()))
    for entry in musts:
        verdict = "met" if entry["met"] else "MISSED"
        value, limit = format_value(entry["value"]), format_value(entry["limit"])
        print(f"{verdict}: {entry['name']} = {value} ({entry['op']} {limit})")
    if options.json:
        result = {
            "name": name,
            "quick": options.quick,
            "commit": commit(),
            "machine": {"processor": _processor(), "cores": os.cpu_count(), "system": platform.platform(terse=True)},
            "versions": {
                "python": platform.python_version(),
                **{p: importlib.metadata.version(p) for p in (*_PACKAGES, *packages)},
            },
            "seeds": list(seeds),
            "rows": list(rows),
            "must": list(musts),
        }
        write_atomically(options.json, (json.dumps(result, indent=1) + "\n").encode())


def format_value(value: object) -> str:
    """A value with four digits."""
    return f"{value:.4g}" if isinstance(value, float) else str(value)


def _processor() -> str:
    info = Path("/proc/cpuinfo")
    lines = info.read_text().splitlines() if info.exists() else []
    return next((line.partition(":")[2].strip() for line in lines if line.startswith("model name")), platform.machine())

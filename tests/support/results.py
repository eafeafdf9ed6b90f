"""Parts that every benchmark and drill uses: its options, the origin of its numbers, and the `must` rows."""

from __future__ import annotations

import argparse
import importlib.metadata
import json
import operator
import os
import platform
import re
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

from neurofed.revision import commit
from neurofed.storage.files import write_atomically
from neurofed.storage.modes import PUBLIC

Row = dict[str, Any]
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
        result: dict[str, Any] = {
            "name": name,
            "quick": options.quick,
            "commit": commit(),
            "machine": {
                "processor": name_processor(),
                "cores": os.cpu_count(),
                "system": platform.platform(terse=True),
            },
            "versions": {
                "python": platform.python_version(),
                **{p: importlib.metadata.version(p) for p in (*_PACKAGES, *packages)},
            },
            "seeds": list(seeds),
            "rows": list(rows),
            "must": list(musts),
        }
        if others := _find_other_processors(result, options.json):
            result["other_processors"] = others
        write_atomically(options.json, (json.dumps(result, indent=1) + "\n").encode(), PUBLIC)


def list_commits(result: Mapping[str, Any]) -> list[str]:
    """The commits that the rows were measured at. A resumed benchmark has others than the one that wrote its file."""
    commits = [commit for row in result["rows"] for commit in row.get("commits") or [row.get("commit")] if commit]
    return list(dict.fromkeys([*commits, result["commit"]]))


def get_processor(result: Mapping[str, Any], measured_at: str) -> str:
    """The processor that measured the rows of a commit."""
    return str(result.get("other_processors", {}).get(measured_at, result["machine"]["processor"]))


def _find_other_processors(result: Mapping[str, Any], earlier_file: Path) -> dict[str, str]:
    """By commit, the processors of the rows that were kept from another machine's result."""
    kept = [one for one in list_commits(result) if one != result["commit"]]
    if not kept or not earlier_file.is_file():
        return {}
    earlier = json.loads(earlier_file.read_text())
    processors = {one: get_processor(earlier, one) for one in list_commits(earlier) if one in kept}
    return {one: name for one, name in processors.items() if name != result["machine"]["processor"]}


def format_value(value: object) -> str:
    """A value with four digits."""
    return f"{value:.4g}" if isinstance(value, float) else str(value)


def name_processor() -> str:
    """The model of this machine's processor, without trademark signs and clock rate."""
    info = Path("/proc/cpuinfo")
    lines = info.read_text().splitlines() if info.exists() else []
    model = next((line.partition(":")[2] for line in lines if line.startswith("model name")), platform.machine())
    return re.sub(r"\((R|TM)\)| (CPU|Processor)\b| @.*", "", model).strip()

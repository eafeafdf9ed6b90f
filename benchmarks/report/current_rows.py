"""The newest rows of each benchmark: those of its record, unless the suite has repeated them."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

Result = Mapping[str, Any]
_EXPERIMENT_KEYS: Final = ("part", "variant", "set", "network", "split")


def merge_results(found: Sequence[Result]) -> dict[str, Result]:
    """The results and records by name. Each row gets the `versions` that have measured it."""
    merged: dict[str, Result] = {result["name"]: {**result, "rows": _add_versions(result)} for result in found}
    for result in list(merged.values()):
        for name in {row["record"] for row in result["rows"] if "record" in row}:
            repeated = set(map(_name_experiment, result["rows"]))
            record = merged[name]
            kept = [row for row in record["rows"] if _name_experiment(row) not in repeated]
            merged[name] = {**record, "rows": kept + result["rows"], "origins": record["origins"] | result["origins"]}
    return merged


def _name_experiment(row: Mapping[str, Any]) -> tuple[object, ...]:
    return tuple(map(row.get, _EXPERIMENT_KEYS))


def _add_versions(result: Result) -> list[dict[str, Any]]:
    """A row without a commit may be a mean of any others, so it gets the versions of its part."""

    def list_commits(row: Mapping[str, Any]) -> list[str]:
        return list(filter(None, row.get("commits") or [row.get("commit")]))

    rows = []
    for row in result["rows"]:
        same_part = (other for other in result["rows"] if other.get("part") == row.get("part"))
        commits = list_commits(row) or [commit for other in same_part for commit in list_commits(other)]
        origins = [result["origins"].get(commit, {}) for commit in commits or [result["commit"]]]
        rows.append({**row, "versions": {origin["version"] for origin in origins if "version" in origin}})
    return rows

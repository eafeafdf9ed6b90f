"""The active alerts as the page shows them, in the words of `alerts.yml`, which Prometheus reads too."""

from __future__ import annotations

import functools
import re
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from neuro_engine.nesting import parse_json
from neurofed import units
from neurofed.report.data import JsonObject
from neurofed.security.expiry import CertificateExpiry
from neurofed.system.commands import adapt_commands
from neurofed.v1.monitor_pb2 import Snapshot
from server.runs.health import StandingRunHealth
from server.web.alert_rules import ActiveAlert, evaluate_rules

ALERTS_FILE: Final = Path(__file__).with_name("alerts.yml")
_ALERT_PATTERN: Final = re.compile(
    r'- alert: (\w+)\n.*?severity: (\w+)}.*?summary: (".*?")\n +action: (".*?")\n', re.DOTALL
)
_PLACEHOLDER: Final = re.compile(r"{{ (.*?) }}")
_MAX_NAMES: Final = 5
_LISTED_LABELS: Final = ("worker", "class", "certificate")
"""Alerts that differ only in such a label are one entry on the page."""


class Alert(NamedTuple):
    """The texts of an alert. A place between double braces stands for a worker, a value or a remedy."""

    severity: str
    summary: str
    action: str


@functools.cache
def load_alerts() -> dict[str, Alert]:
    """The alerts by name."""
    found = _ALERT_PATTERN.findall(ALERTS_FILE.read_text("utf-8"))
    return {name: Alert(severity, parse_json(summary), parse_json(action)) for name, severity, summary, action in found}


def find_alerts(
    boards: Sequence[JsonObject],
    run: Snapshot | None,
    folder: Path,
    standing: Sequence[StandingRunHealth] = (),
    *,
    settled: bool = True,
    expiries: Sequence[CertificateExpiry] = (),
    silent_s: float = 0.0,
) -> list[JsonObject]:
    """What needs care, the most urgent first. The arguments are those of `evaluate_rules`."""
    groups: dict[tuple[str, ...], list[ActiveAlert]] = {}
    for active in evaluate_rules(boards, run, folder, standing, settled=settled, expiries=expiries, silent_s=silent_s):
        shared = (value for label, value in active.labels.items() if label not in _LISTED_LABELS)
        groups.setdefault((active.alert, *shared), []).append(active)
    return sorted(map(_describe_group, groups.values()), key=lambda entry: entry["severity"] != "critical")


def _describe_group(group: Sequence[ActiveAlert]) -> JsonObject:
    first = group[0]
    values = {f"$labels.{label}": _join_names({one.labels[label] for one in group}) for label in first.labels}
    values["$value"] = f"{first.value:g}"
    values["$value | humanizeDuration"] = units.duration(first.value)
    values["printf `%s %s` $labels.role $labels.name"] = values.get("$labels.certificate", "")
    alert = load_alerts()[first.alert]
    return {
        "alert": first.alert,
        "severity": alert.severity,
        "summary": _PLACEHOLDER.sub(lambda found: values[found[1]], alert.summary),
        "action": adapt_commands(_PLACEHOLDER.sub(lambda found: values[found[1]], alert.action)),
        "detail": next((adapt_commands(one.detail) for one in group if one.detail), ""),
    }


def _join_names(names: Iterable[str]) -> str:
    ordered = sorted(names, key=_natural_sort_key)
    more = len(ordered) - _MAX_NAMES
    return ", ".join(ordered[:_MAX_NAMES]) + (f" and {more} more" if more > 0 else "")


def _natural_sort_key(name: str) -> list[str]:
    """A key that sorts board-2 before board-10."""
    return [part.zfill(64) if part.isdecimal() else part for part in re.split(r"(\d+)", name)]

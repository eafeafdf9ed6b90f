"""Compares stored runs, and writes the table and the figures of a study."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

from neurofed.api.run_folder import find_event_log
from neurofed.api.studies.folder import find_study
from neurofed.errors import RunNotFoundError
from neurofed.events.log import fold_log
from neurofed.report import report_data
from neurofed.report.comparison import compare_runs, read_simulation_options
from neurofed.report.data import JsonObject
from neurofed.report.seed_latex import format_latex
from neurofed.report.seed_plot import draw_classes, draw_curves, draw_plot, knows_classes
from neurofed.report.seed_tables import format_csv
from neurofed.storage.files import write_atomically
from neurofed.storage.modes import PUBLIC
from neurofed.storage.run_folder import EVENTS_FILE

_CLASSES_FILE: Final = "classes.svg"
_FILES: Final[dict[str, Callable[[JsonObject], str]]] = {
    "table.csv": format_csv,
    "table.tex": format_latex,
    "curves.svg": draw_curves,
    "costs.svg": draw_plot,
    _CLASSES_FILE: draw_classes,
}


def compare_stored_runs(out: Path, names: Sequence[str], target: float | None = None) -> JsonObject:
    """The result of `compare_runs` for runs and studies, by their names in `out` or the paths of their folders."""
    logs = _find_logs(out, names)
    reports = [report_data(fold_log(log)) for log in logs]
    return compare_runs(reports, [read_simulation_options(log.parent) for log in logs], target)


def _find_logs(out: Path, names: Sequence[str]) -> list[Path]:
    """`runs/*` names both a study and its runs, which then count once."""
    studies = {name: study for name in names if (study := find_study(out, name))}
    named = {name: find_event_log(out, name) for name in names if name not in studies}
    known = {log.resolve() for log in named.values()}
    logs = []
    for name in names:
        if name in named:
            logs.append(named[name])
            continue
        if not (runs := studies[name].list_runs()):
            raise RunNotFoundError(f"the study {name!r} has no run yet: repeat its command to train them")
        logs += [run / EVENTS_FILE for run in runs if (run / EVENTS_FILE).resolve() not in known]
    return logs


def write_results(comparison: JsonObject, folder: Path) -> list[Path]:
    """Write the table and the figures into a folder, and return their paths."""
    names = [name for name in _FILES if name != _CLASSES_FILE or knows_classes(comparison)]
    for name in names:
        write_atomically(folder / name, _FILES[name](comparison).encode(errors="replace"), PUBLIC)
    return [folder / name for name in names]

"""`--baselines` of the commands `run` and `simulate`."""

from __future__ import annotations

import functools
from collections.abc import Sequence
from pathlib import Path
from typing import NoReturn

import click

from neuro_engine.nesting import parse_json
from neurofed.api.baselines import train_with_progress
from neurofed.api.interrupts import stop_on_interrupt
from neurofed.errors import StoppedError
from neurofed.local_fleet import LocalData
from neurofed.storage.run_folder import REPORT_FILE

baselines_option = click.option(
    "--baselines",
    is_flag=True,
    help="Afterwards, train each worker alone and one model on all data, and compare the federation with them. "
    "Each may train as long as the whole run. With --resume, it adds them to a run.",
)


def run_baselines(folder: Path, data: LocalData | None, devices: Sequence[str], processes: int | None = None) -> str:
    """Train the baselines, with progress on standard error. Returns the verdict.

    Raises:
        StoppedError: after Ctrl-C.
    """

    def stop() -> NoReturn:
        raise StoppedError(f"the baselines were stopped: continue them with --resume {folder.name}")

    with stop_on_interrupt(stop):
        train_with_progress(folder, data, devices, functools.partial(click.echo, err=True), processes)
    return str(parse_json((folder / REPORT_FILE).read_text("utf-8"))["baselines"]["verdict"])

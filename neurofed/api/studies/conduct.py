"""Conducts a study: checks its runs, skips those that are done, continues interrupted ones, and trains the others."""

from __future__ import annotations

import shutil
from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, closing
from pathlib import Path
from typing import Any, NamedTuple, Protocol

from neurofed.api.stored import Run
from neurofed.api.studies.combinations import Combination
from neurofed.api.studies.folder import StudyFolder, choose_folder
from neurofed.api.studies.processes import Order, Outcome, Train, attempt, train_in_processes
from neurofed.errors import StoppedError
from neurofed.events.log import fold_beginning
from neurofed.options.compatibility import FLOWER_PREFIX, adds_noise
from neurofed.report.tables import get_metric_formatter
from neurofed.scoring.best import get_score_title
from neurofed.simulation.on_ray.connection import connect
from neurofed.storage.run_folder import CHECKPOINTS_FOLDER, EVENTS_FILE, LOGS_FOLDER, SPENDING_FILE
from neurofed.system.processors import count_cores
from neurofed.units import format_quantity
from neurofed.v1.control_pb2 import RunSpec


class Runs(Protocol):
    """The runs of a study, as a command or a Python call trains them."""

    @property
    def combinations(self) -> Sequence[Combination]:
        """One for each run."""

    def describe(self, combination: Combination) -> Mapping[str, Any]:
        """What decides the result of a run, as data for JSON."""

    def check(self, orders: Sequence[Order]) -> None:
        """Raise the error that one of these runs would raise before its first round."""

    def train(self, order: Order) -> Outcome:
        """Train a run in this process."""

    def share(self, folder: Path) -> AbstractContextManager[Train | None]:
        """Context manager: `train` in a form that can be pickled, or None. It may use the study's folder."""


class Machine(NamedTuple):
    """What the runs of a study share.

    Attributes:
        processes: how many may train at once; 0 means the default.
        devices: those of the processes, in turn.
        ray: the address of the Ray cluster that the clients train on. Each run's aggregator still takes a process here.
    """

    processes: int = 0
    devices: tuple[str, ...] = ("cpu",)
    ray: str = ""

    def divide(self, runs: int) -> tuple[int, int]:
        """How many of so many runs train at once, and the processes of each; 0 for the default."""
        total, gpus = self.processes or count_cores(), len(set(self.devices) - {"cpu"})
        # A run divides a GPU's memory among its own processes, so no two runs share one
        at_once = min(runs, total, gpus or total, count_cores() if self.ray else total)
        is_default = not self.processes and (self.ray or gpus or at_once == 1)
        return at_once, 0 if is_default else total // at_once

    def list_devices(self, at_once: int) -> list[str]:
        """The device of each run that trains at once."""
        return [name for name in dict.fromkeys(self.devices) if name != "cpu"][:at_once] or ["cpu"] * at_once


class StudyEnd(NamedTuple):
    """A study's folder, and the runs that have failed or were stopped, by name."""

    folder: StudyFolder
    failures: Mapping[str, Outcome]

    @property
    def exit_code(self) -> int:
        """0 if all runs are done."""
        codes = [outcome.exit_code for outcome in self.failures.values()]
        if StoppedError.exit_code in codes or (self.list_left() and not codes):
            return StoppedError.exit_code
        return codes[0] if codes else 0

    def list_left(self) -> list[str]:
        """The names of the runs that are not done."""
        folder = self.folder
        return [folder.name_run(label) for label in folder.record.labels if not folder.is_done(label)]

    def describe_left(self) -> str:
        """What is missing, for a study that has not completed."""
        reasons = [f"{name}: {x.reason}" for name, x in self.failures.items() if x.exit_code != StoppedError.exit_code]
        count = f"{len(self.list_left())} of the {len(self.folder.record.labels)} runs of the study {self.folder.name}"
        return f"{count} did not complete" + "".join(f" ({reason})" for reason in reasons[:1])


def conduct_study(
    runs: Runs, out: Path, name: str, machine: Machine, echo: Callable[[str], object], warn: Callable[[str], object]
) -> StudyEnd:
    """Train the runs that are not done. One that fails does not end the study, but Ctrl-C does.

    Args:
        runs: what to train.
        out: folder of the runs.
        name: of the study; empty lets `choose_folder` choose.
        machine: where they train.
        echo: gets the lines of progress.
        warn: gets the warnings.

    Raises:
        ConfigError: if a run has a wrong option. Nothing was trained.
        RunStateError: if one of the runs exists with other options, or another process conducts the study.
    """
    combinations = runs.combinations
    options = {one.label: runs.describe(one) for one in combinations}
    folder = choose_folder(out, name, options)
    folder.require_same_runs(options)
    new = {
        one.variant: Order(position, folder.name_run(one.label), False, machine.processes, machine.devices)
        for position, one in enumerate(combinations)
        if not folder.has_begun(one.label)
    }
    runs.check(list(new.values()))
    with connect(machine.ray, machine.devices):  # a wrong address must not fail each run
        pass
    if any(adds_noise(RunSpec(privacy=one.values.get("privacy") or "")) for one in combinations):
        warn("each run of a study spends its own epsilon, so all of their models together reveal more")
    failures: dict[str, Outcome] = {}
    with folder.open(options, is_named=bool(name)) as lock:
        left = [position for position, one in enumerate(combinations) if not folder.is_done(one.label)]
        done = len(combinations) - len(left)
        skipped = f", of which {done} {'is' if done == 1 else 'are'} done already" if done else ""
        echo(f"the study {folder.name} has {format_quantity(len(combinations), 'run')}{skipped}")
        with closing(_train(runs, left, folder, machine, lock, echo)) as steps:
            for order, outcome in steps:
                if outcome is None:
                    echo(f"{order.run_id}: {'continues' if order.resumes else 'begins'}")
                elif outcome.exit_code:
                    failures[order.run_id] = outcome
                    warn(f"{order.run_id}: {outcome.reason}")
                else:
                    folder.mark_done(combinations[order.position].label)
                    done += 1
                    report = Run(out / order.run_id).report
                    echo(f"{order.run_id}: {_describe_score(report)} ({done} of {len(combinations)} done)")
                    for warning in report["warnings"]:
                        echo(f"  warning: {warning['text']}")
    return StudyEnd(folder, failures)


def _train(
    runs: Runs, left: Sequence[int], folder: StudyFolder, machine: Machine, lock: int, echo: Callable[[str], object]
) -> Generator[tuple[Order, Outcome | None]]:
    """See `train_in_processes`."""
    if not left:
        return
    at_once, processes = machine.divide(len(left))
    names = [folder.name_run(runs.combinations[position].label) for position in left]
    orders = [
        Order(position, name, _prepare_resume(folder.out / name), processes, machine.devices)
        for position, name in zip(left, names, strict=True)
    ]
    with ExitStack() as stack:
        if train := stack.enter_context(runs.share(folder.path)) if at_once > 1 else None:
            logs = folder.path / LOGS_FOLDER
            echo(f"{at_once} runs train at once, and write their rounds to {logs}")
            yield from train_in_processes(train, orders, machine.list_devices(at_once), logs, lock)
        else:
            yield from _train_here(runs.train, orders)


def _train_here(train: Train, orders: Sequence[Order]) -> Iterator[tuple[Order, Outcome | None]]:
    for order in orders:
        yield order, None
        outcome = attempt(train, order)
        yield order, outcome
        if outcome.exit_code == StoppedError.exit_code:
            return


def _prepare_resume(run: Path) -> bool:
    """Whether a run that is not done can continue. If it cannot, its beginning is deleted."""
    if not (run / EVENTS_FILE).exists():
        return False
    has_state = any((run / CHECKPOINTS_FOLDER).glob("*.safetensors")) or (run / SPENDING_FILE).exists()
    # No checkpoint has the state of one of Flower's strategies
    if has_state and not fold_beginning(run / EVENTS_FILE).spec.strategy.startswith(FLOWER_PREFIX):
        return True
    shutil.rmtree(run)
    return False


def _describe_score(report: Mapping[str, Any]) -> str:
    name = report["headline"]
    score = report["final"]["metrics"].get(name)
    return "no score" if score is None else f"{get_score_title(name)} {get_metric_formatter(name)(score)}"

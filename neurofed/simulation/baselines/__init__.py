"""Baselines of a completed run: each worker alone, and one model on the pooled data.

They need all data on this machine. Their scores become events of the run. Until they are complete, the folder
`RUN/baselines` exists, with the state of each one after its last round.

A baseline gets a new optimizer in each round, as a worker does. It has no aggregation rule, codec, `--max-drop` or
privacy noise. If workers have fewer examples than a batch, the pooled model sees more examples than the federation,
because its batches are full.
"""

from __future__ import annotations

import shutil
from collections import Counter
from collections.abc import Callable, Sequence
from pathlib import Path

from neurofed.errors import RunStateError
from neurofed.events.log import EventLog, fold_log
from neurofed.local_fleet import LocalData, require_same_data
from neurofed.options.compatibility import RunSetup
from neurofed.options.plan import has_final_model
from neurofed.report import write_report
from neurofed.report.baselines import name_model
from neurofed.scoring.best import choose_score, format_score, get_score_title
from neurofed.simulation.baselines.plan import Progress, plan_baselines
from neurofed.simulation.baselines.processes import train_in_processes
from neurofed.storage.folders import request_baselines
from neurofed.storage.run_folder import BASELINES_FOLDER, EVENTS_FILE
from neurofed.v1.control_pb2 import RunSpec
from neurofed.v1.monitor_pb2 import BaselineEvaluated
from workloads import registry


def train_baselines(
    folder: Path,
    data: LocalData | None = None,
    *,
    processes: int = 0,
    devices: Sequence[str] = ("cpu",),
    show: Callable[[str, bool], object] = lambda _line, _is_result: None,
) -> None:
    """Train the baselines that a run still lacks, and write its report again, also after an error or Ctrl-C.

    Args:
        folder: folder of a completed run.
        data: the run's private data.
        processes: most processes that train at once. 0 trains in this process, on its device.
        devices: the device of each process, in turn.
        show: called about once a second with a line of progress, and whether this is the result of a model.

    Raises:
        ConfigError: if the run's options allow no baselines, or this is not its data.
        RunStateError: if the run is not completed, or another process is writing to it.
    """
    with EventLog(folder / EVENTS_FILE) as log:
        snapshot = log.snapshot()
        registry.require_no_conflict(snapshot.spec, registry.read_settings(snapshot.spec), RunSetup(baselines=True))
        require_same_data(snapshot.spec, data.name if data else "")
        if not has_final_model(snapshot):
            raise RunStateError(
                f"baselines need a completed run with a finished model: continue {folder.name!r} with --resume first"
            )
        if snapshot.HasField("baselines") and not snapshot.baselines.equal_steps:
            # Version 0.5 gave a worker fewer steps. Its complete baselines stay, and incomplete ones start again
            if not (folder / BASELINES_FOLDER).exists():
                return
            shutil.rmtree(folder / BASELINES_FOLDER)
        request_baselines(folder)
        planned, baselines = plan_baselines(folder, fold_log(folder / EVENTS_FILE), data)
        if not snapshot.baselines.equal_steps:
            log.emit(planned)
        known = {(event.name, event.round) for event in log.snapshot().baseline_scores}
        missing = [baseline for baseline in baselines if (baseline.name, snapshot.spec.rounds) not in known]
        done = Counter({baseline.name: sum(baseline.steps) for baseline in baselines if baseline not in missing})

        def record(progress: Progress) -> None:
            for round_number, scores in progress.curve:
                if (progress.name, round_number) not in known:
                    steps = progress.steps if round_number == snapshot.spec.rounds else 0
                    log.emit(BaselineEvaluated(name=progress.name, round=round_number, metrics=scores, steps=steps))
                    known.add((progress.name, round_number))
            is_finished = (progress.name, snapshot.spec.rounds) in known
            done[progress.name] = planned.steps.get(progress.name, 0) if is_finished else progress.steps
            line = _format_progress(snapshot.spec, progress, done.total() / max(1, sum(planned.steps.values())))
            show(line, is_finished)

        try:
            if processes:
                train_in_processes(folder, data, missing, record, processes, devices)
            elif missing:
                from neurofed.simulation.baselines.training import BaselineTrainer

                trainer = BaselineTrainer(folder, data)
                for baseline in missing:
                    trainer.train(baseline, record)
            log.sync()
            shutil.rmtree(
                folder / BASELINES_FOLDER
            )  # these models have learned from private data without any protection
        finally:
            write_report(folder, log.snapshot())


def _format_progress(run: RunSpec, progress: Progress, fraction: float) -> str:
    line = f"baselines {int(100 * fraction):3} %: {name_model(progress.name)}, round {progress.round}/{run.rounds}"
    if not progress.curve:
        return line
    round_number, scores = progress.curve[-1]
    name = choose_score(run, scores)
    earlier = f" in round {round_number}" if round_number != progress.round else ""
    return f"{line}, {get_score_title(name)} {format_score(name, scores.get(name))}{earlier}"

"""`neurofed.evaluate_sites`: score stored models at each site of a federation on this machine."""

from __future__ import annotations

import logging
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any

from neurofed.api.options import StrPath
from neurofed.api.run_folder import find_model
from neurofed.api.stored import Run, provide_workload
from neurofed.errors import ConfigError, NeuroFedError
from neurofed.local_fleet import LocalData
from neurofed.options.spec import DEFAULT_CHIP
from neurofed.report.sites import summarize_sites
from neurofed.storage.run_folder import STATE_FOLDER
from neurofed.transport.record_names import EVALUATE
from neurofed.transport.site_records import CAUSE, DEFAULT_TIMEOUT_S

if TYPE_CHECKING:
    from server.sites.asking import SiteAnswers
    from server.sites.models import StoredModel

_ADVICE = "`neurofed evaluate FOLDER --run RUN --html FILE` shows the wrong examples in that worker's folder."


def evaluate_sites(
    folder: StrPath, *, run: StrPath | Run | Sequence[StrPath | Run], data: str = "", out: StrPath = "runs"
) -> dict[str, Any]:
    """Score stored models in the folder of each worker, as after `neurofed run` or `neurofed simulate`.

    For the workers of an aggregator, use `neurofed.connect(...).evaluate_sites`.

    Args:
        folder: contains `worker-0`, `worker-1` and so on. It may have more workers than the runs had.
        run: one or several runs, or their names or folders. `RUN@best` and `RUN@ROUND` choose a model.
        data: the name of the data. By default it is that of the first run.
        out: folder of the runs, for a name.

    Returns:
        What `neurofed evaluate --data NAME=FOLDER --json` prints: `sites` has the scores of each worker.

    Raises:
        ConfigError: if the folder has no worker, or a model reads no local data.
        RunNotFoundError: if there is no such run.
        CheckpointError: if a model is not stored.
    """
    runs = [run] if isinstance(run, str | Run) or not isinstance(run, Sequence) else run
    chosen = [find_model(Path(out), str(getattr(one, "folder", one))) for one in runs]
    with provide_workload(runs[0] if runs else None):
        from server.sites.models import load_models
        from server.sites.rows import build_table

        models, data = load_models(chosen, data)
        local = LocalData(data, Path(folder).absolute())
        if not local.count_workers():
            raise ConfigError(f"--data: {folder} has no folder worker-0: to score one folder, give it without --data")
        with _link_states([path for path, _ in chosen]) as states:
            answers = [_ask_clients(models, index, local, states) for index in range(len(models))]
    return summarize_sites(build_table(data, models, answers), _ADVICE)


@contextmanager
def _link_states(runs: Sequence[Path]) -> Iterator[Path]:
    """A folder in which each worker has its states of all runs, as a real worker does. Here each run has its own."""
    log = logging.getLogger("worker.handlers.site_scores")  # it would name a file in that folder
    was_disabled, log.disabled = log.disabled, True
    try:
        with tempfile.TemporaryDirectory(prefix="neurofed-") as name:
            others = (other for run in runs for other in run.absolute().parent.glob("*/"))
            for run in (*runs, *others):
                for state in (run / STATE_FOLDER).glob("worker-*/[!_]*/"):
                    link = Path(name, STATE_FOLDER, state.parent.name, state.name)
                    if not link.exists():
                        link.parent.mkdir(parents=True, exist_ok=True)
                        link.symlink_to(state.absolute())
            yield Path(name, STATE_FOLDER)
    finally:
        log.disabled = was_disabled


def _ask_clients(models: Sequence[StoredModel], index: int, local: LocalData, states: Path) -> SiteAnswers:
    from neurofed.simulation.host import ClientHost
    from neurofed.simulation.population import Client
    from server.sites.asking import read_answers
    from server.sites.models import create_task

    folder = states.parent / "runs" / models[index].run.run_id
    if not folder.exists():
        folder.mkdir(parents=True)
        (folder / STATE_FOLDER).symlink_to(states)
    states.mkdir(exist_ok=True)
    host = ClientHost(folder, data=local)
    answers: SiteAnswers = {}
    for client in (Client(number, DEFAULT_CHIP) for number in range(local.count_workers())):
        site = local.find_folder(client.name).name
        try:
            reply = host.do(client, create_task(models, index, client.name, DEFAULT_TIMEOUT_S), EVALUATE, 0)
            answers |= read_answers(site, reply)
        except NeuroFedError as error:
            answers[site] = {CAUSE: str(error)}
    return answers

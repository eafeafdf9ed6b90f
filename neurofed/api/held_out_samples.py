"""Adds crops of held-out images to the report of a run whose workers' folders are on this machine.

Workers send no images, so an aggregator without test data has none to show.
"""

from __future__ import annotations

import itertools
import logging
from pathlib import Path

from neurofed.api.local_run import LocalRun
from neurofed.api.run_folder import open_stored_run
from neurofed.errors import NeuroFedError
from neurofed.events.log import EventLog
from neurofed.local_fleet import LocalData
from neurofed.options.compatibility import adds_noise
from neurofed.report import write_report
from neurofed.report.summary import UPSCALING
from neurofed.storage.run_folder import EVENTS_FILE
from neurofed.v1.control_pb2 import RunState


def add_held_out_samples(local_run: LocalRun) -> None:
    """Do so for a completed run of super-resolution. An error is only logged, because the run has its model."""
    run, data = local_run.spec, local_run.data
    if run.workload != UPSCALING or not data or data.tests:
        return
    if adds_noise(run):  # the report of such a run may be published
        return
    try:
        with EventLog(local_run.folder / EVENTS_FILE) as log:
            snapshot = log.snapshot()
            if snapshot.state == RunState.RUN_STATE_COMPLETED and not snapshot.samples.samples:
                _publish(local_run.folder, data, log)
                log.sync()
                write_report(local_run.folder, log.snapshot())
    except (NeuroFedError, OSError) as error:
        logging.getLogger(__name__).warning("the report has no held-out images: %s", error)


def _publish(folder: Path, data: LocalData, log: EventLog) -> None:
    from server.rounds.samples import publish_samples
    from worker.data.local_splits import read_worker_data
    from workloads import registry
    from workloads.data.private.pooled import move_into
    from workloads.own_data import DecodeCache, OwnData
    from workloads.samples import MAX_SAMPLES
    from workloads.task import as_task
    from workloads.training.parameters import load_state

    stored = open_stored_run(folder)
    run, checkpoint = stored.beginning.spec, stored.load_checkpoint(None)
    by_worker = []
    for index, part in enumerate(data.list_folders(run.workers)):
        own = read_worker_data(folder, stored.beginning, f"worker-{index}", part, DecodeCache())
        by_worker.append([move_into(part.name, example) for example in own.test])
    in_turn = filter(None, itertools.chain.from_iterable(itertools.zip_longest(*by_worker)))
    task = as_task(registry.load(run.workload).prepare(stored.read_settings(), run.seed))
    task.use_own_data(OwnData(data.folder, itertools.islice(in_turn, MAX_SAMPLES)))
    model = task.build_model()
    load_state(model, checkpoint.model)
    publish_samples(task, model.eval(), checkpoint.model_round, folder, log.emit)

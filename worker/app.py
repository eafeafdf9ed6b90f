"""Starts a worker: it connects to one aggregator, and runs its tasks in a Flower ClientApp."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import signal
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime
from pathlib import Path
from typing import TYPE_CHECKING

from neurofed import plugins
from neurofed.errors import StorageError
from neurofed.link.addresses import split_address
from neurofed.link.enrolment import EnrolmentClient
from neurofed.security.file_names import RENEWED_FOLDER
from neurofed.security.options import Security
from neurofed.storage.disk import measure_disk
from neurofed.storage.files import make_private_folder
from neurofed.storage.frozen_store import FrozenStore
from neurofed.system.deployment import read_deployment
from neurofed.telemetry.live import trace_work
from neurofed.v1.fleet_pb2 import EndedRuns, Heartbeat, WorkerCode, WorkerStorage
from worker import board, memory
from worker.board import Cooling
from worker.continual.hours import TrainingHours
from worker.data.offers import Disclosure, FolderWatch
from worker.executor import create_executor
from worker.handlers.trainers import ignore_model
from worker.link.crashes import CrashRecord
from worker.link.fleet_client import FleetClient, WorkerIdentity
from worker.link.jobs import Execute
from worker.privacy.budget import log_budgets
from worker.state import StateStore, default_folder
from worker.trainer import ReceivedModel, load_chip
from workloads import registry
from workloads.data.camera.address import CameraAddress
from workloads.training import device

if TYPE_CHECKING:
    from worker.camera import BoardCamera
    from worker.serving.model import ServedModel


@dataclass(frozen=True, slots=True)
class WorkerOptions:
    """Options of a worker.

    Attributes:
        address: `HOST:PORT` of the aggregator.
        name: the worker's name in the federation.
        chip: the chip to emulate if the run does not name one.
        threads: number of CPU threads.
        device: the CPU or GPU that trains, see `neuro_engine.device.choose_device`.
        device_sharers: number of processes that share the GPU's memory.
        state_dir: folder for data that must survive a restart; None: the user's state folder.
        give_up_after_s: how long to try to reach the aggregator; None: forever.
        parent_pid: the worker ends when this process is no longer its parent; 0: it ignores its parent.
        security: certificates and key for the connection.
        enrolment: exchanges a fresh join token for a certificate; None without a token file.
        metrics: `HOST:PORT` at which Prometheus can read metrics; None: no metrics.
        max_temperature_c: training pauses while the board is hotter than this, in degrees Celsius; None: no limit.
        memory_limit_mib: limit of the process's data, in MiB; None: no limit.
        data: folders with private data, by the name of the data.
        allow: the paths and other values that the settings of a run may name.
        data_tells: what the aggregator learns about the private data.
        privacy_budget: the most epsilon that all runs together may spend on each data set; None: no limit.
        trust_aggregator: whether sums need no least number of workers or of changed examples.
        serve: `HOST:PORT` that answers predictions with the models in use; None: no predictions.
        serve_tls_dir: folder with a server certificate for that port; None: the worker's own certificate.
        camera: the worker's own camera. It belongs to the first of `data`.
        window_s: the usual length of its clips; None: images, unless the model or the folder has videos.
        page: `HOST:PORT` of the board's page, which labels frames of the first of `data`; None: no page.
        hours: the hours in which the board may start to train, see `TrainingHours.parse`; empty: always.
    """

    address: str
    name: str
    chip: str
    threads: int = 1
    device: str = "cpu"
    device_sharers: int = 1
    state_dir: Path | None = None
    give_up_after_s: float | None = None
    parent_pid: int = 0
    security: Security = field(default_factory=Security)
    enrolment: EnrolmentClient | None = None
    metrics: str | None = None
    max_temperature_c: float | None = None
    memory_limit_mib: int | None = None
    data: Mapping[str, Path] = field(default_factory=dict)
    data_tells: Disclosure = "classes"
    serve: str | None = None
    serve_tls_dir: Path | None = None
    hours: str = ""
    camera: CameraAddress | None = None
    page: str | None = None
    privacy_budget: float | None = None
    trust_aggregator: bool = False
    window_s: float | None = None
    allow: Sequence[str] = ()

    @property
    def serves(self) -> bool:
        """Whether the worker needs the models in use."""
        return bool(self.serve or self.camera or self.page)


def main(options: WorkerOptions) -> None:
    """Run the worker until it is drained, or receives SIGINT or SIGTERM.

    Raises:
        NeuroFedError: if it cannot join, or this machine does not have the device.
    """
    memory.reuse_heap()
    hours = TrainingHours.parse(options.hours)
    state_dir = options.state_dir or default_folder(options.name)
    with contextlib.suppress(StorageError):  # a worker on a full or read-only disk still predicts
        make_private_folder(state_dir)
    log_budgets(state_dir, options.data, options.privacy_budget)
    # The aggregator judges the certificate's dates, because a board's clock may be wrong
    security = replace(options.security, renewed=state_dir / RENEWED_FOLDER, check_dates=False)
    options = replace(options, security=security)
    credentials = security.credentials(split_address(options.address)[0])
    from neuro_engine.threads import use_threads
    from workloads.training.optimizers import spare_compiler

    use_threads(options.threads)
    spare_compiler()
    logging.getLogger("flwr").setLevel(logging.WARNING)
    device_name = device.use(options.device, options.device_sharers)
    if options.memory_limit_mib is not None:
        memory.require_cpu(device_name)
    chip = load_chip(options.chip)
    crashes = CrashRecord(state_dir)
    identity = WorkerIdentity(
        options.name,
        chip.name,
        chip.cores.count,
        tuple(registry.available()),
        device_name,
        serves=options.serves,
        serves_data=tuple(options.data),
        last_crash=crashes.report,
    )
    cooling = Cooling(options.max_temperature_c)
    watch = FolderWatch(
        options.data,
        options.data_tells,
        state_dir,
        may_be_empty=options.serves,
        trusts_aggregator=options.trust_aggregator,
    )
    watch.start()
    closing = contextlib.ExitStack()
    ended = EndedRuns()
    take, rest, describe_serving = _start_serving(options, state_dir, cooling, watch, closing, ended)
    execute: Execute = trace_work(
        create_executor(
            options.chip,
            state_dir,
            rest,
            options.data,
            take,
            allowed=options.allow,
            class_names=options.data_tells == "classes",
            class_counts=options.data_tells == "counts",
            privacy_budget=options.privacy_budget,
            trust_aggregator=options.trust_aggregator,
        ),
        options.name,
    )
    execute = crashes.watch(execute)
    closing.callback(crashes.clear)
    if options.memory_limit_mib is not None:
        memory.set_limit(options.memory_limit_mib)
    if options.memory_limit_mib is not None or device_name != "cpu":
        execute = memory.explain_shortages(execute, options.memory_limit_mib)
    if options.metrics is not None:
        from worker.prometheus import WorkerCollector, serve

        collector = WorkerCollector(credentials)
        execute = collector.observe(execute)
        serve(collector, options.metrics, options.security)

    def take_ended(newer: EndedRuns) -> None:
        ended.CopyFrom(newer)
        StateStore(state_dir).free_ended(newer)

    client = FleetClient(
        options.address,
        identity,
        execute,
        credentials=credentials,
        enrolment=options.enrolment,
        give_up_after_s=options.give_up_after_s,
        still_wanted=lambda: not options.parent_pid or os.getppid() == options.parent_pid,
        heartbeat=lambda: _make_heartbeat(
            cooling, hours, describe_serving(), _describe_storage(state_dir, options.data, watch)
        ),
        offers=lambda: watch.offers,
        frozen_store=FrozenStore(state_dir),
        on_ended_runs=take_ended,
    )
    with closing:
        asyncio.run(_serve_until_signal(client))


def _make_heartbeat(cooling: Cooling, hours: TrainingHours, serving: Heartbeat, storage: WorkerStorage) -> Heartbeat:
    heartbeat = board.heartbeat(rested_s=cooling.rested_s)
    heartbeat.duty.too_hot = cooling.too_hot
    heartbeat.duty.outside_hours = not hours.allow(datetime.now().time())
    heartbeat.code.CopyFrom(WorkerCode(workloads=plugins.describe_workloads()))
    heartbeat.MergeFrom(serving)
    heartbeat.storage.CopyFrom(storage)
    return heartbeat


def _describe_storage(state_dir: Path, data_names: Iterable[str], watch: FolderWatch) -> WorkerStorage:
    disk = measure_disk(state_dir)
    return WorkerStorage(
        free_bytes=disk.free_bytes,
        size_bytes=disk.size_bytes,
        data_names=data_names,
        deployment=read_deployment(),
        faults=watch.faults,
    )


def _start_serving(
    options: WorkerOptions,
    state_dir: Path,
    cooling: Cooling,
    watch: FolderWatch,
    closing: contextlib.ExitStack,
    ended: EndedRuns,
) -> tuple[Callable[[ReceivedModel], object], Callable[[Callable[[], bool]], None], Callable[[], Heartbeat]]:
    """Start to answer predictions, if the user wants it. `ended` follows the aggregator's newest message.

    Returns:
        `on_model` and `rest` of `create_executor`, and a function that makes the heartbeat's part on predictions.
    """
    if not options.serves:
        return ignore_model, cooling.rest, Heartbeat
    from worker.serving.model import ServedModel
    from worker.serving.ports import serve

    model = ServedModel(
        state_dir, tuple(options.data), has_camera=options.camera is not None, data_folders=options.data
    )
    if options.serve:
        security = Security(options.serve_tls_dir, check_dates=False) if options.serve_tls_dir else options.security
        closing.callback(serve(model, options.serve, security).server.stop, None)
    camera = _start_camera_and_page(options, state_dir, model, watch, closing, ended)

    def rest(wanted: Callable[[], bool]) -> None:
        model.yield_to_predictions()
        cooling.rest(wanted)

    def describe() -> Heartbeat:
        activity = model.activity.describe(options.data_tells)
        problem = model.describe_problem() or (camera.problem if camera else "")
        frames_problem = camera.frames_problem if camera else ""
        return Heartbeat(
            models=model.list_models(), serving_problem=problem, frames_problem=frames_problem, activity=activity
        )

    return model.update, rest, describe


def _start_camera_and_page(
    options: WorkerOptions,
    state_dir: Path,
    model: ServedModel,
    watch: FolderWatch,
    closing: contextlib.ExitStack,
    ended: EndedRuns,
) -> BoardCamera | None:
    if not options.camera and not options.page:
        return None
    from worker.camera import BoardCamera
    from worker.page.app import Board
    from worker.page.guesses import Guesses
    from worker.page.labels import Labeller
    from worker.page.progress import LabelProgress
    from worker.page.serve import serve_page

    data, folder = next(iter(options.data.items()))
    camera = None
    if options.camera:
        camera = BoardCamera(
            options.camera, model, data, folder, state_dir, lambda: watch.has_clips(data), options.window_s
        )
        model.activity.count_waiting_frames = camera.get_waiting_frames
    else:  # another program keeps the frames
        model.activity.count_waiting_frames = lambda: watch.waiting_frames[data]
    if options.page:
        guesses = closing.enter_context(contextlib.closing(Guesses(model, data)))
        labeller = Labeller(folder, watch.notice_change, state_dir)
        progress = LabelProgress(state_dir, data, folder, trusts=options.trust_aggregator)
        shown = Board(
            options.name, data, model, labeller, guesses, progress, camera, lambda: ended.refused_cycles.get(data, "")
        )
        serve_page(shown, options.page, state_dir, options.serve_tls_dir, options.address)
    return camera and closing.enter_context(camera)


async def _serve_until_signal(client: FleetClient) -> None:
    serving = asyncio.ensure_future(client.serve())
    signalled = asyncio.Event()
    for signal_number in (signal.SIGINT, signal.SIGTERM):
        asyncio.get_running_loop().add_signal_handler(signal_number, signalled.set)
    waiting = asyncio.ensure_future(signalled.wait())
    await asyncio.wait((serving, waiting), return_when=asyncio.FIRST_COMPLETED)
    if signalled.is_set():
        logging.getLogger(__name__).info("stopping")
        await client.leave()
        serving.cancel()
    waiting.cancel()
    with contextlib.suppress(asyncio.CancelledError):
        await serving

"""Runs the worker's tasks through its ClientApp, in this process."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from types import MappingProxyType

from flwr.app import Context, Message, RecordDict, UserConfig

from neurofed import flower
from neurofed.flower import LOCAL_RUN_NUMBER
from neurofed.transport.buffers import Rope
from neurofed.v1 import records_pb2
from worker.client_app import build_app
from worker.data.own_data import FOLDER_PREFIX
from worker.handlers.trainers import ModelCallback, ignore_model
from worker.link.jobs import RunningTask
from worker.privacy.allowed import ALLOW
from worker.privacy.budget import BUDGET
from worker.privacy.disclosure import (
    CLASS_COUNTS,
    CLASS_NAMES,
    TRUSTS_AGGREGATOR,
)


def create_executor(
    chip_name: str,
    state_dir: Path,
    rest: Callable[[Callable[[], bool]], None] = lambda _wanted: None,
    data: Mapping[str, Path] = MappingProxyType({}),
    on_model: ModelCallback = ignore_model,
    *,
    allowed: Sequence[str] = (),
    class_names: bool = False,
    class_counts: bool = False,
    privacy_budget: float | None = None,
    trust_aggregator: bool = False,
) -> Callable[[RunningTask], tuple[records_pb2.Content, Rope]]:
    """Create the function that does a worker's tasks.

    It calls the ClientApp in this process, one task at a time, and keeps the app between rounds.

    Args:
        chip_name: the chip to emulate if the run does not name one.
        state_dir: folder of the `worker.state.StateStore`. The app gets it in the node's configuration.
        rest: called between training steps and between batches of features; it may wait. Its argument is a function
            that returns False after the task was withdrawn.
        data: folders with private data, by the name of the data.
        on_model: called with each global model, before the work on it.
        allowed: the paths and other values that the settings of a run may name.
        class_names: whether the aggregator may learn the names of the classes.
        class_counts: whether the aggregator gets the confusion matrix of the held-out examples.
        privacy_budget: the most epsilon that all runs together may spend on each data set; None for no limit.
        trust_aggregator: whether sums need no least number of workers or of changed examples.
    """
    current: list[RunningTask] = []
    node_state = RecordDict()  # has the secrets of secure aggregation between its messages

    def report(done: int, steps: int, task_metrics: Mapping[str, float]) -> None:
        running = current[0]
        running.report(done, steps, task_metrics)
        rest(lambda: not running.cancelled)

    def report_features(position: tuple[int, int] | None) -> None:
        running = current[0]
        running.report_features(position)
        rest(lambda: not running.cancelled)

    app = build_app(report, chip_name, on_model, report_features)
    named = {f"{FOLDER_PREFIX}{name}": str(folder) for name, folder in data.items()}
    named |= {f"{ALLOW}-{index}": value for index, value in enumerate(allowed)}
    named["chip"] = chip_name

    def execute(running: RunningTask) -> tuple[records_pb2.Content, Rope]:
        current[:] = [running]
        try:
            node_config: UserConfig = {"state-dir": str(state_dir), "run-id": running.task.run_id, **named}
            node_config[CLASS_NAMES] = class_names
            node_config[CLASS_COUNTS] = class_counts
            node_config[TRUSTS_AGGREGATOR] = trust_aggregator
            if privacy_budget is not None:
                node_config[BUDGET] = privacy_budget
            context = Context(LOCAL_RUN_NUMBER, running.node_id, node_config, node_state, {})
            return flower.records_to_content(app(_create_message(running), context).content)
        finally:
            current.clear()  # else the received model stays in memory until the next task

    return execute


def _create_message(running: RunningTask) -> Message:
    task = running.task
    flower.set_identity(LOCAL_RUN_NUMBER, running.node_id)
    return flower.task_message(
        flower.content_to_records(task.content, running.blob),
        task_id=task.task_id,
        run_number=LOCAL_RUN_NUMBER,
        node_id=running.node_id,
        kind=task.kind,
        group=str(task.round),
    )

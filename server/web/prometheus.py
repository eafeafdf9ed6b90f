"""Metrics of the active run and of the standing runs for Prometheus, from the same data as the web page.

The number of labels is limited. Of the active run's series, only one has its name. Counters start with each run.
They never decrease during a run, because they include the cost of interrupted rounds.
"""

from __future__ import annotations

from collections.abc import Container, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final

from prometheus_client.core import HistogramMetricFamily, Metric
from prometheus_client.exposition import choose_encoder
from prometheus_client.process_collector import ProcessCollector
from prometheus_client.registry import Collector, CollectorRegistry

from neurofed.events.merging import WALL_LIMITS_S, describe_rounds
from neurofed.events.summary import describe_run_condition, is_finished, run_state_name
from neurofed.metrics import COST_PARTS
from neurofed.report.data import JsonObject
from neurofed.report.quality import WARNING_TITLES
from neurofed.storage.disk import measure_disk
from neurofed.telemetry.prometheus import (
    MAX_LABELS,
    LabelValues,
    build_info,
    certificate_metrics,
    counter,
    gauge,
    limit_series,
    split_paths,
)
from neurofed.v1.control_pb2 import RunState
from neurofed.v1.monitor_pb2 import Snapshot
from server.runs.health import StandingRunHealth
from server.runs.index import make_entry
from server.web.alert_rules import (
    cannot_predict,
    count_missing_workers,
    evaluate_rules,
    find_missed_rounds,
    has_other_version,
    list_members,
    list_quarantined,
)
from server.web.json_views import classes_view, round_view
from server.web.live_run import Feed
from server.web.live_runs import Feeds

_STATES: Final = tuple(run_state_name(state) for state in RunState.values() if state)


def exposition(
    feed: Feed | None,
    feeds: Feeds,
    folder: Path,
    accept: str,
    standing: Sequence[StandingRunHealth] = (),
    *,
    settled: bool = True,
) -> tuple[bytes, str]:
    """The metrics as text.

    Args:
        feed: the active run; None if there is none.
        feeds: gives the workers and the number of viewers.
        folder: folder that holds the runs, to measure the free disk space.
        accept: formats that the caller accepts.
        standing: the standing runs.
        settled: see `evaluate_rules`.

    Returns:
        The text and its media type.
    """
    registry = CollectorRegistry()
    registry.register(_RunCollector(feed, feeds, folder, standing, settled=settled))
    ProcessCollector(registry=registry)
    encode, media_type = choose_encoder(accept)
    return encode(registry), media_type


class _RunCollector(Collector):
    def __init__(
        self,
        feed: Feed | None,
        feeds: Feeds,
        folder: Path,
        standing: Sequence[StandingRunHealth],
        *,
        settled: bool = True,
    ) -> None:
        self._feed, self._feeds, self._folder, self._standing = feed, feeds, folder, standing
        self._settled = settled

    def describe(self) -> list[Metric]:
        return []

    def collect(self) -> Iterator[Metric]:
        yield build_info("build_info")
        disk = measure_disk(self._folder)
        yield gauge("disk_free_bytes", "Free space on the disk of the runs, measured.", disk.free_bytes)
        yield gauge("disk_size_bytes", "Size of the disk of the runs, measured.", disk.size_bytes)
        yield gauge("viewers", "Viewers of the dashboard.", self._feeds.viewers)
        expiries = self._feeds.list_expiries()
        yield from certificate_metrics(expiries)
        boards, active = list_members(self._feeds.boards()), self._feed.snapshot if self._feed else None
        alerts = gauge(
            "alert", "Present while the dashboard shows an alert. More labels name its subject.", (), ("alert",)
        )
        silent_s = self._feed.run.log.silent_s if self._feed else 0.0
        for one in evaluate_rules(
            boards, active, self._folder, self._standing, settled=self._settled, expiries=expiries, silent_s=silent_s
        ):
            alerts.add_sample(alerts.name, {"alert": one.alert, **one.labels}, one.value)
        yield alerts
        yield from _board_metrics(boards)
        yield from _activity_metrics(boards)
        yield from _worker_fault_metrics(boards, active, self._standing)
        yield from _health_metrics(self._standing)
        if self._feed:
            state = self._feed.full_state()
            rounds = [state["rounds"][round_number] for round_number in sorted(state["rounds"])]
            all_attempts = [*map(round_view, self._feed.snapshot.undone), *rounds]
            yield from _run_metrics(state["run"], rounds)
            yield from _duration_metrics(self._feed.snapshot)
            missing = count_missing_workers(self._feed.snapshot)
            yield gauge("run_missing_workers", "Workers that a waiting run lacks.", missing)
            yield from _quality_metrics(state["run"])
            yield from _classifier_metrics(state["run"], classes_view(self._feed.snapshot))
            yield from _cost_metrics(all_attempts)
            yield from _worker_metrics(state["workers"], rounds, all_attempts)
            yield from _private_data_metrics(state["run"])
            yield from _standing_metrics(state["run"], state["boards"])


def _board_metrics(boards: list[JsonObject]) -> Iterator[Metric]:
    def column(name: str) -> list[tuple[LabelValues, float | None]]:
        return [((board["name"],), board[name]) for board in boards]

    yield gauge("worker_up", "1 while a worker is connected.", column("connected"), ("worker",))
    yield gauge(
        "worker_heartbeat_age_seconds", "Time since a worker's last message.", column("heartbeat_age_s"), ("worker",)
    )
    yield counter("worker_cpu_seconds", "Processor time of a worker, measured.", column("cpu_s"), ("worker",))
    yield gauge("worker_resident_memory_bytes", "Memory of a worker, measured.", column("rss_bytes"), ("worker",))
    yield gauge("worker_temperature_celsius", "Temperature of a worker's board.", column("temperature_c"), ("worker",))
    for name, description in (("disk_free_bytes", "Free space on"), ("disk_size_bytes", "Size of")):
        yield gauge(f"worker_{name}", f"{description} the disk of a worker's state.", column(name), ("worker",))
    resting = [((board["name"],), board["condition"] == "resting") for board in boards]
    yield gauge("worker_resting", "1 while a worker pauses training to cool down.", resting, ("worker",))
    outside = [((board["name"],), board["condition"] == "off-hours") for board in boards]
    yield gauge("worker_off_hours", "1 outside the hours in which a worker may train.", outside, ("worker",))
    failing = [((board["name"],), cannot_predict(board)) for board in boards]
    yield gauge("worker_cannot_predict", "1 while a worker with --serve cannot predict.", failing, ("worker",))
    other = [((board["name"],), has_other_version(board)) for board in boards]
    yield gauge("worker_other_version", "1 if a worker's version is not the aggregator's.", other, ("worker",))
    offered = [((board["name"], data), examples) for board in boards for data, examples in board["data"].items()]
    yield gauge(
        "worker_examples",
        "Local examples of a worker; 0 if a worker does not report them.",
        offered,
        ("worker", "data"),
    )
    labels = ("worker", "data", "problem", "remedy")
    faults = [(tuple(fault[label] for label in labels), 1) for board in boards for fault in board["data_faults"]]
    yield gauge("worker_data_fault", "1 for a folder that lacks all or many of its examples.", faults, labels)


def _activity_metrics(boards: list[JsonObject]) -> Iterator[Metric]:
    """The answers of the connected boards that report them."""
    reported = {board["name"]: board["activity"] for board in boards if board["connected"] and board["activity"]}
    for name, key, description in (
        ("last_answer_age_seconds", "last_age_s", "Time since a worker's last answer to a prediction."),
        ("recent_answers", "answers", "A worker's answers in the last hour, at most the last 100, counted."),
        ("unknown_answers_ratio", "unknown_share", "Fraction of its recent answers that were unknown, counted."),
        ("failed_answers_ratio", "failed_share", "Fraction of its recent answers that were an error, counted."),
        ("waiting_frames", "waiting_frames", "Frames that wait for a label on a worker, counted."),
    ):
        values = [((worker,), activity[key]) for worker, activity in reported.items()]
        yield gauge(f"worker_{name}", description, values, ("worker",))


def _worker_fault_metrics(
    boards: list[JsonObject], active: Snapshot | None, standing: Sequence[StandingRunHealth]
) -> Iterator[Metric]:
    """The workers' faults in the active run and in the standing ones."""
    missed = [((name,), found.rounds) for name, found in find_missed_rounds(boards, active, standing).items()]
    yield gauge("worker_missed_rounds", "Training tasks that a worker has failed in a row.", missed, ("worker",))
    quarantined = {worker.name: bool(worker.quarantined) for worker in (active.workers if active else ())}
    quarantined |= {board["name"]: True for board in boards if board["name"] in list_quarantined(standing)}
    values = [((name,), value) for name, value in quarantined.items()]
    yield gauge("worker_quarantined", "1 for a worker in quarantine.", values, ("worker",))


def _health_metrics(standing: Sequence[StandingRunHealth]) -> Iterator[Metric]:
    """Each standing run, also while another run is the active one."""
    runs = {health.snapshot.run_id: health for health in standing}
    entries = {run_id: make_entry(health.snapshot, None) for run_id, health in runs.items()}
    info = [((run_id, h.snapshot.spec.data, describe_run_condition(h.snapshot)), 1) for run_id, h in runs.items()]
    yield gauge("standing_run_info", "1 for each continual run that has not ended.", info, ("run_id", "data", "state"))
    since = {run_id: health.snapshot.model_since_unix_s or None for run_id, health in runs.items()}
    for name, description, values in (
        ("stalled", "1 while a fault keeps it from training.", {n: bool(h.obstacle) for n, h in runs.items()}),
        ("round", "Its newest saved round.", {run_id: entry.round for run_id, entry in entries.items()}),
        ("model_since_timestamp_seconds", "When it last accepted a model.", since),
    ):
        yield gauge(f"standing_run_{name}", description, [((n,), value) for n, value in values.items()], ("run_id",))
    scores = [((run_id, entry.headline), entry.score) for run_id, entry in entries.items() if entry.HasField("score")]
    yield gauge("standing_run_score", "Main score of its newest round, measured.", scores, ("run_id", "metric"))
    lost = [((run_id, worker), 1) for run_id, health in runs.items() for worker in health.lost_folders]
    yield gauge("standing_run_folder_lost", "1 for a worker that has lost its data.", lost, ("run_id", "worker"))
    unused = [((run_id, name), 1) for run_id, health in runs.items() for name in health.unused_classes[:MAX_LABELS]]
    yield gauge("standing_run_class_unused", "1 for a new class that it does not learn.", unused, ("run_id", "class"))


def _run_metrics(run: JsonObject, rounds: list[JsonObject]) -> Iterator[Metric]:
    info = {name: str(run[name]) for name in ("run_id", "workload", "preset", "strategy", "codec")}
    yield gauge("run_info", "The run of these metrics.", [(tuple(info.values()), 1)], info)
    yield gauge("run_state", "1 for the state the run is in.", [((s,), run["state"] == s) for s in _STATES], ("state",))
    yield gauge("run_started_timestamp_seconds", "Time of submission.", run["started_unix_s"])
    yield gauge("run_last_event_timestamp_seconds", "Time of the last event.", run["updated_unix_s"])
    yield gauge("rounds_planned", "Planned number of rounds.", run["rounds_planned"])
    yield gauge("round", "The newest round.", max((row["round"] for row in rounds), default=0))
    saved_round = max((row["round"] for row in rounds if row["checkpointed"]), default=0)
    yield gauge("checkpoint_round", "The newest saved round.", saved_round)
    evaluated = max((row["round"] for row in rounds if row["wall_s"] is not None), default=0)
    yield gauge("evaluated_round", "The newest finished round.", evaluated)


def _duration_metrics(run: Snapshot) -> Iterator[Metric]:
    views = [view for view in (*run.undone, *run.rounds) if is_finished(view)]
    parts = [describe_rounds(view) for view in views]
    finished = sum(part.finished_rounds for part in parts)
    yield counter("rounds", "Rounds finished, with repeated ones.", finished)
    buckets = [(f"{limit:g}", sum(part.wall_counts[n] for part in parts)) for n, limit in enumerate(WALL_LIMITS_S)]
    yield HistogramMetricFamily(
        "neurofed_round_duration_seconds",
        "From a round's start to its evaluation, measured.",
        buckets=[*buckets, ("+Inf", finished)],
        sum_value=_round_total(sum(view.wall_s for view in views)),
    )


def _quality_metrics(run: JsonObject) -> Iterator[Metric]:
    last: JsonObject = run["figures"]
    yield gauge("accuracy_ratio", "Accuracy on the test set, or the workers' mean, measured.", last["accuracy"])
    initial_accuracy = run["initial"]["accuracy"]
    yield gauge("initial_accuracy_ratio", "Accuracy of the initial model on the test set, measured.", initial_accuracy)
    yield gauge("loss", "Loss of the global model, measured like its accuracy.", last["loss"])
    yield gauge("train_loss", "Mean training loss of the workers, measured.", last["train_loss"])
    yield gauge("spike_rate_ratio", "Fraction of neurons that fire per time step, measured.", last["spike_rate"])
    layers = limit_series({(name,): rate for name, rate in last["spike_rates"].items()})
    yield gauge(
        "layer_spike_rate_ratio", "Fraction of a layer's neurons that fire per time step, measured.", layers, ("layer",)
    )


def _classifier_metrics(run: JsonObject, classes: JsonObject) -> Iterator[Metric]:
    """The scores of the current model, and the warnings about it."""
    quality: JsonObject = run["quality"] or {}
    ends = zip((("low",), ("high",)), quality.get("accuracy_interval") or (), strict=False)
    yield gauge("accuracy_interval_ratio", "Ends of the 95 % interval of the accuracy, measured.", ends, ("end",))
    for name, key, description in (
        ("balanced_accuracy_ratio", "balanced_accuracy", "Mean recall of the classes, measured."),
        ("majority_baseline_ratio", "majority_baseline", "Accuracy of always predicting the majority class, counted."),
        ("evaluated_examples", "examples", "Examples behind these scores, counted."),
        ("scores_selected", "selected", "1 if these scores have helped to choose the model, as the best round's."),
    ):
        yield gauge(name, description, quality.get(key))
    rows = classes["by_class"]
    for name, key, description in (
        ("class_precision_ratio", "precision", "Correct fraction of a class's predictions, measured."),
        ("class_recall_ratio", "recall", "Fraction of a class's examples that are found, measured."),
        ("class_examples", "examples", "Evaluated examples of a class, counted."),
    ):
        yield gauge(name, description, [((row["name"],), row[key]) for row in rows], ("class",))
    cells = [((rows[true]["name"], rows[predicted]["name"]), count) for true, predicted, count in classes["cells"]]
    yield gauge("confusion_examples", "Cells of the confusion matrix, measured.", cells, ("class", "predicted"))
    kinds = {warning["kind"] for warning in run["warnings"]}
    warnings = [((kind, title), kind in kinds) for kind, title in WARNING_TITLES.items()]
    yield gauge("model_warning", "1 while a warning about the model holds.", warnings, ("kind", "text"))


def _cost_metrics(rounds: list[JsonObject]) -> Iterator[Metric]:
    yield counter("updates", "Updates aggregated.", sum(row["updates"] for row in rounds))
    transferred = [((direction,), sum(row[f"bytes_{direction}"] for row in rounds)) for direction in ("up", "down")]
    yield counter("update_bytes", "Bytes of all transferred models, measured.", transferred, ("direction",))
    energy = [((*key, "modelled"), value) for key, value in _sum_by_engine(rounds, "energy_by_part", 2)]
    labels = ("engine", "component", "source")
    yield counter("energy_joules", "Energy of the emulated chips and their DRAM, modelled.", energy, labels)
    cycles = _sum_by_engine(rounds, "cycles_by_engine")
    yield counter("engine_cycles", "Busy core-cycles of the emulated engines, modelled.", cycles, ("engine",))
    dram = limit_series(_sum_parts(rounds, "dram_by_class", 1))
    yield counter("dram_bytes", "DRAM traffic of the emulated chips, modelled.", dram, ("tensor_class",))
    ops = [
        ((engine, kind), value)
        for kind in ("dense", "executed")
        for (engine,), value in _sum_by_engine(rounds, f"ops_{kind}")
    ]
    yield counter("operations", "Synaptic operations, counted.", ops, ("engine", "kind"))
    for name, key, description in (
        ("link_energy_joules", "link_j", "Energy of the emulated links in the training rounds, modelled."),
        ("emulated_seconds", "emulated_s", "Time the emulated federation would take, modelled."),
    ):
        yield counter(name, description, _round_total(sum(row[key] or 0.0 for row in rounds)))


def _worker_metrics(
    workers: Mapping[str, JsonObject], rounds: list[JsonObject], all_attempts: list[JsonObject]
) -> Iterator[Metric]:
    parts: list[JsonObject] = rounds[-1]["workers"] if rounds else []
    transferred = {(name, direction): 0.0 for name in workers for direction in ("up", "down")}
    for row in all_attempts:
        for part in row["workers"]:
            for direction in ("up", "down"):
                key = (part["name"], direction)
                transferred[key] = transferred.get(key, 0.0) + part[f"bytes_{direction}"]
    label = ("worker",)
    yield counter(
        "worker_update_bytes",
        "Bytes of transferred models by worker, measured.",
        transferred.items(),
        ("worker", "direction"),
    )
    refused = [((name,), worker["refused"]) for name, worker in workers.items()]
    yield counter("worker_updates_refused", "Updates that were refused.", refused, label)
    progress = [((part["name"],), part["step"] / part["steps"]) for part in parts if part["steps"]]
    yield gauge("worker_progress_ratio", "Finished fraction of a worker's steps in this round.", progress, label)
    speed = [((part["name"],), part["steps_per_s"]) for part in parts]
    yield gauge("worker_steps_per_second", "Training steps per second, measured.", speed, label)
    trained = [((name,), worker["samples_per_s"]) for name, worker in workers.items()]
    yield gauge("worker_samples_per_second", "Examples trained per second, measured.", trained, label)


def _private_data_metrics(run: JsonObject) -> Iterator[Metric]:
    """Metrics of a run on private data."""
    workers: list[JsonObject] = run["data"]["workers"] if run["data"] else []
    scores = [
        ((worker["name"], metric), score)
        for worker in workers
        for (metric,), score in limit_series({(name,): score for name, score in worker["scores"].items()})
    ]
    description = "Score of the global model on a worker's held-out examples, measured."
    yield gauge("worker_score", description, scores, ("worker", "metric"))
    unreadable = [((worker["name"],), worker["unreadable"]) for worker in workers]
    yield gauge("worker_unreadable_examples", "Examples that a worker cannot read.", unreadable, ("worker",))
    description = "Number of examples that a waiting run needs to continue."
    yield gauge("run_awaited_examples", description, run["until_examples"] or 0)


def _standing_metrics(run: JsonObject, boards: list[JsonObject]) -> Iterator[Metric]:
    """The current model of a standing run, its drift, and what waits. Other runs have no values."""
    standing: JsonObject = run["standing"] or {}
    for name, description, value in (
        ("model_round", "The round that made a continual run's current model.", standing.get("model_round")),
        ("model_since_timestamp_seconds", "When that model came into use.", standing.get("model_since_unix_s")),
        ("run_due_timestamp_seconds", "Earliest time at which a waiting run continues.", run["until_unix_s"]),
        ("run_awaited_workers", "Workers that a waiting run needs to continue.", run["until_workers"]),
    ):
        yield gauge(name, description, value)
    yield counter("models_refused", "New models that the run has refused as worse.", standing.get("models_refused"))
    drift = [
        ((worker, metric), change)
        for worker, changes in standing.get("drift", {}).items()
        for (metric,), change in limit_series({(name,): change for name, change in changes.items()})
    ]
    description = "Change of a worker's score through new examples, before the newest training cycle, measured."
    yield gauge("worker_score_drift", description, drift, ("worker", "metric"))
    data = run["data"]["name"] if standing and run["data"] else ""
    totals = {board["name"]: board["data"][data] + board["deleted"][data] for board in boards if data in board["data"]}
    new = [((name,), max(0, total - standing["examples_used"].get(name, 0))) for name, total in totals.items()]
    yield gauge("worker_new_examples", "Examples that wait for the next training cycle.", new, ("worker",))


def _sum_by_engine(rounds: list[JsonObject], name: str, parts: int = 1) -> list[tuple[LabelValues, float]]:
    return limit_series(_sum_parts(rounds, name, parts, COST_PARTS))


def _sum_parts(
    rounds: list[JsonObject], name: str, parts: int, among: Container[str] | None = None
) -> dict[LabelValues, float]:
    """The parts of a figure, summed over all rounds."""
    sums: dict[str, float] = {}
    for row in rounds:
        for path, value in row.get(name, {}).items():
            sums[path] = sums.get(path, 0.0) + value
    return {key: _round_total(total) for key, total in split_paths(sums, parts, among).items()}


def _round_total(total: float) -> float:
    """Merging rounds changes the last bits of a sum, and Prometheus would take the least decrease for a restart."""
    return total if total % 1 == 0 else float(f"{total:.9g}")

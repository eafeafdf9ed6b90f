"""The events of a long run with all that merging its rounds must survive: failures, hidden counts and restarts."""

from __future__ import annotations

import math
import random
from collections.abc import Iterable, Iterator
from pathlib import Path

from google.protobuf.message import Message

from neurofed.events.log import to_json_line
from neurofed.storage.run_folder import EVENTS_FILE
from neurofed.v1 import control_pb2 as c
from neurofed.v1 import monitor_pb2 as m

WORKERS = ("a", "b", "c")
_FIELDS = {field.message_type.name: field.name for field in m.Event.DESCRIPTOR.oneofs_by_name["payload"].fields}
_COSTS = ("energy-j", "energy-j/fp/mac", "energy-j/wg/dram", "chip-s", "link-pj-per-bit", "loss")
_COUNTS = ("cycles", "cycles/fp", "dram-bytes", "dram-bytes/weights", "ops-dense/fp", "ops-executed/fp", "steps")


def begin_run(run_id: str, rounds: int) -> list[Message]:
    """The events before the first round."""
    spec = c.RunSpec(workload="w", preset="small", workers=3, rounds=rounds, strategy="fedavg", codec="dense")
    started = m.RunStarted(first_round=1, model_bytes=40, parameters=10, workers=WORKERS)
    return [m.RunSubmitted(run_id=run_id, spec=spec, version="1"), started]


def play_round(number: int, rng: random.Random, *, best_round: int = 0) -> Iterator[Message]:
    """A round, which is sometimes interrupted and repeated."""
    while rng.random() < 0.3:
        yield from _train(number, rng)
        yield m.RunStarted(first_round=number, model_bytes=40, parameters=10, workers=WORKERS)
    yield from _train(number, rng)
    described = {"step/batch": 4.0} if number.bit_count() == 1 else {}
    reported = {"loss": rng.random(), "spike-rate/conv": rng.random(), **described}
    yield m.RoundAggregated(round=number, updates=3, model_sha256=f"{number:064x}", train_metrics=reported)
    accuracy = 0.99 if number == best_round else 0.9 * rng.random()
    scores = {"accuracy": accuracy, "balanced-accuracy": accuracy, "loss": 1 - accuracy}
    yield m.ModelEvaluated(round=number, metrics=scores, wall_s=rng.lognormvariate(3, 3))
    yield m.CheckpointWritten(round=number)


def _train(number: int, rng: random.Random) -> Iterator[Message]:
    yield m.RoundStarted(round=number, workers=WORKERS)
    for name in WORKERS:
        yield m.TaskSent(worker=name, round=number, kind="train", bytes_down=rng.randrange(1000))
        seconds = m.TaskSeconds(download_s=rng.random(), work_s=rng.random(), upload_s=9 * rng.random())
        if rng.random() < 0.3:
            yield m.TaskFailed(worker=name, round=number, reason="too hot", seconds=seconds)
            continue
        reported = {key: rng.random() for key in _COSTS} | {key: rng.randrange(1000) for key in _COUNTS}
        reported["link-bytes-per-s"] = rng.uniform(100, 900)
        reported["backbone-j"] = rng.choice([0.5, math.nan])
        examples = 0 if (name, number) == ("c", 5) else 20
        sent = rng.randrange(1000)
        yield m.ResultReceived(
            worker=name, round=number, examples=examples, metrics=reported, bytes_up=sent, seconds=seconds
        )


def play_run(run_id: str, rounds: int, *, seed: int = 0, best_round: int = 0) -> list[Message]:
    """A completed run."""
    rng = random.Random(seed)
    played = [one for number in range(1, rounds + 1) for one in play_round(number, rng, best_round=best_round)]
    return [*begin_run(run_id, rounds), *played, m.RunFinished(state=c.RUN_STATE_COMPLETED)]


def number_events(payloads: Iterable[Message]) -> list[m.Event]:
    """The payloads as events, one second apart."""
    return [
        m.Event(seq=seq, time_unix_s=1.7e9 + seq, **{_FIELDS[type(payload).__name__]: payload})
        for seq, payload in enumerate(payloads, 1)
    ]


def write_log(folder: Path, payloads: Iterable[Message]) -> Path:
    """Write the event log of a run's folder."""
    folder.mkdir(parents=True, exist_ok=True)
    (folder / EVENTS_FILE).write_text("".join(f"{to_json_line(event)}\n" for event in number_events(payloads)))
    return folder / EVENTS_FILE


def merge_early(monkeypatch) -> None:
    """Let runs of more than 12 rounds be long."""
    monkeypatch.setattr("neurofed.events.merging.RECENT_ROUNDS", 4)
    monkeypatch.setattr("neurofed.events.merging.OLDER_VIEWS", 4)

"""Where the measured time of the rounds went: into the workers' links, or into their work."""

from __future__ import annotations

from collections import Counter
from typing import Any, Final

from neurofed import units
from neurofed.events.costs import add_seconds, count_bytes, list_awaited, sum_phases
from neurofed.events.summary import finite, one_line
from neurofed.options.compatibility import RunSetup, find_conflicts
from neurofed.v1.control_pb2 import RunSpec
from neurofed.v1.monitor_pb2 import MergedWork, RoundView, Snapshot, TaskSeconds, WorkerRound

PHASES: Final = ("download_s", "work_s", "upload_s")
_MIN_ROUND_S: Final = 1.0
_MIN_RUN_S: Final = 10.0
"""Transfers that take less in a round, or in the whole run, are not worth a remark."""
_FEWER_ROUNDS: Final = "A larger `--local-steps` lets fewer rounds do the same work."
_SMALLER_CODECS: Final = {
    "dense": ("int8", "a quarter of the bytes"),
    "fp16": ("int8", "half of the bytes"),
    "int8": ("top-k", "less than a fifth of the bytes, but may need more rounds"),
}


def read_phases(worker: WorkerRound) -> dict[str, float | None]:
    """A worker's measured seconds in a round; None in a simulation, and in the log of an earlier version."""
    return {name: finite(getattr(worker.seconds, name)) if worker.HasField("seconds") else None for name in PHASES}


def find_awaited(view: RoundView) -> str | None:
    """The worker that a round has waited for, or merged rounds most often. None if no times were measured."""
    awaited = list_awaited(view)
    return max(awaited, key=lambda name: awaited[name].awaited_rounds, default=None)


def summarize_links(snapshot: Snapshot) -> dict[str, Any] | None:
    """The key `links` of `report.json`; None if no times were measured.

    `download_s`, `work_s` and `upload_s` are sums over the rounds, of the worker that each round has waited for. They
    include the feature statistics. If transfers took most of that time, `text` says so, and what would help.
    """
    awaited = [pair for view in (snapshot.sums_round, *snapshot.rounds) for pair in list_awaited(view).items()]
    if not awaited:
        return None
    total, rounds = TaskSeconds(), sum(work.awaited_rounds for _, work in awaited)
    for _, work in awaited:
        add_seconds(total, work.awaited_seconds)
    link_s = total.download_s + total.upload_s
    is_slow = link_s > max(total.work_s, _MIN_RUN_S, _MIN_ROUND_S * rounds)
    text = f"{_describe_times(total, awaited)} {_advise(snapshot, total)}" if is_slow else ""
    return {**{name: finite(getattr(total, name)) for name in PHASES}, "text": text}


def _describe_times(total: TaskSeconds, awaited: list[tuple[str, MergedWork]]) -> str:
    link_s = Counter[str]()
    for name, work in awaited:
        link_s[name] += round(1000 * (work.awaited_seconds.download_s + work.awaited_seconds.upload_s))
    ((name, _),) = link_s.most_common(1)
    share = (total.download_s + total.upload_s) / sum_phases(total)
    return (
        f"The links took {100 * share:.0f} % of the time that the rounds waited for workers, most of it for "
        f"{one_line(name, 64)}: {units.duration(total.download_s)} down and {units.duration(total.upload_s)} up "
        "(measured)."
    )


def _advise(snapshot: Snapshot, total: TaskSeconds) -> str:
    """Name a codec that the run's other options allow, for the direction that took longer."""
    once_bytes = snapshot.frozen_bytes_down + count_bytes(snapshot.sums_round)
    if once_bytes > sum(map(count_bytes, snapshot.rounds)):
        return "Most bytes were weight files and feature statistics, which no codec shrinks. Workers keep the backbone."
    run = RunSpec()
    run.CopyFrom(snapshot.spec)
    is_upload = total.upload_s >= total.download_s
    current = (run.codec if is_upload else run.codec_settings.get("down")) or "dense"
    if current not in _SMALLER_CODECS:
        return _FEWER_ROUNDS
    codec, effect = _SMALLER_CODECS[current]
    if is_upload:
        run.codec, option = codec, f"--codec {codec}"
    else:
        run.codec_settings["down"], option = codec, f"--set codec.down={codec}"
    if _list_conflicts(run) - _list_conflicts(snapshot.spec):
        return f"The run's options do not allow `{option}`. {_FEWER_ROUNDS}"
    return f"`{option}` would {'upload' if is_upload else 'download'} {effect}."


def _list_conflicts(run: RunSpec) -> set[str]:
    return set(find_conflicts(run, RunSetup(takes_turns=run.codec == "top-k"), refused=True))

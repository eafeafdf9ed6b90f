"""Waits for the workers of a run, and notices if they come back with other devices."""

from __future__ import annotations

import math
import re
import time
from collections.abc import Callable, Mapping, Sequence

from neurofed.errors import NotEnoughWorkersError
from neurofed.events.log import EventLog
from neurofed.options import spec as run_spec
from neurofed.options.standing import is_standing
from neurofed.v1 import monitor_pb2
from neurofed.v1.control_pb2 import RunSpec

Names = Sequence[str]
_NUMBERED_DEVICE = re.compile(r"\S+ \((.*)\)")


def await_workers(wanted: int, timeout_s: float, joined: Callable[[], Names], pause: Callable[[], object]) -> Names:
    """Wait until enough workers have joined, or until the timeout.

    Args:
        wanted: the number of workers to wait for.
        timeout_s: how long to wait.
        joined: returns the names of the workers that have joined; can raise an error to end the wait.
        pause: waits a short time.

    Returns:
        The names of the workers that have joined.
    """
    deadline_s = time.monotonic() + timeout_s
    while len(names := joined()) < wanted and time.monotonic() <= deadline_s:
        pause()
    return names


def await_run(
    log: EventLog,
    spec: RunSpec,
    joined: Callable[[], Names],
    pause: Callable[[], object],
    *,
    begun: bool = False,
    without_data: Callable[[], Names] = list,
    departed: Callable[[], Names] = list,
    wanted: int = 0,
) -> None:
    """Wait for the workers of a run, and record in the log which have joined.

    A run that has begun waits without limit for as many workers as it needs, unless the user has chosen a limit: its
    workers may be away for maintenance. A standing run does not wait for the workers that `without_data` names,
    and no run that has begun waits for those that `departed` names. `wanted` replaces the run's number of workers.

    Raises:
        NotEnoughWorkersError: if too few have joined after `join_timeout_s`.
    """
    logged: Names | None = None

    def log_joined() -> Names:
        nonlocal logged
        names = joined()
        if names != logged and len(names) < spec.workers:
            logged = names
            log.emit(monitor_pb2.WorkersAwaited(wanted=spec.workers, joined=names))
        return names

    def list_settled() -> Names:
        return list({*log_joined(), *departed()}) if begun else log_joined()

    wanted, enough = wanted or spec.workers, spec.min_workers or spec.workers
    if begun and is_standing(spec):
        await_workers(wanted, spec.join_timeout_s, lambda: list({*list_settled(), *without_data()}), pause)
        return  # it trains with those that are there, or waits for them without blocking the queue
    names = await_workers(wanted, spec.join_timeout_s, list_settled, pause)
    if begun and spec.join_timeout_s == run_spec.DEFAULT_JOIN_TIMEOUT_S:
        names = await_workers(enough, math.inf, list_settled, pause)
    if len(names) < enough:
        names = joined()
        raise NotEnoughWorkersError(
            f"only {len(names)} of {spec.workers} workers joined within {spec.join_timeout_s:g} s "
            f"({', '.join(names) or 'none'}); start the others, or train without them with --min-workers"
        )


def describe_device_change(before: Mapping[str, str], after: Mapping[str, str]) -> str:
    """Compare the devices of a run's workers before and after a break.

    Args:
        before: the device of each worker as it reports it, such as `cpu` or `cuda:0 (NVIDIA H200)`; empty if unknown.
        after: the same after the break. Two GPUs of one model are equal.

    Returns:
        A line for the user; empty if no worker changed its device.
    """
    changed = [
        (name, _device_model(before[name]), _device_model(device))
        for name, device in after.items()
        if device and before.get(name) and _device_model(before[name]) != _device_model(device)
    ]
    if not changed:
        return ""
    name, old, new = changed[0]
    more = f" and {len(changed) - 1} more" if len(changed) > 1 else ""
    return (
        f"{name}{more} trained on {old} before, and continues on {new}: the weights can differ in their last bits from "
        "those of a run on one device"
    )


def _device_model(device: str) -> str:
    """The kind of a device without its number on the machine."""
    match = _NUMBERED_DEVICE.fullmatch(device)
    return match[1] if match else device

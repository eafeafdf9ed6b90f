"""Does the tasks of clients in Ray actors, behind the interface of the simulator's pool.

Ray places the actors, and starts a lost one again wherever a core is free. Until then, the others do its work.

A client's state files travel with its task, and the changes return with the result. So no client is bound to an actor,
and a run can resume with or without Ray. A fault of a node, such as a missing file or package, ends the run. If it
counted as the failure of a client, the other nodes would go on, and train another model than one machine does.
"""

from __future__ import annotations

import logging
import pickle
import sys
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
from flwr.app import RecordDict

from neurofed import flower
from neurofed.errors import RunFailedError, UnfitError
from neurofed.simulation import pool, progress
from neurofed.simulation.host import state_folder
from neurofed.simulation.on_ray.actor import define_actor
from neurofed.simulation.on_ray.client_state import apply_changes, read_state
from neurofed.simulation.on_ray.connection import import_ray
from neurofed.simulation.on_ray.messages import NodeResult, NodeTask, describe_machine
from neurofed.simulation.on_ray.parcels import MissingPiece, Parcel
from neurofed.simulation.on_ray.shipping import RunParcels
from neurofed.simulation.pool import ClientTask, TaskResult
from neurofed.v1 import fleet_pb2

_LOG = logging.getLogger(__name__)
_POLL_INTERVAL_S = 0.2
_MAX_LOSSES = 3
"""A task that is lost so often probably kills its process."""
_MAX_RESTARTS = 20
"""Of each actor. Without a limit, one that crashes at its start would keep the run waiting for ever."""
_KEPT_OBJECTS = 4
"""The newest models and pieces stay in Ray's object store, which sends each to a node only once."""


@dataclass(slots=True)
class _Attempt:
    """A task, how often it was lost, and what its actor has got."""

    job: ClientTask
    losses: int = 0
    task: NodeTask | None = None
    model: object = None
    data: Parcel | None = None


class _Call(NamedTuple):
    """A call of an actor. Without an attempt, its answer only shows that the actor is free."""

    actor: Any
    attempt: _Attempt | None = None


class RayExecutor:
    """Does tasks in the actors of the cluster that this process is connected to.

    Args:
        folder: of the run.
        parcels: the run's files. The executor closes them.
        count: number of actors. Each takes a core, and its part of a GPU if the parcels' setup asks for that.
        check: called several times a second; can raise an error to end the run.
        note: adds a note to the run.
        shows_progress: whether long rounds write lines to standard error.
    """

    def __init__(
        self,
        folder: Path,
        parcels: RunParcels,
        count: int,
        check: Callable[[], None],
        note: Callable[[str], object],
        *,
        shows_progress: bool = False,
    ) -> None:
        self._ray = ray = import_ray()
        self._folder, self._parcels, self._check, self._note = folder, parcels, check, note
        self._shows_progress = shows_progress
        self._shown_s = time.monotonic()
        self._machine = describe_machine()
        self._noted: set[str] = set()
        self._memories: dict[int, RecordDict | None] = {}
        self._objects: dict[object, Any] = {}
        self._calls: dict[Any, _Call] = {}
        self._free: deque[Any] = deque()
        needs = {"num_cpus": 1, "num_gpus": _compute_gpu_share(parcels.setup.actors_per_gpu)}
        actor_class = ray.remote(**needs, max_restarts=_MAX_RESTARTS, enable_task_events=False)(define_actor())
        setup = pickle.dumps(parcels.setup)
        self._actors = [actor_class.remote(setup) for _ in range(count)]
        for actor in self._actors:
            self._await_start(actor)

    def run_tasks(self, jobs: Iterable[ClientTask]) -> Iterator[TaskResult]:
        """Do tasks; each actor has one at a time.

        Raises:
            NeuroFedError: if a node cannot do tasks, or a task is lost again and again.
        """
        waiting = deque(map(_Attempt, jobs))
        total, done = len(waiting), 0
        self._shown_s = time.monotonic()
        try:
            while done < total:
                self._check()
                self._send_waiting(waiting)
                self._show_progress(done, total)
                for reference in self._ray.wait(list(self._calls), timeout=_POLL_INTERVAL_S)[0]:
                    if result := self._receive(reference, waiting):
                        done += 1
                        yield result
        finally:  # the caller may not want all results
            self._calls = {reference: _Call(call.actor) for reference, call in self._calls.items()}

    def close(self) -> None:
        """End the actors. Their nodes then delete the run's files."""
        for actor in self._actors:
            self._ray.kill(actor)
        self._actors, self._calls, self._objects = [], {}, {}
        self._parcels.close()

    # -- to the actors

    def _await_start(self, actor: Any) -> None:
        self._calls[actor.start.options(max_task_retries=-1).remote()] = _Call(actor)

    def _send_waiting(self, waiting: deque[_Attempt]) -> None:
        while waiting and self._free:
            attempt = waiting.popleft()
            self._pack(attempt)
            self._send(self._free.popleft(), attempt)

    def _pack(self, attempt: _Attempt) -> None:
        job = attempt.job
        header, rope = pool.encode_task(job)
        configs = list(flower.config_records(job.records).values())
        attempt.model = self._put(header.content.blob.xxh3_128, lambda: np.frombuffer(bytes(rope), np.uint8))
        attempt.data = self._parcels.pack_data(job.client)
        attempt.task = NodeTask(
            job.client,
            header.SerializeToString(),
            read_state(state_folder(self._folder, job.client), self._folder.name, configs),
            self._memories.get(job.client.index),
            self._parcels.label_frozen_files(configs),
            attempt.data.label if attempt.data else None,
        )

    def _send(self, actor: Any, attempt: _Attempt, missing: MissingPiece | None = None) -> None:
        piece = self._put(missing, lambda: self._parcels.read_piece(missing, attempt.data)) if missing else ()
        self._calls[actor.run_task.remote(attempt.task, attempt.model, missing, piece)] = _Call(actor, attempt)

    def _put(self, key: object, create: Callable[[], object]) -> Any:
        reference = self._objects.pop(key, None)
        self._objects[key] = self._ray.put(create()) if reference is None else reference
        if len(self._objects) > _KEPT_OBJECTS:
            del self._objects[next(iter(self._objects))]
        return self._objects[key]

    # -- from the actors

    def _receive(self, reference: Any, waiting: deque[_Attempt]) -> TaskResult | None:
        actor, attempt = self._calls.pop(reference)
        try:
            answer = self._ray.get(reference)
        except self._ray.exceptions.RayTaskError as error:
            raise UnfitError(f"--ray: {error.cause}") from None  # the failure of a client is a result
        except self._ray.exceptions.RayError as error:
            self._repeat_lost(_Call(actor, attempt), error, waiting)
            return None
        if attempt and isinstance(answer, MissingPiece):
            self._send(actor, attempt, answer)
            return None
        self._free.append(actor)
        self._send_waiting(waiting)  # so the actor is busy while this process aggregates
        return self._accept(attempt.job, answer) if attempt else None

    def _repeat_lost(self, call: _Call, error: Exception, waiting: deque[_Attempt]) -> None:
        actor, attempt = call
        if isinstance(error, self._ray.exceptions.ActorDiedError) and not attempt:
            raise RunFailedError(f"--ray: Ray cannot start a process of the simulation: {_summarize(error)}")
        # Free actors may have been on the same node. So a task is lost again only if a process that lived has died
        for other in (actor, *self._free):
            self._await_start(other)
        self._free.clear()
        if not attempt:
            return
        name = attempt.job.client.name
        if attempt.losses + 1 >= _MAX_LOSSES:
            raise RunFailedError(
                f"--ray: {_MAX_LOSSES} processes have died in the task of {name}, possibly because memory was full "
                f"({_summarize(error)}): continue the run with --resume and fewer --processes"
            )
        _LOG.warning("a process on Ray was lost, so the task of %s is repeated", name)
        waiting.appendleft(_Attempt(attempt.job, attempt.losses + 1))

    def _accept(self, job: ClientTask, answer: NodeResult) -> TaskResult:
        apply_changes(state_folder(self._folder, job.client), answer.state)
        self._memories[job.client.index] = answer.memory
        for stream, text in zip((sys.stdout, sys.stderr), answer.output, strict=True):
            stream.write(text)
        if answer.machine != self._machine:
            self._note_other_machine(answer.machine)
        return job, pool.decode_result(fleet_pb2.Result.FromString(answer.header), answer.blob)

    def _note_other_machine(self, machine: Mapping[str, str]) -> None:
        own = self._machine
        differences = ", and ".join(f"{key} {machine[key]}, not {own[key]}" for key in own if machine[key] != own[key])
        if differences not in self._noted:
            self._noted.add(differences)
            self._note(
                f"a Ray node has {differences}: the weights can differ in their last bits from those of this machine, "
                "and between runs"
            )

    def _show_progress(self, done: int, total: int) -> None:
        if not self._shows_progress or time.monotonic() - self._shown_s < progress.INTERVAL_S:
            return
        self._shown_s = time.monotonic()
        busy = [call.attempt.job for call in self._calls.values() if call.attempt]
        if busy:
            line = f"round {busy[0].round_number}: {done} of {total} tasks are done, with {len(busy)} more in progress"
        else:
            line = "waiting for Ray to start a process: `ray status` shows whether a core or GPU is free"
        sys.stderr.write(f"{line}\n")


def _compute_gpu_share(actors_per_gpu: int) -> float:
    """Rounded down to Ray's four decimals, so that the shares of a GPU never add up to more than one."""
    return 10_000 // actors_per_gpu / 10_000 if actors_per_gpu else 0.0


def _summarize(error: Exception) -> str:
    return " ".join(str(error).split())[:300]

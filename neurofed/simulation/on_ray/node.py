"""Does the tasks of clients in an actor. All that it writes is in the run's scratch folder on its node."""

from __future__ import annotations

import contextlib
import hashlib
import io
import json
import os
import shutil
import tempfile
from collections.abc import Iterator, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

from flwr.app import RecordDict

from neuro_engine.nesting import parse_json
from neurofed import flower
from neurofed.errors import ConfigError
from neurofed.options.settings import key_to_field
from neurofed.simulation import pool
from neurofed.simulation.host import ClientHost, state_folder
from neurofed.simulation.on_ray.client_state import collect_changes, lay_out_state
from neurofed.simulation.on_ray.connection import import_ray
from neurofed.simulation.on_ray.messages import NodeResult, NodeSetup, NodeTask, describe_machine
from neurofed.simulation.on_ray.parcels import MissingPiece, ParcelLabel, ParcelStore, Piece
from neurofed.simulation.on_ray.scratch import open_scratch
from neurofed.simulation.on_ray.user_code import load_code
from neurofed.storage import frozen_store
from neurofed.transport.buffers import Buffer
from neurofed.v1 import fleet_pb2
from workloads import registry, saved_code
from workloads.base import Workload
from workloads.data.private import disk_cache
from workloads.training import device

_CACHE_VARIABLES = (disk_cache.FOLDER_VARIABLE, frozen_store.CACHE_VARIABLE, saved_code.FOLDER_VARIABLE)
"""By default, these caches keep examples, features, models and code in the home folder."""


class NodeProcess:
    """One process of the simulator on a node. It keeps nothing of a client after its task."""

    def __init__(self, setup: NodeSetup) -> None:
        self._setup = setup
        node_id = import_ray().get_runtime_context().get_node_id()
        scratch = open_scratch(f"neurofed-{hashlib.sha256((setup.secret + node_id).encode()).hexdigest()[:32]}")
        os.environ.update(dict.fromkeys(_CACHE_VARIABLES, str(scratch / "cache")))
        with contextlib.suppress(OSError):
            os.chdir(setup.working_folder)
        (scratch / "parcels").mkdir(exist_ok=True)
        self._parcels = ParcelStore(scratch / "parcels")
        self._folder = Path(tempfile.mkdtemp(dir=scratch), setup.run_id)
        pool.prepare_process(runs_users_script=bool(setup.code and not setup.code[0].sha256))
        if setup.actors_per_gpu:  # Ray shows an actor only its own GPU. The driver may use that one too
            device.use("cuda", setup.actors_per_gpu + 1)
        self._host = ClientHost(self._folder)
        self._machine = describe_machine()
        self._workload: Workload[Any] | None = None
        self._has_code = setup.code is None

    def run_task(
        self, task: NodeTask, model: Buffer, missing: MissingPiece | None, piece: Piece
    ) -> NodeResult | MissingPiece:
        """Store the piece that was `missing`, and do a task. Returns its `NodeResult`, or the next `MissingPiece`.

        Raises:
            ConfigError: if this node lacks a file or a package that the task needs.
        """
        if missing:
            self._parcels.add(missing, piece)
        paths: dict[ParcelLabel, Path] = {}
        for label in self._list_parcels(task):
            if isinstance(found := self._parcels.find(label), MissingPiece):
                return found
            paths[label] = found
        states = state_folder(self._folder, task.client)
        memory, output, errors = task.memory or RecordDict(), io.StringIO(), io.StringIO()
        try:
            lay_out_state(states, task.state)
            with contextlib.redirect_stdout(output), contextlib.redirect_stderr(errors):
                result, blob = self._do(task, model, paths, memory)
            changes = collect_changes(states, task.state)
        finally:
            shutil.rmtree(states, ignore_errors=True)
        printed = output.getvalue(), errors.getvalue()
        return NodeResult(result.SerializeToString(), blob, changes, memory or None, printed, self._machine)

    def _list_parcels(self, task: NodeTask) -> list[ParcelLabel]:
        setup = self._setup
        optional = filter(None, (setup.code and setup.code[1], task.data))
        return [*optional, *setup.settings.values(), *setup.chips.values(), *task.frozen_files]

    def _do(
        self, task: NodeTask, model: Buffer, paths: Mapping[ParcelLabel, Path], memory: RecordDict
    ) -> tuple[fleet_pb2.Result, bytes]:
        setup = self._setup
        if setup.code and not self._has_code:
            with _refuse_incomplete_node():
                self._workload = load_code(setup.code[0], paths[setup.code[1]])
            self._has_code = True
        for label in task.frozen_files:
            frozen_store.search_in(paths[label].parents[1])
        chips = {text: str(paths[label]) for text, label in setup.chips.items()}
        client = replace(task.client, chip=chips.get(task.client.chip, task.client.chip))
        data = {setup.data_name: paths[task.data]} if task.data else {}
        header = fleet_pb2.Task.FromString(task.header)

        def do() -> RecordDict:
            records = flower.content_to_records(header.content, memoryview(model))
            for config in flower.config_records(records).values():
                _replace_paths(config, chips, {name: str(paths[label]) for name, label in setup.settings.items()})
            with registry.provide(self._workload), _refuse_incomplete_node(*data.values()):
                return self._host.do_with(client, records, header.kind, header.round, data, memory)

        result, rope = pool.encode_outcome(do, fatal=(_IncompleteNodeError,))
        return result, bytes(rope)


def _replace_paths(config: Any, chips: Mapping[str, str], settings: Mapping[str, str]) -> None:
    """Let a task's configuration name this node's copies of the driver's files."""
    if config.get("chip") in chips:
        config["chip"] = chips[config["chip"]]
    if settings and "settings" in config:
        others = {
            key: text for key, text in parse_json(config["settings"]).items() if key_to_field(key) not in settings
        }
        config["settings"] = json.dumps({**others, **settings}, sort_keys=True)


class _IncompleteNodeError(ConfigError):
    """It ends the run. As the failure of one client, it would let the other nodes train another model."""


@contextlib.contextmanager
def _refuse_incomplete_node(*data_folders: Path) -> Iterator[None]:
    """A file that is missing in a client's own folder is missing on the driver too, so only that client fails."""
    try:
        yield
    except Exception as error:
        cause: BaseException | None = error
        while cause and not isinstance(cause, ImportError | FileNotFoundError):
            cause = cause.__cause__ or cause.__context__
        file = Path(str(getattr(cause, "filename", "")))
        if cause is None or any(map(file.is_relative_to, data_folders)):
            raise
        remedy = "install that package" if isinstance(cause, ImportError) else "put that file at the same path"
        raise _IncompleteNodeError(f"{cause}: {remedy} on each node") from None

"""Decides which of the driver's files the tasks of a run need, and makes their parcels."""

from __future__ import annotations

import secrets
import tempfile
from collections.abc import Iterable, Mapping
from pathlib import Path

from neuro_engine.chip import available
from neurofed import plugins
from neurofed.local_fleet import LocalData
from neurofed.simulation.on_ray.messages import NodeSetup
from neurofed.simulation.on_ray.parcels import MissingPiece, Parcel, ParcelLabel, Piece
from neurofed.simulation.on_ray.user_code import pack_code
from neurofed.simulation.population import Client
from neurofed.storage import frozen_store
from neurofed.storage.folders import expand_home
from neurofed.v1.control_pb2 import RunSpec
from worker.privacy.allowed import list_named_files
from workloads import registry
from workloads.traits import describe_settings


class RunParcels:
    """The parcels of a run. A node asks for their pieces when a task needs them.

    Args:
        folder: of the run.
        run: its options.
        clients: all of them.
        data: their local data.
        actors_per_gpu: as in `NodeSetup`.

    Attributes:
        setup: names the parcels that all tasks need.
    """

    def __init__(
        self, folder: Path, run: RunSpec, clients: Iterable[Client], data: LocalData | None, actors_per_gpu: int
    ) -> None:
        self._data = data
        self._parcels: dict[str, Parcel] = {}
        self._frozen_files: dict[str, ParcelLabel] = {}
        self._code_folder = tempfile.TemporaryDirectory(prefix="neurofed-code-")
        frozen_store.search_in(folder)
        code = pack_code(run, Path(self._code_folder.name))
        chips = {run.chip, *(client.chip for client in clients)}.difference(available(), [""])
        self.setup = NodeSetup(
            folder.name,
            secrets.token_hex(16),
            str(Path.cwd()),
            data.name if data else "",
            code and (code, self._add(Path(self._code_folder.name))),
            {name: self._add(path) for name, path in _find_setting_files(run).items()},
            {chip: self._add(Path(chip)) for chip in sorted(chips) if Path(chip).is_file()},
            actors_per_gpu,
        )

    def label_frozen_files(self, configs: Iterable[Mapping[str, object]]) -> tuple[ParcelLabel, ...]:
        """The parcels of the frozen files that a task names. A task whose file is missing says so itself."""
        digests = [digest for config in configs for digest in frozen_store.list_task_files(config)]
        for digest in digests:
            if digest not in self._frozen_files and (path := frozen_store.find(digest)):
                self._frozen_files[digest] = self._add(path)
        return tuple(self._frozen_files[digest] for digest in digests if digest in self._frozen_files)

    def pack_data(self, client: Client) -> Parcel | None:
        """A client's folder as it is now, because new files count from the next round on. Only its task keeps it."""
        return Parcel(self._data.find_folder(client.name)) if self._data else None

    def read_piece(self, missing: MissingPiece, data: Parcel | None) -> Piece:
        """The piece that a task lacks. `data` is that task's result of `pack_data`."""
        parcel = data if data and data.label.digest == missing.digest else self._parcels[missing.digest]
        return parcel.read_piece(missing.number)

    def close(self) -> None:
        """Delete the packed code."""
        self._code_folder.cleanup()

    def _add(self, path: Path) -> ParcelLabel:
        parcel = Parcel(path)
        self._parcels[parcel.label.digest] = parcel
        return parcel.label


def _find_setting_files(run: RunSpec) -> dict[str, Path]:
    """The workload's data folder, and the files in a built-in workload's settings.

    A text of a user's workload may equal a file's name by chance, so it is never replaced by the path of a copy.
    """
    named = {name: expand_home(text) for name, text in list_named_files(run).items()}
    is_built_in = plugins.is_built_in_workload(run.workload) and not registry.get_provided()
    found = {name: path for name, path in named.items() if is_built_in and path.is_file()}
    if describe_settings(registry.read_settings(run)).folder and "folder" in named:
        found["folder"] = named["folder"]
    return found

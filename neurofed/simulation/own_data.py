"""Private data of simulated clients: a folder for each, as for real workers."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from neurofed.errors import ConfigError
from neurofed.local_fleet import LocalData
from neurofed.simulation.population import Client
from neurofed.v1.control_pb2 import RunSpec
from neurofed.v1.fleet_pb2 import DataOffer
from neurofed.v1.monitor_pb2 import DataAgreed, RunNoted
from server.own_data import Participants, advise_on_data, agree_on_data
from worker.offers import FolderWatch


@dataclass(frozen=True, slots=True)
class _ClientData:
    name: str
    data: Mapping[str, DataOffer]


def _describe_data(run: RunSpec, data: LocalData, clients: Iterable[Client]) -> list[DataAgreed | RunNoted]:
    """The events that describe the private data of a run: its classes, and notes for the user.

    Raises:
        ConfigError: if a client has no examples, or the clients' classes do not match.
    """
    owners = [_scan_client_data(data, client.name) for client in clients]
    participants = Participants.from_run(run)
    for owner in owners:
        if not participants.include(owner):
            kinds, folder = " or ".join(participants.kinds), data.folder / owner.name
            raise ConfigError(
                f"--data: expected {kinds} in {folder}, got none: each client needs a folder, which "
                f"`neurofed data split FOLDER PARTS --workers {len(owners)}` can create"
            )
    return [agree_on_data(run, owners), *(RunNoted(text=text) for text in advise_on_data(run, owners))]


def _scan_client_data(data: LocalData, client: str) -> _ClientData:
    watch = FolderWatch({data.name: data.folder / client})
    watch.look()
    return _ClientData(client, {offer.name: offer for offer in watch.offers})

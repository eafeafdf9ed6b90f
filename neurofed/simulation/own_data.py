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
from server.own_data import Participants, advice, agree
from worker.offers import FolderWatch


@dataclass(frozen=True, slots=True)
class _Offering:
    name: str
    data: Mapping[str, DataOffer]


def agreed_on(run: RunSpec, data: LocalData, clients: Iterable[Client]) -> list[DataAgreed | RunNoted]:
    """The events that describe the private data of a run: its classes, and notes for the user.

    Raises:
        ConfigError: if a client has no examples, or the clients' classes do not match.
    """
    offerings = [_offering(data, client.name) for client in clients]
    members = Participants.of(run)
    for offering in offerings:
        if not members.include(offering):
            kinds, folder = " or ".join(members.kinds), data.folder / offering.name
            raise ConfigError(
                f"--data: expected {kinds} in {folder}, got none: each client needs a folder, which "
                f"`neurofed data split FOLDER PARTS --workers {len(offerings)}` can create"
            )
    return [agree(run, offerings), *(RunNoted(text=text) for text in advice(run, offerings))]


def _offering(data: LocalData, client: str) -> _Offering:
    watch = FolderWatch({data.name: data.folder / client})
    watch.look()
    return _Offering(client, {offer.name: offer for offer in watch.offers})

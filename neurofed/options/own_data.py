"""Names of private data sets and of their classes, and the checks that workers and aggregator share."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from typing import Any, Final

from neurofed.errors import ConfigError, DataError, nearest
from neurofed.system.deployment import read_deployment
from neurofed.v1 import fleet_pb2
from neurofed.v1.monitor_pb2 import WorkerEntry, WorkerState

MAX_CLASSES: Final = 1000
"""Most classes in a data set."""
MAX_OFFERS: Final = 16
MAX_OFFERS_BYTES: Final = 1 << 20
"""Largest description that a worker can send of all its data sets.

It holds `MAX_CLASSES` of the longest names with their counts, in any script, and several such data sets in ASCII.
"""

_DATA_NAME_PATTERN = re.compile(r"[A-Za-z0-9][A-Za-z0-9_-]{0,39}")
_MAX_CLASS_CHARS = 100
_UNSAFE_CHARS = re.compile(r"[\x00-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069\ud800-\udfff]")
"""Control characters, line breaks, and those that reverse the text after them. Any space or joiner passes."""
_MAX_EXAMPLES = 1 << 40


def is_data_name(name: str) -> bool:
    """Whether a data set has a valid name."""
    return bool(_DATA_NAME_PATTERN.fullmatch(name))


def require_data_name(name: str) -> str:
    """Check the name of a data set.

    Raises:
        ConfigError: if the name has other characters or is too long.
    """
    if not is_data_name(name):
        raise ConfigError(f"data: invalid name {name!r}: use 1 to 40 letters, digits, '_' or '-'")
    return name


def derive_data_name(folder_name: str) -> str:
    """A valid name of a data set that is like that of its folder."""
    found = _DATA_NAME_PATTERN.search(re.sub(r"[ .]", "-", folder_name))
    return found[0] if found else "data"


def is_class_name(name: str) -> bool:
    """Whether a class has a valid name, which can be sent to the aggregator."""
    return 0 < len(name) <= _MAX_CLASS_CHARS and not _UNSAFE_CHARS.search(name)


def validate_offers(offers: Iterable[fleet_pb2.DataOffer]) -> dict[str, fleet_pb2.DataOffer]:
    """Check the data sets that a worker offers, and return them by name.

    Raises:
        DataError: if there are too many, or one is malformed.
    """
    offers = list(offers)
    size_bytes = sum(offer.ByteSize() for offer in offers)
    if len(offers) > MAX_OFFERS or size_bytes > MAX_OFFERS_BYTES:
        raise DataError(
            f"a worker may offer at most {MAX_OFFERS} data sets, described in {MAX_OFFERS_BYTES} bytes, but offers "
            f"{len(offers)} in {size_bytes} bytes: remove some of its --data options, or use --data-tells size"
        )
    for offer in (part for whole in offers for part in (whole, *whole.others)):
        classes = list(offer.classes)
        if (
            not _DATA_NAME_PATTERN.fullmatch(offer.name)
            or not 0 <= offer.examples < _MAX_EXAMPLES
            or len(offer.kind) > 40
        ):
            raise DataError(f"the offered data set {offer.name[:40]!r} has an invalid name, kind or number of examples")
        if not 0 <= offer.relabelled < _MAX_EXAMPLES:
            raise DataError(f"the offered data set {offer.name!r} has an invalid number of corrected labels")
        if not 0 <= offer.deleted < _MAX_EXAMPLES:
            raise DataError(
                f"the offered data set {offer.name!r} has an invalid number of deleted examples: {offer.deleted}"
            )
        if classes != sorted(set(classes)) or not all(map(is_class_name, classes)):
            raise DataError(
                f"the offered data set {offer.name!r} has an invalid list of {len(classes)} classes: it must be "
                "sorted, with distinct, printable names"
            )
        if not all(0 <= count <= offer.examples for count in offer.class_examples.values()):
            raise DataError(f"the offered data set {offer.name!r} has an invalid number of examples in a class")
    return {offer.name: offer for offer in offers}


def list_offers(workers: Iterable[WorkerEntry]) -> list[fleet_pb2.DataOffer]:
    """The offers of the workers that are connected."""
    return [offer for worker in workers if worker.state != WorkerState.WORKER_STATE_LOST for offer in worker.data]


def describe_missing_data(name: str, offers: Sequence[fleet_pb2.DataOffer]) -> str:
    """Why none of the offers serves a run on the data `name`, and what to do."""
    if kinds := sorted({offer.kind for offer in offers if offer.name == name}):
        return f"the workload cannot read the data {name!r}, which are {kinds[0]!r}: choose another workload or preset"
    if not offers and read_deployment() == "compose":
        return (
            f"no worker offers the data {name!r}: set NEUROFED_WORKER_DATA=FOLDER and "
            f"NEUROFED_WORKER_DATA_NAME={name} in deploy/.env, and run `docker compose up --detach`"
        )
    if not offers:
        return f"no worker offers the data {name!r}: start workers with --data {name}=FOLDER"
    return f"no worker offers the data {name!r}: {nearest(name, {offer.name for offer in offers})}"


def offer_to_dict(offer: fleet_pb2.DataOffer) -> dict[str, Any]:
    """A worker's data set as JSON data."""
    return {"name": offer.name, "kind": offer.kind, "examples": offer.examples, "classes": list(offer.classes)}


def format_offer(offer: fleet_pb2.DataOffer) -> str:
    """A worker's data set as text: `camera: 1203 images, 4 classes`."""
    if not offer.kind:
        return offer.name
    if not offer.examples:
        return f"{offer.name}: {offer.kind}"
    classes = f", {len(offer.classes)} classes" if offer.classes else ""
    return f"{offer.name}: {offer.examples} {offer.kind}{classes}"

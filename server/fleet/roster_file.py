"""The workers in a file, so that a restarted aggregator knows which of them are missing."""

from __future__ import annotations

import json
import logging
import time
from collections.abc import Container, Iterable
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from cryptography import x509

from neurofed.errors import ConfigError, StorageError
from neurofed.security.ca import cert_pem
from neurofed.storage.files import write_atomically
from neurofed.storage.text_files import read_json
from server.fleet.uploads import UploadReceiver
from server.fleet.workers import WORKER_NAME, Worker, hash_node_id

_LOG = logging.getLogger(__name__)
ROSTER_FILE = "fleet.json"
_RETENTION_S = 30 * 86400.0
"""A worker that was away for this long is forgotten."""
_REMOVED = "removed"
"""Stands in place of the version in the row of a removed worker."""


def load_roster(path: Path, uploads: Path | None) -> dict[str, Worker]:
    """The workers of an earlier aggregator, by name. They are lost until they join again.

    Args:
        path: the file; a missing or damaged one has no workers.
        uploads: the folder for uploads, see `UploadReceiver`.
    """
    return {worker.name: worker for worker in _read_workers(path, uploads) if not _is_forgotten(worker)}


def load_forgotten(path: Path) -> dict[str, Worker]:
    """The forgotten workers whose certificates have not expired, by name. An operator can still revoke these."""
    now = datetime.now(UTC)
    return {
        worker.name: worker
        for worker in _read_workers(path, None)
        if _is_forgotten(worker) and worker.certificate and worker.certificate.not_valid_after_utc > now
    }


def load_removed(path: Path) -> set[str]:
    """The names of the workers that an operator has removed. A run needs them to give up their classes."""
    return {worker.name for worker in _read_workers(path, None) if worker.version == _REMOVED}


def _is_forgotten(worker: Worker) -> bool:
    return time.monotonic() - worker.last_seen_s >= _RETENTION_S


def _read_workers(path: Path, uploads: Path | None) -> list[Worker]:
    if not path.exists():
        return []
    try:
        rows = read_json(path)
        return [_parse_worker(name, row, uploads) for name, row in rows.items() if WORKER_NAME.fullmatch(name)]
    except (ConfigError, AttributeError, KeyError, TypeError, ValueError) as error:
        _LOG.warning("the list of workers in %s is damaged, and is ignored: %s", path, error)
        return []


def encode_roster(workers: Iterable[Worker], forgotten: Container[str] = (), removed: Iterable[str] = ()) -> bytes:
    """The content of the file. The `forgotten` workers were last seen at time 0, so that no version lists them."""
    offset_s = time.time() - time.monotonic()
    rows = {
        worker.name: {
            "chip": worker.chip,
            "cores": worker.cores,
            "version": worker.version,
            "device": worker.device,
            "served_data": worker.served_data,
            "left": worker.leaves_in_order,
            "drained": worker.draining,
            "seen_unix_s": 0 if worker.name in forgotten else round(worker.last_seen_s + offset_s),
            "certificate": cert_pem(worker.certificate).decode() if worker.certificate else "",
            "address": worker.address,
            "last_error": worker.last_error,
            "last_error_unix_s": round(worker.last_error_s + offset_s) if worker.last_error else 0,
        }
        for worker in workers
    }
    for name in sorted(removed):
        rows.setdefault(name, {"chip": "", "cores": 0, "version": _REMOVED, "left": True, "seen_unix_s": 0})
    return json.dumps(rows, indent=1).encode()


def save_roster(path: Path, content: bytes) -> None:
    """Write the file. A failure is only logged, because the fleet works without it."""
    try:
        write_atomically(path, content)
    except StorageError as error:
        _LOG.warning("the list of workers is not saved: %s", error)


def _parse_worker(name: str, row: dict[str, Any], uploads: Path | None) -> Worker:
    seen_s = float(row["seen_unix_s"])
    away_s = max(0.0 if seen_s else _RETENTION_S, time.time() - seen_s)  # a clock without a battery may show 1970
    return Worker(
        name,
        hash_node_id(name),
        UploadReceiver(name, uploads),
        chip=str(row["chip"]),
        cores=int(row["cores"]),
        version=str(row["version"]),
        device=str(row.get("device", "")),
        served_earlier=None if row.get("served_data") is None else tuple(map(str, row["served_data"])),
        address=str(row.get("address", "")),
        last_error=str(row.get("last_error", "")),
        last_error_s=time.monotonic() - max(0.0, time.time() - float(row.get("last_error_unix_s", 0))),
        lost=True,
        left_earlier=bool(row["left"]),
        draining=bool(row.get("drained")),
        last_seen_s=time.monotonic() - away_s,
        certificate=x509.load_pem_x509_certificate(row["certificate"].encode()) if row.get("certificate") else None,
    )

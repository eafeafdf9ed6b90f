"""The workers that Compose runs beside the aggregator. Without its certificate, such a container restarts for ever.

`deploy/docker/entrypoint.sh` writes their names at each `up`. A worker's own report of how it was started does not
count, because a board could then prevent its removal.
"""

from __future__ import annotations

from pathlib import Path

from neurofed.errors import ConfigError

_NAMES_FILE = "compose-workers.txt"


def read_compose_workers(tls_folder: Path) -> list[str]:
    """Their names, from the aggregator's --tls-dir. Without Compose there are none."""
    path = tls_folder / _NAMES_FILE
    return path.read_text("utf-8").split() if path.exists() else []


def require_removable(tls_folder: Path, name: str) -> None:
    """Raise `ConfigError` if Compose runs the worker with this name."""
    if name not in read_compose_workers(tls_folder):
        return
    number = name.removeprefix("worker-")
    if number.isdecimal():
        remedy = (
            f"set NEUROFED_WORKERS={int(number) - 1} in deploy/.env, and run `docker compose up --detach --wait`. "
            "That stops this worker, and all with a higher number"
        )
    else:
        remedy = "run `docker compose up --detach --wait --remove-orphans` without the Compose file that adds it"
    raise ConfigError(f"cannot remove {name}, because Compose would start it again: first {remedy}")

"""Connects this process to a Ray cluster that is already running."""

from __future__ import annotations

import contextlib
import logging
import math
import signal
import socket
import threading
from collections.abc import Iterator, Sequence
from typing import Any, Final

from neurofed.errors import ConfigError, UnreachableError
from neurofed.plugins import import_extra
from neurofed.system.processors import count_default_processes

AUTO: Final = "auto"
"""As in Ray: the cluster in $RAY_ADDRESS, or else the one that this machine has joined."""
_CONNECT_TIMEOUT_S = 10.0
_MAX_PORT = 65535


def import_ray() -> Any:
    """The package `ray`. Raises `ConfigError` if it is not installed."""
    return import_extra("ray", "simulation")


@contextlib.contextmanager
def connect(address: str, devices: Sequence[str]) -> Iterator[None]:
    """Context manager: this process is a driver of the cluster. An empty address connects to none.

    A connection that the user's program has made with `ray.init` is used, and stays open.

    Raises:
        ConfigError: if Ray is not installed, the address is malformed, or the cluster cannot serve the devices.
        UnreachableError: if no cluster at this address accepts this process.
    """
    if address == "":
        yield
        return
    if address != AUTO:
        _split_address(address)
    if len(set(devices)) > 1:
        raise ConfigError(
            f"--ray: expected one device, got {','.join(devices)}: with --device cuda, Ray assigns the cluster's GPUs"
        )
    ray = import_ray()
    if ray.is_initialized():
        _require_same_cluster(address, ray.get_runtime_context().gcs_address)
        _require_gpus(devices[0])
        yield
        return
    try:
        _join(ray, address)
        _require_gpus(devices[0])
        yield
    finally:
        ray.shutdown()


def count_processes(per_round: int, devices: Sequence[str] = ("cpu",)) -> int:
    """The default number of actors: as many as fit the cluster, but at most one for each client in a round."""
    gpus = 0 if devices[0] == "cpu" else _count_resource("GPU")
    return count_default_processes(per_round, _count_resource("CPU"), gpus)


def count_actors_per_gpu(actors: int, device: str) -> int:
    """How many actors share each GPU of the cluster; 0 if they train on CPUs."""
    return 0 if device == "cpu" else math.ceil(actors / _count_resource("GPU"))


def _count_resource(name: str) -> int:
    return int(import_ray().cluster_resources().get(name, 0))


def _require_gpus(device: str) -> None:
    if device != "cpu" and not _count_resource("GPU"):
        raise ConfigError(
            f"--ray: the device is {device}, but the cluster offers no GPU: start its nodes with `ray start "
            "--num-gpus N`, or use --device cpu"
        )


def _split_address(address: object) -> tuple[str, int]:
    host, _, port = str(address).rpartition(":")
    if not (isinstance(address, str) and host and port.isdecimal() and 0 < int(port) <= _MAX_PORT) or "/" in host:
        raise ConfigError(
            f"--ray: expected the HOST:PORT that `ray start --head` prints, or {AUTO!r}, got {address!r}: start "
            "the run on a machine of the cluster"
        )
    return host.strip("[]"), int(port)


def _require_same_cluster(address: str, connected: str) -> None:
    if address not in (AUTO, connected):
        raise ConfigError(
            f"ray: this program is already connected to the cluster at {connected}, not {address}: pass {AUTO!r} to "
            "use it, or call ray.shutdown() first"
        )


def _join(ray: Any, address: str) -> None:
    if address != AUTO:
        _require_listener(address)
    on_terminate = signal.getsignal(signal.SIGTERM)
    try:
        # An actor returns its output with its result, so that no node's log has it
        with _keep_working_folder_here(ray):
            ray.init(address, logging_level=logging.ERROR, log_to_driver=False)
    except (OSError, RuntimeError, ValueError, ray.exceptions.RayError) as error:
        cause = str(error.__cause__ or error).strip().partition("\n")[0].rstrip(".")
        raise UnreachableError(
            f"--ray: cannot join the Ray cluster at {address} ({cause}): this machine must be one of its nodes, as "
            "after `ray start --address HOST:PORT`, and have the cluster's RAY_AUTH_MODE and RAY_AUTH_TOKEN"
        ) from None
    finally:
        if on_terminate is not None and threading.current_thread() is threading.main_thread():
            signal.signal(signal.SIGTERM, on_terminate)  # Ray has replaced it


@contextlib.contextmanager
def _keep_working_folder_here(ray: Any) -> Iterator[None]:
    """Under `uv run`, `ray.init` would copy the whole working folder to each node, and leave it there for all users.

    Ray reads the variable of this name only when it is imported, which the user's program may have done.
    """
    constants = ray._private.ray_constants
    before = constants.RAY_ENABLE_UV_RUN_RUNTIME_ENV
    constants.RAY_ENABLE_UV_RUN_RUNTIME_ENV = False
    try:
        yield
    finally:
        constants.RAY_ENABLE_UV_RUN_RUNTIME_ENV = before


def _require_listener(address: str) -> None:
    """Ray itself tries a wrong address for minutes."""
    try:
        socket.create_connection(_split_address(address), _CONNECT_TIMEOUT_S).close()
    except (OSError, UnicodeError) as error:
        raise UnreachableError(
            f"--ray: no Ray cluster answers at {address} ({error}): use the address that `ray start --head` has printed"
        ) from None

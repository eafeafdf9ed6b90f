"""Simulated faults of a worker: they affect its container, and end after a while.

They need only access to the container engine: no root rights, and the engine may run on another machine.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable, Iterator, Mapping
from typing import TYPE_CHECKING

from neurofed.cluster.containers import engine_errors
from neurofed.errors import ConfigError, EngineError

if TYPE_CHECKING:
    from docker import DockerClient
    from docker.models.containers import Container

_RATE_RANGE_KBIT = (8, 10_000_000)


def kill(container: Container) -> None:
    """Kill the worker's process. The container's restart policy starts it again.

    The engine does not restart a container that it has killed itself, so the process is killed from inside.

    Raises:
        EngineError: if the engine refuses.
    """
    _send_signal(container, "KILL")


@contextlib.contextmanager
def pause_processes(container: Container) -> Iterator[None]:
    """Pause a worker's processes in this context, like a board that hangs with open connections.

    The engine's own pause is not used: with control groups version 1 it sometimes fails for a busy worker
    (github.com/opencontainers/runc/pull/2791), and a pause during a health check cannot be undone.

    Raises:
        EngineError: if the engine refuses.
    """
    _send_signal(container, "STOP")
    try:
        yield
    finally:
        _send_signal(container, "CONT")


@contextlib.contextmanager
def cut_network(client: DockerClient, container: Container) -> Iterator[None]:
    """Disconnect a worker from its networks in this context."""
    networks: Mapping[str, Mapping[str, object]] = container.attrs["NetworkSettings"]["Networks"]
    with engine_errors(f"disconnecting {container.name}"):
        for name in networks:
            client.networks.get(name).disconnect(container)
    try:
        yield
    finally:
        with engine_errors(f"connecting {container.name}"):
            for name, was in networks.items():
                client.networks.get(name).connect(container, aliases=was["Aliases"])


@contextlib.contextmanager
def limit_bandwidth(client: DockerClient, container: Container, rate_kbit: int) -> Iterator[None]:
    """Limit the rate at which a worker sends in this context, by a token bucket.

    Args:
        client: the engine.
        container: the worker's container.
        rate_kbit: the rate in kilobits per second.

    Raises:
        ConfigError: if the rate is out of bounds.
        EngineError: if the engine refuses.
    """
    low, high = _RATE_RANGE_KBIT
    if not low <= rate_kbit <= high:
        raise ConfigError(f"rate: expected {low} to {high} kbit/s, got {rate_kbit}")
    bucket = f"tbf rate {rate_kbit}kbit burst 16kb latency 400ms"
    _run_traffic_control(client, container, f'tc qdisc replace dev "$device" root {bucket}')
    try:
        yield
    finally:
        _run_traffic_control(client, container, 'tc qdisc del dev "$device" root')


def _send_signal(container: Container, name: str) -> None:
    """Send a signal to all processes of a container except the first, which only supervises the others."""
    with engine_errors(f"sending signal {name} to {container.name}"):
        container.exec_run(["sh", "-c", f"kill -{name} -1"])


def _run_traffic_control(client: DockerClient, container: Container, command: str) -> None:
    """Run a command for each network device of a container, in a helper container with the necessary rights."""
    import docker

    script = f"for path in /sys/class/net/eth*; do device=${{path##*/}}; {command} || exit 1; done"
    try:
        client.containers.run(
            container.attrs["Config"]["Image"],
            ["-c", script],
            entrypoint="sh",
            user="0",
            network_mode=f"container:{container.id}",
            cap_drop=["ALL"],
            cap_add=["NET_ADMIN"],
            healthcheck={"test": ["NONE"]},
            remove=True,
        )
    except docker.errors.ContainerError as error:
        raise EngineError(f"limiting the network of {container.name}: the command `tc` failed: {error}") from None
    except docker.errors.APIError as error:
        raise EngineError(
            f"limiting the network of {container.name}: the container engine reported an error: {error.explanation}"
        ) from None


def wait_with_countdown(seconds: float, on_tick: Callable[[float], None]) -> None:
    """Wait, and call `on_tick` regularly with the remaining seconds."""
    deadline = time.monotonic() + seconds
    while (left := deadline - time.monotonic()) > 0:
        on_tick(left)
        time.sleep(min(left, 5.0))

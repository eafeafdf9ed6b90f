"""A federation in containers: start, inspect, scale and stop it."""

from __future__ import annotations

import dataclasses
import signal
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from neuro_engine.nesting import parse_json
from neurofed.cluster.containers import engine_errors
from neurofed.cluster.layout import (
    DATA_MOUNT,
    DATA_NAME_VARIABLE,
    NUMBER_LABEL,
    ONE_OFF_LABEL,
    PROJECT_LABEL,
    SERVICE_LABEL,
    VOLUMES,
    ClusterLayout,
    get_worker_name,
)
from neurofed.errors import ConfigError, EngineError, nearest

if TYPE_CHECKING:
    from docker import DockerClient
    from docker.models.containers import Container

_START_TIMEOUT_S = 600.0
_POLL_INTERVAL_S = 0.5
_SIGKILL_EXIT_CODE = 128 + signal.SIGKILL


@dataclass(frozen=True, slots=True)
class ContainerStatus:
    """The state of a container and of the worker in it.

    Attributes:
        container: its name.
        worker: the worker's name; empty for the aggregator.
        state: state in the engine, such as `running` or `paused`. `out of memory` if it exceeded its limit. `killed` if
            it was killed, which may also mean out of memory (github.com/containerd/containerd/issues/8893).
        health: health in the engine, such as `healthy`; empty without a health check.
        restarts: how often the engine has restarted it.
        seen: state in the aggregator, such as `idle` or `lost`; empty if the aggregator does not know the worker, or
            does not answer.
        heartbeat_age_s: time since the worker's last message; None if unknown.
        rss_bytes: the worker's resident memory; None if unknown.
    """

    container: str
    worker: str
    state: str
    health: str
    restarts: int
    seen: str = ""
    heartbeat_age_s: float | None = None
    rss_bytes: int | None = None


class ContainerFederation:
    """A federation in the containers of one engine.

    Args:
        client: the engine.
        name: prefix of the names of its containers, volumes and network.
    """

    def __init__(self, client: DockerClient, name: str) -> None:
        self._client, self._name = client, name

    def up(self, plan: ClusterLayout) -> None:
        """Start all missing containers, and wait until all are healthy.

        Raises:
            EngineError: if the engine refuses, or a container does not become healthy.
        """
        with engine_errors(f"starting {plan.name}"):
            similar = self._client.networks.list(names=[plan.network])  # Docker also matches parts of names
            if plan.network not in {network.name for network in similar}:
                labels = {PROJECT_LABEL: plan.name, "com.docker.compose.network": "fleet"}
                self._client.networks.create(plan.network, driver="bridge", internal=True, labels=labels)
            for name in VOLUMES:
                labels = {PROJECT_LABEL: plan.name, "com.docker.compose.volume": name}
                self._client.volumes.create(plan.volume(name), labels=labels)
            self._run_to_completion(plan, plan.provision())
            self._start(plan, plan.aggregator(), "aggregator")
            self._await_healthy("aggregator")
            for worker_number in range(1, plan.workers + 1):
                self._start(plan, plan.worker(worker_number), "worker")
            self._await_healthy("worker")

    def scale(self, plan: ClusterLayout) -> None:
        """Change the number of workers to `plan.workers`. New workers are like the others; the last ones leave first.

        Raises:
            EngineError: if there is no such federation, or the engine refuses.
        """
        workers = self._list_containers("worker")
        if not workers:
            raise EngineError(f"no federation named {self._name!r} has workers: start one with `neurofed cluster up`")
        with engine_errors(f"scaling {self._name}"):
            for container in workers:
                if _get_container_number(container) > plan.workers:
                    container.stop(timeout=20)
                    container.remove(v=False)
            config = workers[0].attrs["Config"]
            like = dataclasses.replace(plan, worker_image=config["Image"], **_get_private_data(workers[0]))
            wanted = {**like.worker(1), "command": config["Cmd"], "mem_limit": workers[0].attrs["HostConfig"]["Memory"]}
            self._run_to_completion(plan, plan.provision())
            for worker_number in range(1, plan.workers + 1):
                own = {key: like.worker(worker_number)[key] for key in ("name", "labels")}
                self._start(plan, {**wanted, **own}, "worker")
            self._await_healthy("worker")

    def down(self, *, volumes: bool = False) -> list[str]:
        """Stop the federation. Runs and certificates are kept unless `volumes` is true.

        Returns:
            Names of what was removed.
        """
        project_filter: dict[str, Any] = {"label": f"{PROJECT_LABEL}={self._name}"}
        removed = []
        with engine_errors(f"stopping {self._name}"):
            containers = self._client.containers.list(all=True, filters=project_filter)
            for container in sorted(containers, key=lambda c: c.labels.get(SERVICE_LABEL) == "aggregator"):
                if container.status == "paused":
                    container.unpause()
                container.stop(timeout=20)
                container.remove()
                removed.append(str(container.name))
            for network in self._client.networks.list(filters=project_filter):
                network.remove()
                removed.append(str(network.name))
            if volumes:
                for volume in self._client.volumes.list(filters=project_filter):
                    volume.remove()
                    removed.append(volume.name)
        return removed

    def status(self) -> list[ContainerStatus]:
        """The state of each container and of the worker in it, the aggregator first.

        Raises:
            EngineError: if there is no such federation.
        """
        containers = self._list_containers("aggregator") + self._list_containers("worker")
        if not containers:
            raise EngineError(f"no federation named {self._name!r}: start one with `neurofed cluster up`")
        seen = self._query_workers()
        return [self._build_status(container, seen) for container in containers]

    def worker(self, name: str) -> Container:
        """The container of a worker.

        Raises:
            ConfigError: if there is no worker with that name.
        """
        found = {get_worker_name(str(container.name)): container for container in self._list_containers("worker")}
        if name not in found:
            raise ConfigError(f"unknown worker {name!r}: {nearest(name, found)}")
        return found[name]

    def command(self, plan: ClusterLayout, arguments: list[str], on_output: Callable[[bytes], object]) -> int:
        """Run a neurofed command in the federation as operator. `on_output` gets its output; returns its exit code."""
        with engine_errors(f"running {arguments[:1]}"):
            container = self._client.containers.run(**plan.command(arguments), network=plan.network, detach=True)
            try:
                for output in container.logs(stream=True, follow=True):
                    on_output(output)
                code: int = container.wait()["StatusCode"]
                return code
            finally:
                container.remove(force=True)

    # -- the engine's side

    def _list_containers(self, service: str) -> list[Container]:
        labels = [f"{PROJECT_LABEL}={self._name}", f"{SERVICE_LABEL}={service}", f"{ONE_OFF_LABEL}=False"]
        with engine_errors(f"looking for {self._name}"):
            found = self._client.containers.list(all=True, filters={"label": labels}, ignore_removed=True)
        return sorted(found, key=_get_container_number)

    def _start(self, plan: ClusterLayout, options: dict[str, Any], alias: str) -> None:
        """Create and start a container, unless it is there; one that is there is started."""
        present = {container.name: container for container in self._list_containers(options["labels"][SERVICE_LABEL])}
        container = present.get(options["name"])
        if container is None:
            attached = self._client.api.create_endpoint_config(aliases=[alias])
            container = self._client.containers.create(
                **options, network=plan.network, networking_config={plan.network: attached}
            )
        container.start()

    def _run_to_completion(self, plan: ClusterLayout, options: dict[str, Any]) -> None:
        container = self._client.containers.run(**options, network=plan.network, detach=True)
        try:
            if code := container.wait(timeout=_START_TIMEOUT_S)["StatusCode"]:
                raise EngineError(
                    f"the container `{options['command'][0]}` failed with exit code {code}: "
                    f"{_read_last_log_line(container)}"
                )
        finally:
            container.remove(force=True)

    def _await_healthy(self, service: str) -> None:
        deadline = time.monotonic() + _START_TIMEOUT_S
        while waiting := [c for c in self._list_containers(service) if _get_container_health(c) != "healthy"]:
            dead = next((c for c in waiting if c.status in ("exited", "restarting", "dead")), None)
            if dead or time.monotonic() > deadline:
                container = dead or waiting[0]
                raise EngineError(
                    f"the container {container.name} did not become healthy ({container.status}, "
                    f"{_get_container_health(container)}): {_read_last_log_line(container)}"
                )
            time.sleep(_POLL_INTERVAL_S)

    def _query_workers(self) -> dict[str, dict[str, Any]]:
        """State of the workers in the aggregator, by name; empty if it does not answer."""
        for container in self._list_containers("aggregator"):
            if container.status == "running":
                with engine_errors("asking the aggregator"):
                    answer: Any = container.exec_run(["entrypoint", "workers", "--json"], demux=True)
                if answer.exit_code == 0:
                    return {entry["name"]: entry for entry in parse_json(answer.output[0])}
        return {}

    def _build_status(self, container: Container, seen: dict[str, dict[str, Any]]) -> ContainerStatus:
        name = str(container.name)
        worker = get_worker_name(name) if container.labels[SERVICE_LABEL] == "worker" else ""
        view = seen.get(worker, {})
        return ContainerStatus(
            name,
            worker,
            _get_container_state(container),
            _get_container_health(container),
            container.attrs.get("RestartCount", 0),
            view.get("state", ""),
            view.get("heartbeat_age_s"),
            view.get("rss_bytes"),
        )


def _get_container_number(container: Container) -> int:
    return int(container.labels.get(NUMBER_LABEL, 0))


def _get_private_data(container: Container) -> dict[str, Any]:
    """The private data of a worker's container, as fields of `ClusterLayout`."""
    variables = dict(entry.partition("=")[::2] for entry in container.attrs["Config"]["Env"])
    folder = next((mount["Source"] for mount in container.attrs["Mounts"] if mount["Destination"] == DATA_MOUNT), "")
    return {"data": variables.get(DATA_NAME_VARIABLE, ""), "data_folder": folder}


def _get_container_state(container: Container) -> str:
    state = container.attrs["State"]
    if state["OOMKilled"]:
        return "out of memory"
    return "killed" if state["ExitCode"] == _SIGKILL_EXIT_CODE else str(container.status)


def _get_container_health(container: Container) -> str:
    return str(container.attrs["State"].get("Health", {}).get("Status", ""))


def _read_last_log_line(container: Container) -> str:
    lines = container.logs(tail=1).decode(errors="replace").strip().splitlines()
    return lines[-1] if lines else "no output"

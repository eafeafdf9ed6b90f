"""Options of the containers of a federation, the same as in deploy/compose.yaml. A test compares the two.

Containers are named NAME-SERVICE-NUMBER and have the labels of Compose. The worker `worker-3` runs in NAME-worker-3.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

AGGREGATOR_PORT = 9050
PROJECT_LABEL, SERVICE_LABEL, NUMBER_LABEL = (
    f"com.docker.compose.{key}" for key in ("project", "service", "container-number")
)
ONE_OFF_LABEL = "com.docker.compose.oneoff"
VOLUMES = ("pki", "aggregator-tls", "worker-tls", "operator-tls", "monitoring-tls", "runs", "cache", "worker-state")
DATA_MOUNT, DATA_NAME_VARIABLE = "/data", "NEUROFED_DATA_NAME"
"""Folder of private data in a worker's container, and the environment variable with its name."""
AGGREGATOR_COMMANDS = (
    *("submit", "runs", "monitor", "invite", "workers", "models", "use", "evaluate"),
    *("stop", "pause", "resume"),
)
"""Commands that need an aggregator, and get its address from the environment."""
_NUMBERED_NAME = re.compile(r".*[-_](\d+)")


@dataclass(frozen=True, slots=True)
class ClusterLayout:
    """The parts of a federation.

    Attributes:
        name: its name, and the prefix of the names of its containers, volumes and network.
        workers: number of workers.
        chip: chip that the workers emulate if the run names none.
        server_image: image of the aggregator.
        worker_image: image of the workers.
        worker_memory: memory limit of each worker, in Docker's notation.
        server_memory: memory limit of the aggregator.
        data: name of the workers' private data; empty without private data.
        data_folder: folder on the host that contains a folder for each worker.
    """

    name: str = "neurofed"
    workers: int = 5
    chip: str = "core20_28nm"
    server_image: str = "neurofed-server"
    worker_image: str = "neurofed-worker"
    worker_memory: str = "2g"
    server_memory: str = "2g"
    data: str = ""
    data_folder: str = ""

    @property
    def network(self) -> str:
        """The private network."""
        return f"{self.name}_fleet"

    def volume(self, name: str) -> str:
        """A volume's full name."""
        return f"{self.name}_{name}"

    def labels(self, service: str, container_number: int = 1, *, one_off: bool = False) -> dict[str, str]:
        """Labels to find a container."""
        return {
            PROJECT_LABEL: self.name,
            SERVICE_LABEL: service,
            NUMBER_LABEL: str(container_number),
            ONE_OFF_LABEL: str(one_off),
        }

    def provision(self) -> dict[str, Any]:
        """The container that creates certificates, and ends."""
        return {
            **self._build_common_options("provision"),
            "image": self.server_image,
            "command": ["provision"],
            "healthcheck": {"test": ["NONE"]},
            "environment": {"NEUROFED_WORKERS": str(self.workers)},
            "volumes": self._mounts(
                {
                    "pki": "/pki",
                    "aggregator-tls": "/handout/aggregator",
                    "worker-tls": "/handout/workers",
                    "operator-tls": "/handout/operator",
                    "monitoring-tls": "/handout/monitoring",
                }
            )
            | self._mounts({"runs": "/runs"}, "ro"),
        }

    def aggregator(self) -> dict[str, Any]:
        """The aggregator."""
        return {
            **self._build_common_options("aggregator"),
            **_LONG_RUNNING_OPTIONS,
            "name": f"{self.name}-aggregator-1",
            "image": self.server_image,
            "command": ["server"],
            "mem_limit": self.server_memory,
            "environment": {
                "NEUROFED_DEPLOYMENT": "compose",  # only Compose can publish the ports for boards
                "NEUROFED_SERVER_HTTP": "0.0.0.0:8080",
                "NEUROFED_HTTP_TOKEN_FILE": "/tls/http/tokens",
            },
            "volumes": self._mounts({"runs": "/runs", "cache": "/cache"})
            | self._mounts({"aggregator-tls": "/tls"}, "ro"),
        }

    def worker(self, worker_number: int) -> dict[str, Any]:
        """A worker, counted from 1."""
        folder = {"Type": "bind", "Source": self.data_folder, "Target": DATA_MOUNT, "ReadOnly": True}
        return {
            **self._build_common_options("worker", worker_number),
            **_LONG_RUNNING_OPTIONS,
            "name": f"{self.name}-worker-{worker_number}",
            "image": self.worker_image,
            "command": ["worker", "--chip", self.chip],
            "mem_limit": self.worker_memory,
            "nano_cpus": 1_000_000_000,
            "environment": {"NEUROFED_METRICS": "0.0.0.0:9051"}
            | ({DATA_NAME_VARIABLE: self.data} if self.data else {}),
            "mounts": [folder] if self.data else [],
            "volumes": self._mounts({"worker-state": "/state"}) | self._mounts({"worker-tls": "/tls"}, "ro"),
        }

    def command(self, arguments: list[str]) -> dict[str, Any]:
        """A neurofed command as operator in the private network."""
        addresses = {
            f"NEUROFED_{name.upper()}_ADDRESS": f"aggregator:{AGGREGATOR_PORT}" for name in AGGREGATOR_COMMANDS
        }
        return {
            **self._build_common_options("cli", one_off=True),
            "image": self.server_image,
            "command": arguments,
            "healthcheck": {"test": ["NONE"]},
            "environment": {"NEUROFED_TLS_DIR": "/tls/operator", **addresses},
            "volumes": self._mounts({"operator-tls": "/tls"}, "ro"),
        }

    def _build_common_options(
        self, service: str, container_number: int = 1, *, one_off: bool = False
    ) -> dict[str, Any]:
        return {
            "labels": self.labels(service, container_number, one_off=one_off),
            "read_only": True,
            "tmpfs": {"/tmp": "size=64m"},  # noqa: S108 (inside the container)
            "cap_drop": ["ALL"],
            "security_opt": ["no-new-privileges:true"],
            "pids_limit": 1024,
        }

    def _mounts(self, targets: Mapping[str, str], mode: str = "rw") -> dict[str, dict[str, str]]:
        return {self.volume(name): {"bind": target, "mode": mode} for name, target in targets.items()}


_LONG_RUNNING_OPTIONS = {
    "restart_policy": {"Name": "unless-stopped"},
    "log_config": {"type": "json-file", "config": {"max-size": "10m", "max-file": "3"}},
}


def get_worker_name(container: str) -> str:
    """The worker in a container: `worker-3` for `neurofed-worker-3`; empty if the name has no number."""
    found = _NUMBERED_NAME.fullmatch(container)
    return f"worker-{int(found[1])}" if found else ""

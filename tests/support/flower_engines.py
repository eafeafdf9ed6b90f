"""Runs the same ServerApp and ClientApp on Flower's own runtime, as processes with a folder of their own."""

from __future__ import annotations

import contextlib
import json
import os
import socket
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, PublicFormat

from neurofed.security.identity import Role
from neurofed.security.pki import Pki
from neurofed.storage.run_folder import REPORT_FILE
from support.testbed.flower_stock import flower_processes, is_answering, wait_until
from support.testbed.processes import free_port

APP = Path(__file__).resolve().parents[2] / "deploy" / "flower"
_BIN = Path(sys.executable).parent
CONNECTION = "neurofed"


@dataclass(frozen=True, slots=True)
class FlowerDeployment:
    """A running deployment of unmodified Flower.

    Attributes:
        folder: folder for logs, state and the runs.
        environment: environment variables with which `flwr` finds the deployment.
        patience_s: longest time to wait for something.
    """

    folder: Path
    environment: Mapping[str, str]
    patience_s: float

    def flwr(self, *arguments: str) -> str:
        """Run a command of Flower. Returns its output.

        Raises:
            RuntimeError: if the command fails.
        """
        done = subprocess.run(
            [str(_BIN / "flwr"), *arguments],
            env=dict(self.environment),
            cwd=self.folder,
            capture_output=True,
            text=True,
            check=False,
        )
        if done.returncode:
            raise RuntimeError(f"flwr {' '.join(arguments)} failed: {done.stdout[-800:]}{done.stderr[-800:]}")
        return done.stdout

    def submit(self, run_config: str) -> None:
        """Start a run. The keys are those in deploy/flower/pyproject.toml."""
        self.flwr("run", str(APP), CONNECTION, "--run-config", run_config)

    def report(self) -> dict[str, Any]:
        """Wait for the report of the newest run, and return it."""

        def found() -> list[Path]:
            return sorted(self.runs.glob(f"*/{REPORT_FILE}"), key=lambda path: path.stat().st_mtime)

        wait_until(lambda: bool(found()), self.patience_s, "the run's report")
        report: dict[str, Any] = json.loads(found()[-1].read_text())
        return report

    @property
    def runs(self) -> Path:
        """Folder in which the ServerApp stores its runs."""
        return self.folder / "runs"


@contextlib.contextmanager
def start_flower(
    folder: Path,
    nodes: int,
    patience_s: float,
    *,
    secure: bool = False,
    listen: str = "",
    node_configs: Sequence[str] = (),
) -> Iterator[FlowerDeployment]:
    """Run a SuperLink and SuperNodes on the loopback interface, offline. They stop when the context manager exits.

    Args:
        folder: an empty folder for logs, state and runs.
        nodes: number of SuperNodes. Each task is a process, so use no more nodes than cores.
        patience_s: how long to wait for each of them.
        secure: whether to use TLS and allow only registered nodes.
        listen: address at which the ServerApp answers `neurofed monitor`; empty for none.
        node_configs: configurations of the first nodes.
    """
    port = free_port()
    environment = {
        **os.environ,
        "FLWR_TELEMETRY_ENABLED": "0",
        "FLWR_DISABLE_UPDATE_CHECK": "1",
        "UV_OFFLINE": "1",
        "PATH": f"{_BIN}{os.pathsep}{os.environ['PATH']}",
        "OMP_NUM_THREADS": "1",
        "NEUROFED_RUNS": str(folder / "runs"),
        "XDG_STATE_HOME": str(folder / "state"),
        **({"NEUROFED_LISTEN": listen} if listen else {}),
    }
    tls = _Tls.make(folder / "tls", nodes) if secure else None
    _write_link(folder / "cli", port, tls)
    cli = FlowerDeployment(folder, {**environment, "FLWR_HOME": str(folder / "cli")}, patience_s)
    with flower_processes(folder, environment) as start:
        link = tls.link if tls else ("--insecure",)
        start("superlink", "flower-superlink", *link, "--disable-runtime-dependency-installation",
              "--host", "127.0.0.1", "--port", str(port))  # fmt: skip
        wait_until(lambda: _listens(port) if tls else is_answering(port), patience_s, "the SuperLink")
        for index in range(nodes):
            if tls:
                cli.flwr("supernode", "register", str(tls.keys[index].with_suffix(".pub")), CONNECTION)
            trust = tls.node(index) if tls else ("--insecure",)
            its = [option for config in node_configs[index : index + 1] for option in ("--node-config", config)]
            start(f"node-{index}", "flower-supernode", *trust, *its, "--superlink", f"127.0.0.1:{port}",
                  "--host", "127.0.0.1", "--port", str(free_port()))  # fmt: skip
        logs = [folder / f"node-{index}.log" for index in range(nodes)]
        wait_until(lambda: all("SuperNode ID" in log.read_text() for log in logs), patience_s, "the SuperNodes")
        yield cli


@dataclass(frozen=True, slots=True)
class _Tls:
    """The files of a deployment with TLS and registered nodes.

    Attributes:
        ca: certificate of the authority.
        link: options of the SuperLink.
        keys: a private key for each node. The public key is in the same folder.
    """

    ca: Path
    link: Sequence[str]
    keys: Sequence[Path]

    @classmethod
    def make(cls, folder: Path, nodes: int) -> _Tls:
        """Make new files: certificates as `neurofed provision` does, and keys as `ssh-keygen -t ecdsa` does."""
        shown = Pki.create(folder, ["127.0.0.1"], []).folder_of(Role.SERVER, "server")
        ca, certificate, key = (shown / name for name in ("ca.crt", "tls.crt", "tls.key"))
        link = ("--ssl-ca-certfile", str(ca), "--ssl-certfile", str(certificate), "--ssl-keyfile", str(key))
        keys = [folder / f"node-{index}" for index in range(nodes)]
        for path in keys:
            private = ec.generate_private_key(ec.SECP384R1())
            path.write_bytes(private.private_bytes(Encoding.PEM, PrivateFormat.OpenSSH, NoEncryption()))
            public = private.public_key().public_bytes(Encoding.OpenSSH, PublicFormat.OpenSSH)
            path.with_suffix(".pub").write_bytes(public)
        return cls(ca, (*link, "--enable-supernode-auth"), keys)

    def node(self, index: int) -> Sequence[str]:
        """The options of a SuperNode."""
        return ("--root-certificates", str(self.ca), "--auth-supernode-private-key", str(self.keys[index]))


def _write_link(home: Path, port: int, tls: _Tls | None) -> None:
    home.mkdir()
    trust = f'root-certificates = "{tls.ca}"' if tls else "insecure = true"
    lines = f'[superlink]\ndefault = "{CONNECTION}"\n[superlink.{CONNECTION}]\naddress = "127.0.0.1:{port}"\n{trust}\n'
    (home / "config.toml").write_text(lines)


def _listens(port: int) -> bool:
    with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port), timeout=1):
        return True
    return False

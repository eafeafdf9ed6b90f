"""Check the health of an aggregator: `python -m neurofed.health HOST:PORT`.

It uses gRPC's health protocol and does not import torch. Scripts can call it. The exit code is 0 if the aggregator
serves, else 1, with the reason on standard error.

In a container, a new process for each check would cost more than an idle worker, and be late on a busy machine. There,
the process itself touches the file in $NEUROFED_HEALTH_FILE while it works, and a check is a look at the file's age.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import sys
from pathlib import Path
from typing import Any

from neurofed.errors import LinkError, NeuroFedError
from neurofed.link.addresses import split_address
from neurofed.security.options import Security

_TIMEOUT_S = 5.0
_FALSE_VALUES = ("", "0", "false", "f", "no", "n", "off")
"""Values of an environment variable that switch an option off, as for `neurofed`."""


def touch_health_file() -> None:
    """Touch the file in $NEUROFED_HEALTH_FILE: this process works. Without the variable, it does nothing."""
    if path := os.environ.get("NEUROFED_HEALTH_FILE"):
        with contextlib.suppress(OSError):  # the process can run without it
            Path(path).touch()


def require_serving(address: str, security: Security, service: str = "", timeout_s: float = _TIMEOUT_S) -> None:
    """Check that an aggregator serves.

    Args:
        address: its `HOST:PORT`.
        security: certificate files of a worker, an operator or a viewer.
        service: full name of a gRPC service; empty means the aggregator as a whole.
        timeout_s: how long to wait for the answer.

    Raises:
        LinkError: if it does not answer, or does not serve.
        SecurityError: if a file cannot be used, or one side does not accept the other's certificate.
    """
    import grpc
    from grpc_health.v1 import health_pb2, health_pb2_grpc

    from neurofed.link import channels

    credentials = security.credentials(split_address(address)[0])
    request = health_pb2.HealthCheckRequest(service=service)
    with channels.channel(address, credentials) as channel:
        try:
            stub: Any = health_pb2_grpc.HealthStub(channel)
            status: int = stub.Check(request, timeout=timeout_s).status
        except grpc.RpcError as error:
            raise channels.as_error(error, address, credentials) from None
    if status != health_pb2.HealthCheckResponse.SERVING:
        got = health_pb2.HealthCheckResponse.ServingStatus.Name(status)
        raise LinkError(f"{service or 'the aggregator'} at {address} is not ready: its health status is {got}")


def main() -> None:
    """Check once, and exit with 0 or 1."""
    parser = argparse.ArgumentParser(prog="python -m neurofed.health", description=__doc__)
    parser.add_argument("address", help="HOST:PORT of the aggregator")
    parser.add_argument("--service", default="", help="gRPC service to check; default: the whole aggregator")
    parser.add_argument("--timeout-s", type=float, default=_TIMEOUT_S, help="seconds to wait for the answer")
    parser.add_argument("--tls-dir", type=Path, default=os.environ.get("NEUROFED_TLS_DIR"))
    insecure = os.environ.get("NEUROFED_INSECURE", "").strip().lower() not in _FALSE_VALUES
    parser.add_argument("--insecure", action="store_true", default=insecure)
    arguments = parser.parse_args()
    os.environ.setdefault("GRPC_VERBOSITY", "ERROR")
    try:
        security = Security(arguments.tls_dir, insecure=arguments.insecure)
        require_serving(arguments.address, security, arguments.service, arguments.timeout_s)
    except NeuroFedError as error:
        sys.stderr.write(f"neurofed: {error}\n")
        sys.exit(1)


if __name__ == "__main__":
    main()

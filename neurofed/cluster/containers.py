"""The connection to the container engine, and the conversion of its errors."""

from __future__ import annotations

import contextlib
import os
import socket
from collections.abc import Iterator
from typing import TYPE_CHECKING

from neuro_engine.extras import install_command
from neurofed.errors import EngineError

if TYPE_CHECKING:
    from docker import DockerClient

_ENGINE_TIMEOUT_S = 60


def connect() -> DockerClient:
    """Connect to the container engine at DOCKER_HOST, or else to that of Docker's current context.

    Raises:
        EngineError: if the extra `docker` is not installed, or no engine answers.
    """
    try:
        import docker
    except ImportError:
        raise EngineError(f"the package `docker` is not installed: {install_command('docker')}") from None
    try:
        _probe_socket(os.environ.get("DOCKER_HOST") or _find_context_address())
        client = docker.from_env(timeout=_ENGINE_TIMEOUT_S)
    except (docker.errors.DockerException, OSError) as error:
        raise EngineError(
            f"cannot reach a container engine ({_describe_error(error)}): start Docker, or set DOCKER_HOST, and "
            "check that this user may use it"
        ) from None
    return client


def _find_context_address() -> str:
    """The address of the current context's engine.

    Raises:
        EngineError: if that context does not exist. The docker package would silently use another engine.
    """
    from docker.context.api import ContextAPI
    from docker.context.config import get_current_context_name

    name = os.environ.get("DOCKER_CONTEXT") or get_current_context_name()
    if (context := ContextAPI.get_context(name)) is None:
        raise EngineError(f"the Docker context {name!r} does not exist: choose one that `docker context ls` lists")
    return context.Host or ""


def _probe_socket(address: str) -> None:
    """Check that a local socket has a listener. Without one, the docker package would leave its own socket open.

    Raises:
        OSError: if it has none.
    """
    scheme, _, path = address.partition("://")
    if scheme.endswith("unix"):
        with socket.socket(socket.AF_UNIX) as probe:
            probe.connect("/" + path.lstrip("/"))


@contextlib.contextmanager
def engine_errors(action: str) -> Iterator[None]:
    """Turn errors of the container engine into an `EngineError` that begins with `action`, the attempted action.

    Raises:
        EngineError: for any error of the engine in this context.
    """
    import docker

    try:
        yield
    except docker.errors.ImageNotFound as error:
        raise EngineError(
            f"{action}: the container image is missing ({_describe_error(error)}): build it with `docker compose "
            "build`, or choose another with --server-image and --worker-image"
        ) from None
    except (docker.errors.DockerException, OSError) as error:
        raise EngineError(f"{action}: the container engine reported an error: {_describe_error(error)}") from None


def _describe_error(error: Exception) -> str:
    """The most specific message of an error, as one line."""
    text = str(getattr(error, "explanation", None) or error)
    return " ".join(text.split()) or type(error).__name__

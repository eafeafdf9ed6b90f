"""Refuses the calls of a command whose major or minor version is not the aggregator's."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from types import SimpleNamespace
from typing import Any, Final, TypeVar, cast

import grpc
from google.protobuf.descriptor import ServiceDescriptor

from neurofed.transport.peer_version import (
    UNSTATED_VERSION,
    USER_AGENT_PREFIX,
    describe_mismatch,
    format_version,
    is_compatible,
)
from neurofed.version import __version__

_PYTHON_AGENT: Final = "grpc-python"
"""The user agent of a command that states no version. Tools such as grpcurl have another one, and may call."""

_Servicer = TypeVar("_Servicer")
_Context = grpc.aio.ServicerContext[Any, Any]
_Method = Callable[[Any, _Context], Awaitable[Any]]


def require_version(servicer: _Servicer, service: ServiceDescriptor) -> _Servicer:
    """The methods of a servicer, each behind a check of its caller's version."""
    return cast("_Servicer", SimpleNamespace(**{m.name: _guard(getattr(servicer, m.name)) for m in service.methods}))


def _guard(method: _Method) -> _Method:
    async def guarded(request: object, context: _Context) -> object:
        agent = next((value for key, value in context.invocation_metadata() or () if key == "user-agent"), "")
        if version := _find_other_version(str(agent)):
            await context.abort(
                grpc.StatusCode.FAILED_PRECONDITION, describe_mismatch("this command", version, __version__)
            )
        return await method(request, context)

    return guarded


def _find_other_version(agent: str) -> str:
    """The version of a caller that must be refused; empty for any other caller."""
    if agent.startswith(_PYTHON_AGENT):
        return UNSTATED_VERSION
    if not agent.startswith(USER_AGENT_PREFIX):
        return ""
    stated = agent.removeprefix(USER_AGENT_PREFIX).partition(" ")[0]  # gRPC appends its own versions
    return "" if is_compatible(stated) else format_version(stated)

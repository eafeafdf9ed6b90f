"""Applies `neurofed.security.local_users` to each gRPC call on a loopback port without TLS, at both ends."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, Final
from urllib.parse import unquote

import grpc

from neurofed.security.handlers import call_handler, get_behaviour, replace_behaviour
from neurofed.security.local_users import check_caller, check_listener
from neurofed.system.socket_owners import Endpoint

_HEALTH_CHECK: Final = "/grpc.health.v1.Health/Check"
"""It carries nothing private in either direction, and monitoring programs have users of their own."""


class _CallerCheck:
    """Refuses callers that are not trusted users of this machine.

    Attributes:
        port: the server's port. Set it when the server has got one; until then, all callers are refused.
    """

    def __init__(self, host: str) -> None:
        self._host, self.port = host, 0

    def _check(self, peer: str) -> str:
        """`peer` has gRPC's form, such as `ipv6:%5B::1%5D:40000`."""
        host, _, port = unquote(peer).partition(":")[2].rpartition(":")
        return check_caller(Endpoint.parse(host.strip("[]"), int(port)), self._host, self.port)


class CallerGuard(_CallerCheck, grpc.ServerInterceptor):
    """The check for a server with threads."""

    def intercept_service(self, continuation: Callable[[Any], Any], handler_call_details: Any) -> Any:
        """Add the check to a handler."""
        handler = continuation(handler_call_details)

        def behaviour(request: object, context: grpc.ServicerContext) -> object:
            if refusal := self._check(context.peer()):
                context.abort(grpc.StatusCode.PERMISSION_DENIED, refusal)
            return get_behaviour(handler)(request, context)

        return handler and replace_behaviour(handler, behaviour)


class AioCallerGuard(_CallerCheck, grpc.aio.ServerInterceptor):
    """The check for a server in an event loop."""

    async def intercept_service(self, continuation: Callable[[Any], Awaitable[Any]], handler_call_details: Any) -> Any:
        """Add the check to a handler."""
        handler = await continuation(handler_call_details)
        if handler is None or handler_call_details.method == _HEALTH_CHECK:
            return handler

        async def behaviour(request: object, context: grpc.aio.ServicerContext[Any, Any]) -> object:
            if refusal := self._check(context.peer()):
                await context.abort(grpc.StatusCode.PERMISSION_DENIED, refusal)
            return await call_handler(handler, request, context)

        return replace_behaviour(handler, behaviour)


def require_trusted_listener(server: Endpoint) -> None:
    """Check who holds a loopback port, just before a call.

    Raises:
        grpc.RpcError: PERMISSION_DENIED for an untrusted user. UNAVAILABLE if nothing listens, because anybody could
            take the port before the call connects.
    """
    refusal = check_listener(server)
    empty = grpc.aio.Metadata()
    if refusal is None:
        raise grpc.aio.AioRpcError(grpc.StatusCode.UNAVAILABLE, empty, empty, "nothing listens at this port")
    if refusal:
        raise grpc.aio.AioRpcError(grpc.StatusCode.PERMISSION_DENIED, empty, empty, refusal)


class ListenerGuard(
    grpc.UnaryUnaryClientInterceptor, grpc.UnaryStreamClientInterceptor, grpc.StreamUnaryClientInterceptor
):
    """Checks the port before each blocking call, because a channel reconnects to whoever holds the port then."""

    def __init__(self, server: Endpoint) -> None:
        self._server = server

    def _intercept(self, continuation: Callable[[Any, Any], Any], details: Any, request: Any) -> Any:
        if details.method != _HEALTH_CHECK:
            require_trusted_listener(self._server)
        return continuation(details, request)

    intercept_unary_unary = intercept_unary_stream = intercept_stream_unary = _intercept  # type: ignore[assignment]

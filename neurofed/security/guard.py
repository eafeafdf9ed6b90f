"""The aggregator's check of every call: certificate, revocation, expiry, role."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from typing import Any

import grpc

from neurofed.security.handlers import call_handler, replace_behaviour
from neurofed.security.identity import Peer, Role, identify_caller
from neurofed.security.revocation import RevocationList

_LOG = logging.getLogger(__name__)
_RECHECK_INTERVAL_S = 1.0

_HEALTH_SERVICE = "grpc.health.v1.Health"
_REFLECTION_SERVICE = "grpc.reflection.v1alpha.ServerReflection"
SERVICES_BY_ROLE: Mapping[Role, frozenset[str]] = {
    Role.SERVER: frozenset(),
    Role.WORKER: frozenset({_HEALTH_SERVICE, "neurofed.v1.FleetService"}),
    Role.OPERATOR: frozenset(
        {_HEALTH_SERVICE, _REFLECTION_SERVICE, "neurofed.v1.ControlService", "neurofed.v1.MonitorService"}
    ),
    Role.VIEWER: frozenset({_HEALTH_SERVICE, _REFLECTION_SERVICE, "neurofed.v1.MonitorService"}),
}
"""The services that each role can call. Other services are refused."""

Context = grpc.aio.ServicerContext[Any, Any]


@dataclass(eq=False, slots=True)
class _OpenCall:
    """An open call."""

    peer: Peer
    work: asyncio.Future[Any]
    refusal: str = ""


class AccessGuard(grpc.aio.ServerInterceptor):
    """Refuses calls that the caller's certificate does not allow. Ends open calls when it expires or is revoked.

    Args:
        revoked: the revoked certificates.

    Attributes:
        users: the operators and viewers, by role and name, with the certificate of their last call.
    """

    def __init__(self, revoked: RevocationList) -> None:
        self.users: dict[tuple[str, str], Peer] = {}
        self._revoked = revoked
        self._open: set[_OpenCall] = set()

    async def intercept_service(
        self, continuation: Callable[[Any], Awaitable[Any]], handler_call_details: grpc.HandlerCallDetails
    ) -> Any:
        """Add the check to a handler."""
        handler = await continuation(handler_call_details)
        service = handler_call_details.method.strip("/").rpartition("/")[0]
        return handler and self._wrap_handler(handler, service)

    async def watch(self) -> None:
        """Until cancelled, end open calls whose certificate was revoked or has expired."""
        while True:
            await asyncio.sleep(_RECHECK_INTERVAL_S)
            self.end_invalid_calls()

    def end_invalid_calls(self) -> None:
        """End the open calls whose certificate is not valid any more."""
        for call in list(self._open):
            call.refusal = self._check_validity(call.peer)
            if call.refusal:
                _LOG.warning("%s; the call was ended", call.refusal)
                call.work.cancel()

    def _wrap_handler(self, handler: Any, service: str) -> Any:
        async def behaviour(request: object, context: Context) -> object:
            peer = await self._admit(service, context)
            call = _OpenCall(peer, asyncio.ensure_future(call_handler(handler, request, context)))
            self._open.add(call)
            try:
                return await call.work
            except asyncio.CancelledError:
                if not call.refusal:
                    raise
                await context.abort(grpc.StatusCode.PERMISSION_DENIED, call.refusal)
            finally:
                self._open.discard(call)

        return replace_behaviour(handler, behaviour)

    async def _admit(self, service: str, context: Context) -> Peer:
        peer = identify_caller(context)
        if peer is None:
            refusal = "the caller's certificate has no role and name: create one with `neurofed provision`"
        else:
            refusal = self._check_validity(peer)
            if not refusal and service not in SERVICES_BY_ROLE[peer.role]:
                roles = (
                    " or ".join(role for role, services in SERVICES_BY_ROLE.items() if service in services) or "no role"
                )
                refusal = f"{peer} may not call {service}: use a certificate with the role {roles}"
        if refusal or peer is None:
            _LOG.warning("refused a call of %s from %s: %s", service, context.peer(), refusal)
            await context.abort(grpc.StatusCode.PERMISSION_DENIED, refusal)
        if peer.role is not Role.WORKER:
            self.users[peer.role, peer.name] = peer
        return peer

    def _check_validity(self, peer: Peer) -> str:
        """Why a certificate is not valid; empty if it is valid."""
        if self._revoked.covers(peer):
            serial = peer.first_serial or peer.serial
            return f"the certificate {serial} of {peer} is revoked: ask the operator for a new one"
        if peer.expired:
            return f"the certificate {peer.serial} of {peer} has expired: ask the operator to renew it"
        return ""

"""Lets a request change something only once, although it arrives several times."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field
from typing import Final

from starlette.datastructures import Headers
from starlette.types import ASGIApp, Message, Receive, Scope, Send

KEY_HEADER: Final = "idempotency-key"
_MAX_KEYS: Final = 256
_MAX_ANSWER_BYTES: Final = 1 << 16
"""The answer to a change is short. Longer ones, such as predictions, change nothing."""


@dataclass(slots=True)
class _Request:
    lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    answer: list[Message] = field(default_factory=list)


class AnswerRepeats:
    """Repeats the answer to a POST whose header `Idempotency-Key` and address have already succeeded.

    A caller that got no answer cannot know whether its change was made, so it sends the request again. `AccessControl`
    must be in front of this.
    """

    def __init__(self, app: ASGIApp) -> None:
        self._app = app
        self._requests: dict[tuple[str, str, bytes], _Request] = {}

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Serve one request."""
        key = Headers(scope=scope).get(KEY_HEADER) if scope.get("method") == "POST" else None
        if not key:
            await self._app(scope, receive, send)
            return
        request = self._requests.setdefault((key, scope["path"], scope["query_string"]), _Request())
        if len(self._requests) > _MAX_KEYS:
            del self._requests[next(iter(self._requests))]
        async with request.lock:
            answer = request.answer or await self._collect_answer(scope, receive)
            if answer[0]["status"] < 300 and sum(len(one.get("body", b"")) for one in answer) <= _MAX_ANSWER_BYTES:
                request.answer = answer
        for message in answer:
            await send(dict(message))  # the callers above replace its headers

    async def _collect_answer(self, scope: Scope, receive: Receive) -> list[Message]:
        answer: list[Message] = []

        async def collect(message: Message) -> None:
            answer.append(message)

        await self._app(scope, receive, collect)
        return answer

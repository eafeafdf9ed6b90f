"""Wraps gRPC's handlers of all four kinds, for the interceptors that check a caller."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from typing import Any

import grpc


def get_behaviour(handler: Any) -> Any:
    """The function that answers a handler's calls."""
    return handler.unary_unary or handler.unary_stream or handler.stream_unary or handler.stream_stream


def replace_behaviour(handler: Any, behaviour: Callable[..., Any]) -> Any:
    """A handler of the same kind and messages, whose calls `behaviour` answers."""
    kinds = {
        (False, False): grpc.unary_unary_rpc_method_handler,
        (False, True): grpc.unary_stream_rpc_method_handler,
        (True, False): grpc.stream_unary_rpc_method_handler,
        (True, True): grpc.stream_stream_rpc_method_handler,
    }
    return kinds[handler.request_streaming, handler.response_streaming](
        behaviour, request_deserializer=handler.request_deserializer, response_serializer=handler.response_serializer
    )


async def call_handler(handler: Any, request: object, context: grpc.aio.ServicerContext[Any, Any]) -> object:
    """Call a handler of a server in an event loop."""
    result = get_behaviour(handler)(request, context)
    if inspect.isasyncgen(result):
        async for response in result:
            await context.write(response)
        return None
    return await result

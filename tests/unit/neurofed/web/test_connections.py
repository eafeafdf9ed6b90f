"""The HTTP server ends silent connections, but no slow answer."""

import asyncio

import pytest
from starlette.responses import Response

from neurofed.web import connections

PAUSE_S = 0.3
REQUEST = b"GET / HTTP/1.1\r\nhost: a\r\n\r\n"
BODY = b"x" * (8 << 20)


async def answer_slowly(scope, receive, send):
    await asyncio.sleep(2 * PAUSE_S)
    await Response(BODY)(scope, receive, send)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("first", "later"),
    [
        (b"", b""),
        (REQUEST[:9], b""),
        (REQUEST, REQUEST[:9]),
        (b"POST / HTTP/1.1\r\nhost: a\r\ncontent-length: 9\r\n\r\n", b"half"),
    ],
)
def test_a_silent_caller_is_disconnected_after_its_whole_answer(first, later, monkeypatch):
    monkeypatch.setattr(connections, "PAUSE_S", PAUSE_S)

    async def read_until_closed():
        port = connections.HttpPort("127.0.0.1", 0, None)
        reader, writer = await asyncio.open_connection("127.0.0.1", port.number)
        writer.write(first)
        serving = asyncio.create_task(port.serve(answer_slowly))
        if later:
            assert b"\r\ndate: " in await reader.readuntil(b"\r\n\r\n")
            writer.write(later)
            await asyncio.sleep(2 * PAUSE_S)
        rest = await asyncio.wait_for(reader.read(), 30)
        writer.close()
        serving.cancel()
        await asyncio.wait({serving})
        await port.close()
        return len(rest)

    assert asyncio.run(read_until_closed()) == (len(BODY) if later else 0)

"""The installer's download goes on while bytes flow, and ends when they stop."""

import asyncio
import socket
import threading

import pytest

from server.boards import downloads

BODY = bytes(6_000_000)
"""More than the kernel's buffers take."""


@pytest.mark.slow
@pytest.mark.parametrize("bytes_per_s", [400_000, 0])
def test_only_a_stalled_download_is_given_up(monkeypatch, bytes_per_s):
    """At that rate, a chunk takes 0.16 s. A third of a full send buffer would take over 3 s."""
    monkeypatch.setattr(downloads, "_CHUNK_S", 2.0)
    ended = threading.Event()

    def read_slowly(board):
        while not ended.wait(0.05):
            if bytes_per_s:
                board.recv(bytes_per_s // 20)

    async def send(connection):
        _, writer = await asyncio.open_connection(sock=connection)
        sending = asyncio.create_task(downloads._respond(writer, "200 OK", BODY))
        done, _ = await asyncio.wait([sending], timeout=4 if bytes_per_s else 60)
        writer.transport.abort()
        return sending.exception() if done else None

    with socket.create_server(("127.0.0.1", 0)) as server, socket.socket() as board:
        board.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 16)
        board.connect(server.getsockname())
        (reader := threading.Thread(target=read_slowly, args=[board])).start()
        try:
            error = asyncio.run(send(server.accept()[0]))
        finally:
            ended.set()
            reader.join()
    assert isinstance(error, TimeoutError) is (not bytes_per_s)

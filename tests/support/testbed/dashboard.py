"""What an open dashboard and Prometheus ask of an aggregator."""

from __future__ import annotations

import contextlib
import http.client
import threading
from collections.abc import Iterator

_TIMEOUT_S = 600.0


def fetch(address: str, route: str) -> bytes:
    """The answer to a request, which must succeed."""
    with contextlib.closing(http.client.HTTPConnection(address, timeout=_TIMEOUT_S)) as connection:
        connection.request("GET", route)
        answer = connection.getresponse()
        content = answer.read()
    if answer.status != http.HTTPStatus.OK:
        raise RuntimeError(f"{route} has answered {answer.status}: {content[:300]!r}")
    return content


@contextlib.contextmanager
def keep_open(address: str, run_id: str) -> Iterator[list[int]]:
    """Read a run's live updates, also after a restart. Gives a list with the size of each connection's first one."""
    first_sizes: list[int] = []
    is_closed = threading.Event()

    def read() -> None:
        with contextlib.closing(http.client.HTTPConnection(address, timeout=_TIMEOUT_S)) as connection:
            connection.request("GET", f"/api/runs/{run_id}/events")
            updates = (line for line in connection.getresponse() if line.startswith(b"data: "))
            for number, update in enumerate(updates):
                first_sizes.extend([] if number else [len(update)])
                if is_closed.is_set():
                    return

    def follow() -> None:
        while not is_closed.wait(0.2):
            with contextlib.suppress(OSError, http.client.HTTPException):
                read()

    threading.Thread(target=follow, daemon=True).start()
    try:
        yield first_sizes
    finally:
        is_closed.set()

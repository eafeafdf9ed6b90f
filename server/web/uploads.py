"""Answers for a file that an operator uploads on the page.

The model runs in a child process, `server.web.upload_process`. Building a network uses torch's random generator, which
belongs to the rounds. And only a process can be stopped when a file needs too much time or memory.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import sys
import tempfile
import time
from pathlib import Path
from typing import Final

from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import Response

from neuro_engine.nesting import parse_json
from neurofed import units
from neurofed.errors import ConfigError
from neurofed.storage.temporary import make_temporary_folder
from neurofed.system.memory import available_bytes
from neurofed.web.routes import read_body
from workloads.prediction.endings import is_ending

MAX_BYTES: Final = 32 << 20
"""The largest file, as at a board's port for predictions."""
UPLOAD_S: Final = 60.0
ANSWER_S: Final = 120.0
IDLE_S: Final = 120.0
"""The process waits this long for the next file, because loading torch takes longer than most answers."""
MIN_FREE_BYTES: Final = 600 << 20
"""For torch, a network and a file."""


class UploadPredictor:
    """Applies a run's current model to one uploaded file at a time."""

    def __init__(self) -> None:
        self._lock = asyncio.Lock()
        self._child: _Child | None = None

    async def answer(self, request: Request, run_folder: Path) -> Response:
        """The answer for the body of a request, whose parameter `name` is the name of the file.

        Raises:
            ConfigError: if the file is empty, or its name has no ending.
            HTTPException: if another file is being answered, or this one exceeds a limit.
        """
        ending = _read_ending(request.query_params.get("name", ""))
        if self._lock.locked():
            raise HTTPException(429, "the aggregator is answering another upload; try again in a moment")
        async with self._lock:
            content = await read_body(request, MAX_BYTES, UPLOAD_S)
            if not content:
                raise ConfigError("the file is empty; choose an image, a video or a recording")
            if self._child is None or self._child.has_ended():
                self._child = await _Child.start()
            status, body = await self._child.ask(run_folder.absolute(), ending, content)
        # To compress the images again would block the event loop, which the workers share
        return Response(body, status, {"content-encoding": "identity"}, "application/json")


def _read_ending(name: str) -> str:
    ending = Path(name).suffix.lower()
    if not is_ending(ending):
        raise ConfigError(f"the file's name {name[:100]!r} needs an ending that says what it is, such as .jpg or .mp4")
    return ending


class _Child:
    """The process that answers. Its temporary folder ends with it, so a file does not outlast a killed process."""

    def __init__(self, process: asyncio.subprocess.Process, folder: tempfile.TemporaryDirectory[str]) -> None:
        self._process, self._folder = process, folder
        self._needed_until_s = time.monotonic() + ANSWER_S
        self._watcher = asyncio.create_task(self._stop_when_idle())
        self._is_stopped = False

    @classmethod
    async def start(cls) -> _Child:
        """Start the process, unless that would take the memory which the rounds need."""
        if (free_bytes := available_bytes()) < MIN_FREE_BYTES:
            raise HTTPException(
                503,
                f"an answer needs {units.data(MIN_FREE_BYTES)} of memory, but the aggregator has "
                f"{units.data(free_bytes)} left; give it more, or use `neurofed predict`",
            )
        folder = make_temporary_folder()
        process = await asyncio.create_subprocess_exec(
            *(sys.executable, "-P", "-m", "server.web.upload_process"),  # -P: a user may have a file server.py
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
            env={**os.environ, "OMP_NUM_THREADS": "1", "OPENBLAS_NUM_THREADS": "1", "TMPDIR": folder.name},
            start_new_session=True,  # Ctrl-C in a terminal is for the aggregator
        )
        return cls(process, folder)

    def has_ended(self) -> bool:
        return self._is_stopped or self._process.returncode is not None

    async def ask(self, run_folder: Path, ending: str, content: bytes) -> tuple[int, bytes]:
        """The status and the JSON body of the answer for a file."""
        self._needed_until_s = time.monotonic() + ANSWER_S + IDLE_S
        try:
            async with asyncio.timeout(ANSWER_S):
                answer = await self._exchange(run_folder, ending, content)
        except TimeoutError:
            await self._stop()
            reason = f"the answer took longer than {ANSWER_S:g} s; use a smaller file, or `neurofed predict`"
            raise HTTPException(504, reason) from None
        except (asyncio.IncompleteReadError, ConnectionError):
            await self._stop()
            reason = "the prediction crashed or ran out of memory; use a smaller file, or see the aggregator's log"
            raise HTTPException(500, reason) from None
        except asyncio.CancelledError:
            await self._stop()
            raise
        self._needed_until_s = time.monotonic() + IDLE_S
        return answer

    async def _exchange(self, run_folder: Path, ending: str, content: bytes) -> tuple[int, bytes]:
        requests, answers = self._process.stdin, self._process.stdout
        assert requests
        assert answers
        requests.write(json.dumps([str(run_folder), ending, len(content)]).encode() + b"\n")
        requests.write(content)
        await requests.drain()
        status, size_bytes = parse_json(await answers.readuntil())
        return status, await answers.readexactly(size_bytes)

    async def _stop_when_idle(self) -> None:
        try:
            while not self.has_ended() and time.monotonic() < self._needed_until_s:
                await asyncio.sleep(1.0)
        finally:  # also when the aggregator ends
            await self._stop()

    async def _stop(self) -> None:
        self._is_stopped = True
        with contextlib.suppress(ProcessLookupError):
            self._process.kill()
        await self._process.wait()
        self._folder.cleanup()

"""The routes of a board's page. docs/how-to/watch-a-camera.md lists them."""

from __future__ import annotations

import asyncio
import json
from collections import deque
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from starlette.applications import Starlette
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import JSONResponse, Response
from starlette.routing import Route

from neurofed.errors import ConfigError, DataError, RunStateError
from neurofed.web.routes import ERROR_HANDLERS, build_page_routes, read_body
from worker.camera import BoardCamera, CameraAnswer
from worker.page.guesses import Guesses
from worker.page.labels import Labeller
from worker.page.previews import make_preview
from worker.page.progress import LabelProgress
from worker.serving.model import ModelInfo, ServedModel
from workloads.data.camera.crop import parse_crop
from workloads.data.camera.limits import KEEP_MAX_FILES
from workloads.data.camera.snapshots import IMAGE_ENDING
from workloads.prediction import FileInput, Prediction

STATIC: Final = Path(__file__).with_name("static")
_MAX_BODY_BYTES: Final = 1 << 20
_MAX_FRAMES: Final = 1000
"""Most waiting frames that the page shows at once."""
_TOP: Final = 3
_SHOWN_ANSWERS: Final = 4
"""So many of the last live frames can still be fetched and kept."""


@dataclass(frozen=True, slots=True)
class Board:
    """What the page shows and changes.

    Attributes:
        name: the worker's name.
        data: name of the private data.
        model: the models in use.
        labeller: has the waiting frames and the classes.
        guesses: the model's guesses for these frames.
        progress: counts the new labels.
        camera: None if another program keeps the frames.
    """

    name: str
    data: str
    model: ServedModel
    labeller: Labeller
    guesses: Guesses
    progress: LabelProgress
    camera: BoardCamera | None = None


def build_app(board: Board) -> Starlette:
    """The application without access control, which `AccessControl` adds. Plain functions run in threads."""
    page = _Page(board)
    changes = {
        "label": page.label,
        "discard": page.discard,
        "undo": page.undo,
        "classes": page.add_class,
        "keep": page.keep,
        "crop": page.crop,
    }
    routes = [
        *build_page_routes(STATIC),
        Route("/api/board", page.describe),
        Route("/api/live/{number:int}", page.send_live_frame),
        Route("/api/frames/{name}", page.send_frame),
        *(Route(f"/api/{name}", _take_json(change), methods=["POST"]) for name, change in changes.items()),
    ]
    return Starlette(routes=routes, exception_handlers=ERROR_HANDLERS)


class _Page:
    def __init__(self, board: Board) -> None:
        self._board = board
        self._labeller = board.labeller
        self._shown = deque[CameraAnswer](maxlen=_SHOWN_ANSWERS)

    def describe(self, _: Request) -> Response:
        board = self._board
        model = self._find_model()
        waiting = self._labeller.list_waiting()
        guesses = board.guesses.collect(waiting[:_MAX_FRAMES])
        step = self._labeller.get_last_step()
        try:
            sizes = self._labeller.count_examples()
            problem = ""
            labels = model and board.progress.describe(self._labeller.list_examples(), model.run, model.round_number)
        except ConfigError as error:
            sizes = {}
            problem = str(error)
            labels = None
        known = self._list_model_classes()
        problems = (problem, board.model.describe_problem(), board.camera and board.camera.keep_problem)
        return JSONResponse(
            {
                "name": board.name,
                "data": board.data,
                "model": model and {"run": model.run, "round": model.round_number},
                "camera": board.camera and self._describe_camera(board.camera),
                "classes": [
                    {"name": name, "examples": sizes.get(name, 0), "in_model": name in known}
                    for name in sorted({*sizes, *known}, key=lambda name: (name.casefold(), name))
                ],
                "labels": labels,
                "waiting": len(waiting),
                "max_waiting": KEEP_MAX_FILES,
                "frames": [{"name": path.name, "guess": _view(guesses.get(path), 1)} for path in waiting[:_MAX_FRAMES]],
                "last_step": step and {"number": step.number, "class": step.label, "frames": len(step.frames)},
                "problems": [text for text in problems if text],
            }
        )

    def send_live_frame(self, request: Request) -> Response:
        answer = self._find_shown(request.path_params["number"])
        return Response(self._require_camera().encode_preview(answer), media_type="image/jpeg")

    def send_frame(self, request: Request) -> Response:
        name = request.path_params["name"]
        try:
            path = next(path for path in self._labeller.list_waiting() if path.name == name)
            is_whole = "whole" in request.query_params and path.suffix == IMAGE_ENDING
            content, media_type = (path.read_bytes(), "image/jpeg") if is_whole else make_preview(path)
        except (StopIteration, OSError, DataError):
            raise HTTPException(404, "no readable frame of this name waits for a label") from None
        return Response(content, media_type=media_type)

    def label(self, fields: dict[str, Any]) -> None:
        self._labeller.label(_get_frames(fields), _get_field(fields, "class", str), self._list_model_classes())

    def discard(self, fields: dict[str, Any]) -> None:
        self._labeller.discard(_get_frames(fields))

    def undo(self, fields: dict[str, Any]) -> None:
        self._labeller.undo(_get_field(fields, "number", int))

    def add_class(self, fields: dict[str, Any]) -> None:
        self._labeller.add_class(_get_field(fields, "class", str), self._list_model_classes())

    def keep(self, fields: dict[str, Any]) -> None:
        self._require_camera().keep(self._find_shown(_get_field(fields, "number", int)), always=True)

    def crop(self, fields: dict[str, Any]) -> None:
        self._require_camera().set_crop(parse_crop(fields.get("crop")))

    def _describe_camera(self, camera: BoardCamera) -> dict[str, Any]:
        fields = {"name": camera.name, "problem": camera.problem, "crop": camera.crop, "live": None}
        if not (answer := camera.newest):
            return fields
        if not self._shown or self._shown[-1] is not answer:
            self._shown.append(answer)
        time = answer.taken.isoformat(timespec="milliseconds")
        live = {"number": _number(answer), "time": time, "answer": _view(answer.prediction, _TOP)}
        if answer.snapshot is None:
            live["awaits_action"] = True
        return {**fields, "live": live}

    def _find_shown(self, number: int) -> CameraAnswer:
        if answer := next((answer for answer in tuple(self._shown) if _number(answer) == number), None):
            return answer
        raise RunStateError("this live frame is gone: try again with the next one")

    def _require_camera(self) -> BoardCamera:
        if self._board.camera is None:
            raise ConfigError("this worker has no camera: start it with --camera")
        return self._board.camera

    def _find_model(self) -> ModelInfo | None:
        try:
            return self._board.model.find(self._board.data)
        except ConfigError:
            return None

    def _list_model_classes(self) -> tuple[str, ...]:
        reading = model.predictor.reading if (model := self._find_model()) else None
        return reading.classes if isinstance(reading, FileInput) else ()


def _number(answer: CameraAnswer) -> int:
    return round(1000 * answer.live.arrived_s)


def _view(prediction: Prediction | None, top: int) -> dict[str, Any] | None:
    if prediction is None:
        return None
    return {key: value for key, value in prediction.view("", top).items() if key not in ("modelled", "png")}


def _take_json(change: Callable[[dict[str, Any]], None]) -> Callable[[Request], Awaitable[Response]]:
    async def handle(request: Request) -> Response:
        try:
            fields = json.loads(await read_body(request, _MAX_BODY_BYTES))
        except (ValueError, RecursionError):
            fields = None
        if not isinstance(fields, dict):
            raise ConfigError("the request's content is not a JSON object")
        await asyncio.to_thread(change, fields)
        return JSONResponse({"done": True})

    return handle


def _get_field(fields: dict[str, Any], name: str, kind: type) -> Any:
    if type(value := fields.get(name)) is not kind:
        raise ConfigError(f"{name}: expected a value of the type {kind.__name__}, got {repr(value)[:100]}")
    return value


def _get_frames(fields: dict[str, Any]) -> list[str]:
    frames: list[str] = _get_field(fields, "frames", list)
    if not frames or not all(isinstance(name, str) for name in frames):
        raise ConfigError("frames: expected a list with names of waiting frames")
    return frames

"""The routes of a board's page."""

from __future__ import annotations

import asyncio
import math
import re
from collections import deque
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from starlette.applications import Starlette
from starlette.exceptions import HTTPException
from starlette.middleware import Middleware
from starlette.requests import Request
from starlette.responses import JSONResponse, Response
from starlette.routing import Route

from neuro_engine.nesting import parse_json
from neurofed.errors import ConfigError, DataError, RunStateError
from neurofed.events.summary import one_line
from neurofed.units import format_quantity
from neurofed.web.effects import Choice, Effect
from neurofed.web.repeats import AnswerRepeats
from neurofed.web.routes import ERROR_HANDLERS, build_page_routes, read_body
from worker.camera import BoardCamera, CameraAnswer
from worker.page.guesses import Guesses
from worker.page.labels import Labeller, Step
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
"""Most frames or examples that the page shows at once."""
_TOP: Final = 3
_SHOWN_ANSWERS: Final = 4
"""So many of the last live frames can still be fetched and kept."""
_Change = Callable[[dict[str, Any], str], dict[str, Any] | None]
"""Takes the fields of a request and the person who sends it, and may return some for the answer."""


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
        get_refusal: returns why a continual run has refused its last training cycle; empty if none has.
    """

    name: str
    data: str
    model: ServedModel
    labeller: Labeller
    guesses: Guesses
    progress: LabelProgress
    camera: BoardCamera | None = None
    get_refusal: Callable[[], str] = str


def build_app(board: Board) -> Starlette:
    """The application without access control, which `AccessControl` adds. Plain functions run in threads."""
    page = _Page(board)
    changes: dict[str, _Change] = {
        "label": page.label,
        "discard": page.discard,
        "undo": page.undo,
        "classes": page.add_class,
        "relabel": page.relabel,
        "delete": page.delete,
        "rename-class": page.rename_class,
        "delete-class": page.delete_class,
        "keep": page.keep,
        "crop": page.crop,
    }
    routes = [
        *build_page_routes(STATIC),
        Route("/api/board", page.describe),
        Route("/api/live/{number:int}", page.send_live_frame),
        Route("/api/frames/{name}", page.send_frame),
        Route("/api/example", page.send_example),
        Route("/api/delete-class/effect", page.foresee_class_deletion),
        *(Route(f"/api/{name}", _take_json(change), methods=["POST"]) for name, change in changes.items()),
    ]
    return Starlette(routes=routes, middleware=[Middleware(AnswerRepeats)], exception_handlers=ERROR_HANDLERS)


class _Page:
    def __init__(self, board: Board) -> None:
        self._board = board
        self._labeller = board.labeller
        self._shown = deque[CameraAnswer](maxlen=_SHOWN_ANSWERS)

    def describe(self, request: Request) -> Response:
        board = self._board
        model = self._find_model()
        waiting = self._labeller.list_waiting()
        step = self._labeller.get_last_step(request.state.caller.person)
        try:
            sizes = self._labeller.count_examples()
            problem = ""
            labels = model and board.progress.describe(
                self._labeller.list_examples(), model.run, model.round_number, model.classes
            )
        except ConfigError as error:
            sizes = {}
            problem = str(error)
            labels = None
        known = self._list_model_classes()
        names = sorted({*sizes, *known}, key=lambda name: (name.casefold(), name))
        keys = self._labeller.keys.assign(names)
        reviewed = request.query_params.get("class", "")
        if reviewed in names and not problem:
            shown = self._describe_examples(reviewed, _get_offset(request))
        else:
            shown = self._describe_waiting(waiting, _get_offset(request))
        problems = (problem, board.model.describe_problem(), board.camera and board.camera.keep_problem)
        return JSONResponse(
            {
                "name": board.name,
                "data": board.data,
                "model": model and {"run": model.run, "round": model.round_number},
                "camera": board.camera and self._describe_camera(board.camera),
                "classes": [
                    {"name": name, "examples": sizes.get(name, 0), "in_model": name in known, "key": keys.get(name)}
                    for name in dict.fromkeys([*keys, *names])
                ],
                "labels": labels,
                "refusal": _describe_refusal(board.get_refusal()),
                "waiting": len(waiting),
                "max_waiting": KEEP_MAX_FILES,
                **shown,
                "last_step": step and _describe_step(step),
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

    def send_example(self, request: Request) -> Response:
        try:
            path = self._labeller.find_example(request.query_params.get("path", ""))
            content, media_type = make_preview(path, is_large="whole" in request.query_params)
        except (RunStateError, OSError, DataError):
            raise HTTPException(404, "no readable example has this path") from None
        return Response(content, media_type=media_type)

    def foresee_class_deletion(self, request: Request) -> Response:
        label = request.query_params.get("class", "")
        examples = format_quantity(self._labeller.count_deletable(label), "example")
        paragraphs = [f"This board no longer trains on its {examples}. Undo brings the class back."]
        if label in self._list_model_classes():
            paragraphs.append("The deployed model can still answer with this class, so its name stays in the list.")
        return Effect(f"Delete the class {label}?", paragraphs, [Choice("Delete")]).to_response()

    def label(self, fields: dict[str, Any], person: str) -> None:
        frames, label = _get_frames(fields), _get_field(fields, "class", str)
        self._labeller.label(frames, label, self._list_model_classes(), person)

    def discard(self, fields: dict[str, Any], person: str) -> None:
        self._labeller.discard(_get_frames(fields), person)

    def undo(self, fields: dict[str, Any], person: str) -> None:
        self._labeller.undo(_get_field(fields, "number", int), person)

    def add_class(self, fields: dict[str, Any], _person: str) -> None:
        self._labeller.add_class(_get_field(fields, "class", str), self._list_model_classes())

    def relabel(self, fields: dict[str, Any], person: str) -> None:
        paths, label = _get_frames(fields), _get_field(fields, "class", str)
        self._labeller.relabel(paths, label, self._list_model_classes(), person)

    def delete(self, fields: dict[str, Any], person: str) -> None:
        self._labeller.delete(_get_frames(fields), person)

    def rename_class(self, fields: dict[str, Any], person: str) -> None:
        label, name = _get_field(fields, "class", str), _get_field(fields, "name", str)
        self._labeller.rename_class(label, name, self._list_model_classes(), person)

    def delete_class(self, fields: dict[str, Any], person: str) -> None:
        self._labeller.delete_class(_get_field(fields, "class", str), self._list_model_classes(), person)

    def keep(self, fields: dict[str, Any], _person: str) -> dict[str, Any]:
        path = self._require_camera().keep(self._find_shown(_get_field(fields, "number", int)), always=True)
        return {"frame": path and path.name}

    def crop(self, fields: dict[str, Any], _person: str) -> None:
        self._require_camera().set_crop(parse_crop(fields.get("crop")))

    def _describe_waiting(self, waiting: list[Path], offset: int) -> dict[str, Any]:
        view = _describe_view(None, len(waiting), offset)
        shown = waiting[view["offset"] :][:_MAX_FRAMES]
        guesses = self._board.guesses.collect(shown, f"/{view['offset']}")
        return {"view": view, "frames": [{"name": path.name, "guess": _view(guesses.get(path), 1)} for path in shown]}

    def _describe_examples(self, label: str, offset: int) -> dict[str, Any]:
        files = self._labeller.list_class(label)
        guesses = self._board.guesses.collect(files.values(), label) if label in self._list_model_classes() else {}
        view = _describe_view(label, len(files), offset) | {"guessed": len(guesses)}
        names = sorted(files, key=lambda name: _rate_label(guesses.get(files[name]), label))
        shown = names[view["offset"] :][:_MAX_FRAMES]
        return {"view": view, "frames": [{"name": name, "guess": _view(guesses.get(files[name]), 1)} for name in shown]}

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
        reading = model.predictor.input_spec if (model := self._find_model()) else None
        return reading.classes if isinstance(reading, FileInput) else ()


def _describe_view(label: str | None, total: int, offset: int) -> dict[str, Any]:
    if offset >= total:  # the last page was labelled away
        offset = max(total - 1, 0) // _MAX_FRAMES * _MAX_FRAMES
    return {"class": label, "total": total, "offset": offset, "page_size": _MAX_FRAMES}


def _describe_refusal(reason: str) -> dict[str, str] | None:
    effect = "The last training was refused, so the newest labels are not in the model."
    return (
        {"effect": f"{effect} A corrected label starts the next one.", "reason": one_line(reason)} if reason else None
    )


def _describe_step(step: Step) -> dict[str, Any]:
    return {"number": step.number, "kind": step.kind, "class": step.label, "frames": len(step.moves)}


def _rate_label(guess: Prediction | None, label: str) -> float:
    """By how much the model prefers an example's label to the best other class. Without a guess, it comes last."""
    if guess is None:
        return math.inf
    confidences = dict(guess.scores)
    own = confidences.pop(label, 0.0)
    return own - max(confidences.values(), default=1.0)


def _get_offset(request: Request) -> int:
    text = request.query_params.get("offset", "0")
    if not re.fullmatch(r"[0-9]{1,9}", text):
        raise ConfigError(f"offset: expected a whole number from 0, got {text[:100]!r}")
    return int(text)


def _number(answer: CameraAnswer) -> int:
    return round(1000 * answer.live.arrived_s)


def _view(prediction: Prediction | None, top: int) -> dict[str, Any] | None:
    if prediction is None:
        return None
    return {key: value for key, value in prediction.view("", top).items() if key not in ("modelled", "png")}


def _take_json(change: _Change) -> Callable[[Request], Awaitable[Response]]:
    async def handle(request: Request) -> Response:
        try:
            fields = parse_json(await read_body(request, _MAX_BODY_BYTES))
        except ValueError:
            fields = None
        if not isinstance(fields, dict):
            raise ConfigError("the request's content is not a JSON object")
        answer = await asyncio.to_thread(change, fields, request.state.caller.person)
        return JSONResponse({"done": True, **(answer or {})})

    return handle


def _get_field(fields: dict[str, Any], name: str, kind: type) -> Any:
    if type(value := fields.get(name)) is not kind:
        raise ConfigError(f"{name}: expected a value of the type {kind.__name__}, got {repr(value)[:100]}")
    return value


def _get_frames(fields: dict[str, Any]) -> list[str]:
    frames: list[str] = _get_field(fields, "frames", list)
    if not frames or not all(isinstance(name, str) for name in frames):
        raise ConfigError("frames: expected a list with names of waiting frames, or with paths of examples")
    return frames

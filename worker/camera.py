"""A worker's own camera (`--camera`): the model in use answers for it, and frames that need a label are kept."""

from __future__ import annotations

import json
import logging
import threading
import time
from collections.abc import Callable
from datetime import datetime
from pathlib import Path
from typing import Final, NamedTuple, Self

from neuro_engine.nesting import parse_json
from neurofed.errors import ConfigError, NeuroFedError, StorageError
from neurofed.storage.files import write_atomically
from neurofed.storage.temporary import temporary_file
from worker.serving.model import ModelInfo, ServedModel
from workloads.data.camera.address import CameraAddress
from workloads.data.camera.connection import LiveFrame
from workloads.data.camera.crop import WHOLE_FRAME, Crop, parse_crop
from workloads.data.camera.limits import KEEP_BELOW, KEEP_MAX_FILES, UNLABELLED_FOLDER
from workloads.data.camera.live import LiveCamera
from workloads.data.camera.snapshots import CameraFile, JpegEncoder
from workloads.data.camera.stillness import StillScene
from workloads.data.camera.unlabelled import UnlabelledFolder, list_unlabelled
from workloads.prediction import Prediction
from workloads.prediction.camera import IMAGE_EVERY_S, ModelInput, choose_window_s, needs_label, require_usable

_LOG = logging.getLogger(__name__)
SETTINGS_FILE: Final = "camera.json"
_RETRY_S: Final = 1.0
_CLOSE_S: Final = 5.0
_IMAGE_GAP_S: Final = IMAGE_EVERY_S / 4
_PREVIEW_SIDE: Final = 540
_PAUSE_FACTOR: Final = 2
"""Answers are at least this many times their CPU time apart, so that a slow board still trains."""


class CameraAnswer(NamedTuple):
    """A camera's image or clip, its last frame before the crop, and the answer. Without a model, that is None.

    Between actions, it has the newest frame with the clip of the last action. Before the first one, there is no clip.
    """

    snapshot: CameraFile | None
    live: LiveFrame
    taken: datetime
    prediction: Prediction | None
    model: ModelInfo | None


class BoardCamera:
    """Answers in a background thread while it is entered. No problem of camera, model or disk ends that.

    Args:
        address: the camera.
        model: the models in use.
        data: name of the private data whose model answers.
        folder: folder of that data.
        state_dir: keeps the crop.
        has_clips: returns whether the folder has videos. Until there is a model, that decides what is kept.
        window_s: the usual length of an action. With it, clips are kept also while the folder has none.

    Attributes:
        newest: the last answer; None while there are no frames.
        frames_problem: `keep_problem` for the aggregator, without the board's paths.
    """

    def __init__(
        self,
        address: CameraAddress,
        model: ServedModel,
        data: str,
        folder: Path,
        state_dir: Path,
        has_clips: Callable[[], bool],
        window_s: float | None = None,
    ) -> None:
        self.name = address.name
        self.newest: CameraAnswer | None = None
        self.frames_problem = ""
        self._unsaved: CameraAnswer | None = None
        self._waiting_frames = 0
        self._model = model
        self._data = data
        self._folder = folder
        self._has_clips = has_clips
        self._window_s = window_s
        self._answered: StillScene | None = None
        self._settings = state_dir / SETTINGS_FILE
        self._camera = LiveCamera(address, insists=True)
        self._camera.image_gap_s = _IMAGE_GAP_S
        self._camera.crop = self._read_crop()
        self._unlabelled: UnlabelledFolder | None = None
        self._previews = JpegEncoder(_PREVIEW_SIDE)
        self._notes: dict[str, str] = {}
        self._keep_lock = threading.Lock()
        self._preview_lock = threading.Lock()
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._answer_forever, name="camera answers", daemon=True)

    def __enter__(self) -> Self:
        self._camera.__enter__()
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        self._camera.__exit__()
        self._thread.join(_CLOSE_S)

    @property
    def crop(self) -> Crop:
        """The part of the frames that the model gets, and that is kept."""
        return self._camera.crop

    @property
    def problem(self) -> str:
        """Why there are no answers; empty if there are. It does not have the camera's address."""
        return self._notes.get("frames") or self._notes.get("model", "")

    @property
    def keep_problem(self) -> str:
        """Why no frames are kept; empty if they are."""
        return self._notes.get("keep", "")

    def get_waiting_frames(self) -> int:
        """The number of frames that waited for a label after the last answer."""
        return self._waiting_frames

    def set_crop(self, crop: Crop) -> None:
        """Crop the next frames, also after a restart.

        Raises:
            StorageError: if the crop cannot be stored. It is then not used.
        """
        write_atomically(self._settings, json.dumps({"crop": crop}).encode())
        self._camera.crop = crop

    def encode_preview(self, answer: CameraAnswer) -> bytes:
        """The whole frame of an answer, as JPEG."""
        with self._preview_lock:
            return self._previews.encode(answer.live._replace(crop=WHOLE_FRAME))

    def keep(self, answer: CameraAnswer, *, always: bool = False) -> Path | None:
        """Keep a frame for a label, as `UnlabelledFolder.add` does.

        Raises:
            NeuroFedError: if the folder cannot take it.
        """
        if answer.snapshot is None:
            raise ConfigError("the camera has seen no action yet: make one, and keep it then")
        if not self._folder.is_dir():  # a disk that is mounted later would hide the frames
            raise StorageError(f"the folder {self._folder} is missing: make it, or mount its disk")
        with self._keep_lock:
            if self._unlabelled is None:
                self._unlabelled = UnlabelledFolder(self._folder / UNLABELLED_FOLDER, KEEP_MAX_FILES, makes_room=True)
            is_unknown = bool(answer.prediction and answer.prediction.unknown)
            return self._unlabelled.add(answer.snapshot, answer.taken, always=always, is_unknown=is_unknown)

    def _read_crop(self) -> Crop:
        try:
            return parse_crop(parse_json(self._settings.read_bytes())["crop"])
        except (OSError, ValueError, TypeError, KeyError, ConfigError) as error:
            if not isinstance(error, FileNotFoundError):
                _LOG.warning(
                    "%s is damaged, so whole frames are used: crop them again on the board's page", self._settings
                )
            return WHOLE_FRAME

    def _answer_forever(self) -> None:
        while not self._stop.is_set():
            began_s = time.monotonic()
            began_cpu_s = time.thread_time()
            try:
                every_s = self._answer_once()
                if self._unsaved:  # else the problem would outlast its cause until another frame needs a label
                    self._keep_or_explain(self._unsaved)
            except Exception as error:  # such as a lack of memory beside the training
                self._note("model", f"the camera gets no answers: {error}")
                self.newest = None
                every_s = _RETRY_S
            self._waiting_frames = len(list_unlabelled(self._folder / UNLABELLED_FOLDER))
            self._stop.wait(
                began_s + max(every_s, _PAUSE_FACTOR * (time.thread_time() - began_cpu_s)) - time.monotonic()
            )

    def _answer_once(self) -> float:
        """Returns the time between the starts of this answer and the next."""
        model = self._find_model()
        snapshot, every_s = self._take(model)
        live = self._camera.newest
        self._note("frames", self._camera.problem and f"the camera sends no frames: {self._camera.problem}")
        if not live:
            self.newest = None
        elif snapshot:
            answer = CameraAnswer(snapshot, live, datetime.now().astimezone(), None, model)
            if not self._repeat_answer(answer, snapshot):
                self._answer_anew(answer, snapshot)
            return every_s or 0.0
        elif every_s is None:
            self._show_between_actions(live, model)
        return 0.0

    def _find_model(self) -> ModelInfo | None:
        try:
            return self._model.find(self._data)
        except ConfigError:
            return None

    def _take(self, model: ModelInfo | None) -> tuple[CameraFile | None, float | None]:
        """The next file if there is one, and the time between such files. That is None for actions."""
        window_s = None
        if model and model.predictor.finds_actions:
            return self._camera.take_action(model.predictor.clip_s, _RETRY_S), None
        if model:
            window_s = choose_window_s(ModelInput(model.predictor.input_spec.endings, model.predictor.clip_s), None)
            if self._window_s and not window_s:
                self._note("window", "--window has no effect, because the deployed model reads images")
        elif self._window_s or self._has_clips():
            return self._camera.take_action(self._window_s, _RETRY_S), None
        return self._camera.take(window_s, _RETRY_S), window_s or IMAGE_EVERY_S

    def _repeat_answer(self, answer: CameraAnswer, snapshot: CameraFile) -> bool:
        """Skip the network, if neither the model nor the scene has changed. Returns whether it was skipped."""
        last = self.newest
        if not last or not last.prediction or last.model != answer.model or last.live.crop != answer.live.crop:
            return False
        if not self._answered or not self._answered.is_shown_by(snapshot):
            return False
        self._model.activity.add_answer(last.prediction)
        self.newest = answer._replace(prediction=last.prediction)
        return True

    def _answer_anew(self, answer: CameraAnswer, snapshot: CameraFile) -> None:
        self._answered = None
        if answer.model:
            with temporary_file(snapshot.content, snapshot.ending) as file:
                prediction, used = self._model.predict(file, self._data)
            require_usable(prediction)
            answer = answer._replace(prediction=prediction, model=used)
            if snapshot.action_s is None:
                self._answered = StillScene(snapshot)
            else:
                self._note("answer", "")  # a repeated action is news too
            self._note(
                "answer", "unknown" if prediction.unknown else prediction.label or prediction.caption, logging.INFO
            )
        self._note("model", "")
        self.newest = answer
        if answer.prediction is None or needs_label(answer.prediction, KEEP_BELOW):
            self._keep_or_explain(answer)

    def _show_between_actions(self, live: LiveFrame, model: ModelInfo | None) -> None:
        last = self.newest
        if last and last.snapshot and last.snapshot.action_s is not None and bool(last.model) == bool(model):
            self.newest = last._replace(live=live)
        else:
            self.newest = CameraAnswer(None, live, datetime.now().astimezone(), None, None)

    def _keep_or_explain(self, answer: CameraAnswer) -> None:
        try:
            path = self.keep(answer)
        except NeuroFedError as error:
            cause = error.__cause__.strerror if isinstance(error.__cause__, OSError) else None
            problem = cause or "its folder cannot be used; the board's log says why"
            if not cause or problem != self.frames_problem:  # each failed write names another file
                self._note("keep", f"no frames are kept: {error}")
            self.frames_problem = problem
            self._unsaved = answer
            return
        if path or answer is self._unsaved:  # a skipped duplicate does not show that the disk works
            self._note("keep", "")
            self.frames_problem = ""
            self._unsaved = None

    def _note(self, subject: str, text: str, level: int = logging.WARNING) -> None:
        """Remember the state of a subject, and log it if it is new."""
        if text and text != self._notes.get(subject):
            _LOG.log(level, "camera %s: %s", self.name, text)
        self._notes[subject] = text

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

from neurofed.errors import ConfigError, NeuroFedError, StorageError
from neurofed.storage.files import write_atomically
from neurofed.storage.temporary import TemporaryFile
from worker.serving.model import ModelInfo, ServedModel
from workloads.data.camera.address import CameraAddress
from workloads.data.camera.connection import LiveFrame
from workloads.data.camera.crop import WHOLE_FRAME, Crop, parse_crop
from workloads.data.camera.limits import KEEP_BELOW, KEEP_MAX_FILES, UNLABELLED_FOLDER
from workloads.data.camera.live import LiveCamera
from workloads.data.camera.snapshots import CameraFile, JpegEncoder
from workloads.data.camera.unlabelled import UnlabelledFolder, list_unlabelled
from workloads.prediction import Prediction
from workloads.prediction.camera import IMAGE_EVERY_S, ModelInput, choose_window_s, needs_label, require_usable
from workloads.prediction.timeline import ASSUMED_CLIP_S

_LOG = logging.getLogger(__name__)
SETTINGS_FILE: Final = "camera.json"
_RETRY_S: Final = 1.0
_CLOSE_S: Final = 5.0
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

    Attributes:
        newest: the last answer; None while there are no frames.
    """

    def __init__(
        self,
        address: CameraAddress,
        model: ServedModel,
        data: str,
        folder: Path,
        state_dir: Path,
        has_clips: Callable[[], bool],
    ) -> None:
        self.name = address.name
        self.newest: CameraAnswer | None = None
        self._waiting_frames = 0
        self._model = model
        self._data = data
        self._folder = folder
        self._has_clips = has_clips
        self._settings = state_dir / SETTINGS_FILE
        self._camera = LiveCamera(address, insists=True)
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
            self._unlabelled = self._unlabelled or UnlabelledFolder(self._folder / UNLABELLED_FOLDER, KEEP_MAX_FILES)
            return self._unlabelled.add(answer.snapshot, answer.taken, always=always)

    def _read_crop(self) -> Crop:
        try:
            return parse_crop(json.loads(self._settings.read_bytes())["crop"])
        except (OSError, ValueError, TypeError, KeyError, ConfigError) as error:
            if not isinstance(error, FileNotFoundError):
                _LOG.warning("%s is damaged, so whole frames are used: crop them again on the page", self._settings)
            return WHOLE_FRAME

    def _answer_forever(self) -> None:
        while not self._stop.is_set():
            began_s = time.monotonic()
            began_cpu_s = time.thread_time()
            try:
                every_s = self._answer_once()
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
        model_input = self._describe_input()
        before_model_s = ASSUMED_CLIP_S if model_input.missing_reason and self._has_clips() else None
        window_s = choose_window_s(model_input, before_model_s)
        if model_input.finds_actions:
            snapshot = self._camera.take_action(model_input.clip_s, timeout_s=_RETRY_S)
        else:
            snapshot = self._camera.take(window_s, timeout_s=_RETRY_S)
        live = self._camera.newest
        self._note("frames", self._camera.problem and f"the camera sends no frames: {self._camera.problem}")
        if model_input.finds_actions and live and not snapshot:
            self._show_between_actions(live)
        if not snapshot or not live:
            self.newest = self.newest if live else None
            return 0.0
        answer = CameraAnswer(snapshot, live, datetime.now().astimezone(), None, None)
        if not model_input.missing_reason:
            with TemporaryFile(snapshot.content) as file:
                prediction, used = self._model.predict(file.finish(snapshot.ending), self._data)
            require_usable(prediction)
            answer = answer._replace(prediction=prediction, model=used)
            if model_input.finds_actions:
                self._note("answer", "")  # a repeated action is news too
            self._note(
                "answer", "unknown" if prediction.unknown else prediction.label or prediction.caption, logging.INFO
            )
        self._note("model", "")
        self.newest = answer
        if answer.prediction is None or needs_label(answer.prediction, KEEP_BELOW):
            self._keep_or_explain(answer)
        if model_input.finds_actions:
            return 0.0
        return window_s or IMAGE_EVERY_S

    def _show_between_actions(self, live: LiveFrame) -> None:
        last = self.newest
        if last and last.snapshot and last.snapshot.action_s is not None:
            self.newest = last._replace(live=live)
        else:
            self.newest = CameraAnswer(None, live, datetime.now().astimezone(), None, None)

    def _describe_input(self) -> ModelInput:
        try:
            predictor = self._model.find(self._data).predictor
        except ConfigError as error:
            return ModelInput(missing_reason=str(error))
        return ModelInput(predictor.reading.endings, predictor.clip_s, finds_actions=predictor.finds_actions)

    def _keep_or_explain(self, answer: CameraAnswer) -> None:
        try:
            self.keep(answer)
        except NeuroFedError as error:
            self._note("keep", f"no frames are kept: {error}")
        else:
            self._note("keep", "")

    def _note(self, subject: str, text: str, level: int = logging.WARNING) -> None:
        """Remember the state of a subject, and log it if it is new."""
        if text and text != self._notes.get(subject):
            _LOG.log(level, "camera %s: %s", self.name, text)
        self._notes[subject] = text

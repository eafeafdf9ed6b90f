"""`neurofed predict CAMERA`: answers for the newest frame or clip, again and again."""

from __future__ import annotations

import json
import time
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime, timedelta
from pathlib import Path
from typing import Any, Final

import click

from neurofed.cli.predict.camera_models import CameraModel, ModelAnswer
from neurofed.errors import ConfigError, DataError, StorageError, UnreachableError
from neurofed.system.terminal import escape_line
from workloads.data.camera.address import CameraAddress
from workloads.data.camera.limits import MAX_WINDOW_S
from workloads.data.camera.live import LiveCamera
from workloads.data.camera.snapshots import CameraFile
from workloads.data.camera.unlabelled import UnlabelledFolder
from workloads.prediction import Prediction
from workloads.prediction.camera import IMAGE_EVERY_S, ModelInput, choose_window_s, needs_label, require_usable
from workloads.readers.answers import format_answer

_RETRY_S: Final = 1.0
_NO_MODEL: Final = ModelInput(missing_reason="no model was given")


@dataclass(frozen=True, slots=True)
class CameraOptions:
    """The options of `neurofed predict` for a camera. None chooses a value that suits the model."""

    window_s: float | None
    every_s: float | None
    keep: Path | None
    keep_max: int
    keep_below: float
    top: int
    as_json: bool

    def __post_init__(self) -> None:
        if self.window_s and self.window_s > MAX_WINDOW_S:
            raise ConfigError(f"--window: expected at most {MAX_WINDOW_S:g} s for a camera, got {self.window_s:g}")


class CameraWatcher:
    """Prints a camera's answers, and keeps the frames that are worth a label.

    Args:
        address: the camera.
        model: the model. Without one, each frame is unknown.
        options: the command's options.
    """

    def __init__(self, address: CameraAddress, model: CameraModel | None, options: CameraOptions) -> None:
        self._model, self._options = model, options
        self._camera, self._printer = LiveCamera(address), CameraPrinter(address.name, options)
        self._folder = UnlabelledFolder(options.keep, options.keep_max) if options.keep else None
        self._has_answered = False

    def run(self) -> None:
        """Answer until Ctrl-C. After the first answer, no problem of camera, worker or disk ends this.

        Raises:
            AccessError: if the camera refuses access from the start.
            ConfigError: if the first model does not suit a camera, or the options.
        """
        with suppress(KeyboardInterrupt), self._camera:
            while True:
                try:
                    next_s = self._answer_once()
                except (ConfigError, DataError, StorageError, UnreachableError) as error:
                    if isinstance(error, ConfigError) and not self._has_answered:
                        raise
                    self._printer.show_error(str(error))
                    next_s = time.monotonic() + _RETRY_S
                time.sleep(max(0.0, next_s - time.monotonic()))

    def _answer_once(self) -> float:
        """Returns the `time.monotonic` at which the next answer is due."""
        model_input = self._model.describe_input() if self._model else _NO_MODEL
        window_s = choose_window_s(model_input, self._options.window_s)
        finds_actions = model_input.finds_actions and not (self._options.window_s or self._options.every_s)
        snapshot = self._take_action(model_input.clip_s) if finds_actions else self._take_window(window_s)
        if not snapshot:
            return 0.0
        began_s = time.monotonic()
        taken = datetime.now().astimezone() - timedelta(seconds=began_s - snapshot.arrived_s)
        answer = ModelAnswer(Prediction(Path(), (), warning=model_input.missing_reason))
        if self._model and not model_input.missing_reason:
            answer = self._model.predict(snapshot)
        require_usable(answer.prediction)
        kept = self._keep(snapshot, taken) if needs_label(answer.prediction, self._options.keep_below) else None
        self._printer.show(answer, taken, time.monotonic() - snapshot.arrived_s, window_s, kept, snapshot.action_s)
        self._has_answered = True
        if finds_actions:
            return 0.0
        return began_s + (self._options.every_s or window_s or IMAGE_EVERY_S)

    def _take_window(self, window_s: float | None) -> CameraFile:
        while not (snapshot := self._camera.take(window_s, timeout_s=_RETRY_S)):
            self._show_camera_problem()
        return snapshot

    def _take_action(self, clip_s: float | None) -> CameraFile | None:
        """It does not wait long, because a worker's model may be replaced while the scene is still."""
        snapshot = self._camera.take_action(clip_s, timeout_s=_RETRY_S)
        if self._camera.newest:
            self._printer.show_waiting()
        elif not snapshot:
            self._show_camera_problem()
        return snapshot

    def _show_camera_problem(self) -> None:
        if problem := self._camera.problem:
            self._printer.show_error(f"no frames, trying again: {problem}")

    def _keep(self, snapshot: CameraFile, taken: datetime) -> Path | None:
        if not (folder := self._folder):
            return None
        try:
            kept = folder.add(snapshot, taken)
            full = f"{folder.folder} has {folder.max_files} files: label or delete some, or raise --keep-max"
            problem = full if folder.is_full() else ""
        except (DataError, StorageError) as error:
            kept, problem = None, str(error)
        self._printer.warn("keep", problem and f"no more frames are kept: {problem}")
        return kept


class CameraPrinter:
    """Prints a JSON line for each answer, or a line of text for each change. Each line is flushed.

    An error or a warning is printed once, until it changes.
    """

    def __init__(self, camera: str, options: CameraOptions) -> None:
        self._camera, self._top, self._as_json = camera, options.top, options.as_json
        self._state: tuple[str, str] | None = None
        self._warnings: dict[str, str] = {}

    def show(
        self,
        answer: ModelAnswer,
        taken: datetime,
        delay_s: float,
        window_s: float | None,
        kept: Path | None,
        action_s: float | None = None,
    ) -> None:
        """Print an answer for the frame that arrived at the time `taken`, which was `delay_s` ago.

        `action_s` is the length of an action that has ended then. Each action has a line, also a repeated one.
        """
        prediction, has_model = answer.prediction, bool(answer.chip)
        is_known = has_model and not prediction.unknown
        changed = self._change_state(("answer", prediction.label or prediction.caption) if is_known else None)
        when = f"{taken:%Y-%m-%d %H:%M:%S}"
        span: dict[str, Any] = {"window_s": window_s}
        if action_s is not None:
            changed = True
            began = taken - timedelta(seconds=action_s)
            when = f"{began:%Y-%m-%d} {_format_clock(began)}-{_format_clock(taken)}"
            span = {"start": began.isoformat(timespec="milliseconds"), "end": taken.isoformat(timespec="milliseconds")}
        if not self._as_json:
            if changed:
                text = format_answer(prediction, self._top) if has_model else "unknown (no model)"
                click.echo(escape_line(f"{when} {text}"))
            self.warn("answer", prediction.warning)
            return
        fields: dict[str, Any] = {"classes": [], "unknown": True, "warning": prediction.warning}
        if has_model:
            fields = prediction.view(answer.chip, self._top)
            fields["model"] = {"run": answer.run, "round": answer.round_number}
        optional = {**span, "kept": kept and str(kept)}
        fields |= {key: value for key, value in optional.items() if value}
        self._print_json(taken, {"changed": changed, "delay_s": round(delay_s, 3), **fields})

    def show_waiting(self) -> None:
        """Say on standard error that frames arrive, at first and after an error. A still scene has no other line."""
        if self._state is None or self._state[0] == "error":
            self._state = ("waiting", "")
            click.echo(escape_line(f"{self._camera}: waiting for actions"), err=True)

    def show_error(self, error: str) -> None:
        """Say why there is no answer: on standard error, and with `--json` also in a line of its own."""
        if self._change_state(("error", error)):
            now = datetime.now().astimezone()
            click.echo(escape_line(f"{now:%Y-%m-%d %H:%M:%S} {self._camera}: {error}"), err=True)
            if self._as_json:
                self._print_json(now, {"changed": True, "error": error})

    def warn(self, subject: str, warning: str) -> None:
        """Print a warning, unless it is empty or the last one on this subject."""
        if warning and warning != self._warnings.get(subject):
            click.echo(escape_line(f"warning: {warning}"), err=True)
        self._warnings[subject] = warning

    def _change_state(self, state: tuple[str, str] | None) -> bool:
        """Whether the state is another one than before. None stands for all unknown answers."""
        before, self._state = self._state, state or ("unknown", "")
        return before != self._state

    def _print_json(self, when: datetime, fields: dict[str, Any]) -> None:
        click.echo(json.dumps({"camera": self._camera, "time": when.isoformat(timespec="milliseconds"), **fields}))


def _format_clock(when: datetime) -> str:
    return f"{when:%H:%M:%S}.{when.microsecond // 100_000}"

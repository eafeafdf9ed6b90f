"""A trained model that reads files."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import numpy.typing as npt
import torch

from neuro_engine.chip import Chip
from neuro_engine.trace import Trace
from neurofed.errors import CheckpointError, ConfigError, DataError
from workloads.base import FederatedTask
from workloads.data.private.folder_files import is_archive
from workloads.own_data import KINDS, describe_read_error
from workloads.prediction import STILL_WARNING, FileAnswer, FileInput, Prediction, WindowInput
from workloads.prediction.cost_table import CostTable
from workloads.prediction.counted_network import CountedNetwork
from workloads.prediction.endings import ANY_ENDING, takes_ending
from workloads.prediction.frame_picture import PICTURE_FORMAT, add_frame, announce_frame
from workloads.prediction.timeline import check_window
from workloads.progress import Progress
from workloads.readers.answers import STILL_UNKNOWN_SCORE
from workloads.readers.motion.stretches import ASSUMED_ACTION_S
from workloads.readers.timeline import LONG_CLIPS, Timeline, find_shown_range, is_long
from workloads.readers.videos import Video, VideoWindow
from workloads.training.parameters import load_state

_Counted = tuple[Prediction, Trace | None]
_LOOSE_CLIPS = 2
"""A video that is so many times as long as the model's clips has probably more than one action."""
_UNKNOWN_LENGTH = (
    "the model does not record how long its clips were, so this answer is for the whole video: for a timeline, give "
    "the length of its clips with --window SECONDS"
)


class Predictor:
    """Applies a model to files.

    Args:
        task: builds the network.
        input_spec: how files become its input.
        weights: the trained model.
        chip: the chip whose time and energy are modelled.
        clip_s: usual length of the videos that the model was trained on, if it is known.

    Attributes:
        trained: the task's model, which has the weights. Change them only with `load_weights`.
        network: the whole network, from its input to the answer. Most tasks train all of it.

    Raises:
        CheckpointError: if the weights belong to another network.
    """

    def __init__(
        self,
        task: FederatedTask,
        input_spec: FileInput | FileAnswer,
        weights: Mapping[str, npt.NDArray[Any]],
        chip: Chip,
        clip_s: float | None = None,
    ) -> None:
        self.input_spec = input_spec
        self.chip = chip
        self.clip_s = clip_s
        self._costs = CostTable(chip)
        self._counts_examples_apart = True
        self.network = self.trained = task.build_model()
        if input_spec.complete:
            self.network = input_spec.complete(self.trained)
        self.network.eval()
        self.load_weights(weights)

    def load_weights(self, weights: Mapping[str, npt.NDArray[Any]]) -> None:
        """Replace the model by another one of the same network.

        Raises:
            CheckpointError: if the weights belong to another network.
        """
        self._counted = CountedNetwork(self.network)
        try:
            load_state(self.trained, weights)
        except RuntimeError as error:
            raise CheckpointError(
                "the weights do not fit this workload's network: the workload, or the class folders of "
                f"its data, have changed since the training: {error}"
            ) from None

    def predict(self, file: Path, *, attention: bool = False) -> Prediction:
        """Apply the model to a whole file. If it cannot be read, the prediction has the reason.

        Raises:
            ConfigError: if `attention` asks for an image that this model cannot draw.
        """
        self.check_options(attention=attention)
        (prediction,) = self._predict_parts(file, None, attention, None, divide=False)
        return prediction

    def predict_files(self, files: Sequence[Path]) -> Iterator[Prediction]:
        """The result of `predict` for each file, in order, as soon as its batch is done."""
        spec = self.input_spec
        if not (isinstance(spec, FileInput) and spec.batched):
            yield from map(self.predict, files)
            return
        for first in range(0, len(files), spec.batched.files):
            yield from self._predict_batch(files[first : first + spec.batched.files], spec)

    def predict_timelines(
        self, files: Sequence[Path], window_s: float | None = None, *, draw: bool = False
    ) -> Iterator[Iterable[Prediction]]:
        """The result of `predict_timeline` for each file, in order."""
        if self.input_spec.windows or draw or window_s not in (None, math.inf):
            return (self.predict_timeline(file, window_s, draw=draw) for file in files)
        return ([prediction] for prediction in self.predict_files(files))

    @property
    def writes_videos(self) -> bool:
        """Whether the model has `write_video`."""
        return isinstance(self.input_spec, FileAnswer) and self.input_spec.write_video is not None

    def write_video(self, file: Path, target: Path, progress: Progress) -> Prediction:
        """Enlarge a video. If it cannot be read, the prediction has the reason.

        Raises:
            StorageError: if `target` cannot be written.
        """
        assert isinstance(self.input_spec, FileAnswer)
        assert self.input_spec.write_video
        try:
            video = self.input_spec.write_video(self.network, file, target, self.chip, progress)
        except (ConfigError, DataError) as error:
            return Prediction(file, (), describe_read_error(file, error))
        return Prediction(file, (), chip_s=video.chip_s, energy_j=video.energy_j, enlarged_video=target)

    @property
    def example_axes(self) -> int:
        """Number of axes of an example for `predict_example`; 0 if it is not known."""
        tensor = self.input_spec.tensor if isinstance(self.input_spec, FileInput) else None
        return len(tensor.shape) if tensor else 0

    def predict_example(self, example: Any, name: Path) -> Prediction:
        """Apply the model to an example in memory. If it does not fit, the prediction has the reason.

        Raises:
            ConfigError: if the model takes only files.
        """
        spec = self.input_spec
        if not (isinstance(spec, FileInput) and (encode := spec.encode)):
            raise ConfigError(
                f"this model takes only files, got {type(example).__name__}: pass paths, or call run.network()"
            )
        try:
            return self._add_cost(lambda: self._classify(name, spec, encode(example), False))
        except (ConfigError, DataError) as error:
            return Prediction(name, (), str(error))

    def predict_timeline(
        self, file: Path, window_s: float | None = None, *, draw: bool = False, boxes: Path | None = None
    ) -> Iterator[Prediction]:
        """A prediction for each window of a video, as soon as it is made. Other files have one, as in `predict`.

        If the file cannot be read to its end, the last prediction has the reason.

        Args:
            file: the file.
            window_s: length of a window, or infinity for the whole video. By default a long video has windows as long
                as the model's clips, or those of `finds_actions`, and a short one is read as a whole.
            draw: whether each prediction has an image: of a classifier's attention, or of the objects of a caption.
            boxes: the file of a detector's boxes, for a model that writes captions.

        Raises:
            ConfigError: as `check_options`.
        """
        self.check_options(window_s, attention=draw and isinstance(self.input_spec, FileInput))
        return self._predict_parts(file, window_s, draw, boxes, divide=True)

    @property
    def finds_actions(self) -> bool:
        """See `WindowInput`."""
        return isinstance(self.input_spec.windows, WindowInput) and self.input_spec.windows.finds_actions

    @property
    def timeline(self) -> Timeline:
        """How the model divides a long video."""
        windows = self.input_spec.windows
        return Timeline(self.clip_s, self.finds_actions, windows.span_s if isinstance(windows, WindowInput) else None)

    def advise_on_length(self, video_s: float) -> str:
        """Why a model that `finds_actions` may fail on a whole video of this length; else empty."""
        if not (self.finds_actions and self.clip_s and video_s > _LOOSE_CLIPS * self.clip_s):
            return ""
        return (
            f"the model has learnt clips of about {self.clip_s:g} s, but got {video_s:.0f} s as one clip: `neurofed "
            f"predict` searches videos of over {LONG_CLIPS * self.clip_s:.0f} s for their actions. For one answer "
            "for each video, cut it, or train with --preset loose"
        )

    def predict_actions(self, file: Path) -> Iterator[Prediction]:
        """The timeline of a model that `finds_actions`, also for a short video."""
        try:
            with self._open_video(file, draw=False) as video:
                windows = replace(self.timeline, finds_actions=True).iter_windows(file, video)
                yield from self._predict_windows(file, windows, False, None)
        except (ConfigError, DataError, OSError) as error:
            yield Prediction(file, (), describe_read_error(file, error))

    def check_options(self, window_s: float | None = None, *, attention: bool = False) -> None:
        """Raise `ConfigError` if this model cannot read such windows, or cannot draw its attention."""
        check_window(window_s)
        if attention and not (isinstance(self.input_spec, FileInput) and self.input_spec.attention):
            raise ConfigError("--attention: this model has no attention; train one with --workload videos")
        if window_s not in (None, math.inf) and (
            not self.input_spec.windows or KINDS["clips"].isdisjoint(self.input_spec.endings)
        ):
            raise ConfigError("--window: this model does not read windows of videos; remove the option")

    def _is_video(self, file: Path) -> bool:
        """A file with an unknown ending is a video, unless the model reads another kind of data too."""
        endings, ending = self.input_spec.endings, file.suffix.lower()
        if ending in endings or ending in KINDS["clips"]:
            return ending in KINDS["clips"]
        return [kind for kind in KINDS if not KINDS[kind].isdisjoint(endings)] == ["clips"]

    def _predict_batch(self, files: Sequence[Path], spec: FileInput) -> Iterator[Prediction]:
        assert spec.batched
        read = [self._read_input(file, spec) for file in files]
        inputs = [x for x in read if isinstance(x, torch.Tensor)]
        extracted = None
        if len(inputs) > 1 and self._counts_examples_apart:
            with torch.no_grad():
                extracted = self._counted.run_batch(spec.batched.extract, torch.cat(inputs, 1))
            self._counts_examples_apart = extracted is not None
        rest = replace(spec, classify=spec.batched.classify) if extracted else spec
        examples: Iterator[tuple[torch.Tensor, Trace | None]]
        examples = iter(extracted) if extracted else ((x, None) for x in inputs)
        for file, one in zip(files, read, strict=True):
            if isinstance(one, Prediction):
                yield one
            else:
                x, trace = next(examples)
                yield self._add_cost(partial(self._classify, file, rest, x, False, trace))

    def _read_input(self, file: Path, spec: FileInput) -> torch.Tensor | Prediction:
        """The network's input, or a prediction that says why the file cannot be read."""
        try:
            self._check_file_kind(file)
            return spec.read(file)
        except (ConfigError, DataError, OSError) as error:
            return Prediction(file, (), describe_read_error(file, error))

    def _predict_parts(
        self, file: Path, window_s: float | None, draw: bool, boxes: Path | None, *, divide: bool
    ) -> Iterator[Prediction]:
        windows = self.input_spec.windows
        try:
            self._check_file_kind(file)
            if not windows or not self._is_video(file):
                whole = self._add_cost(partial(self._run_on_file, file, draw))
                advice = "only videos have windows: this answer is for the whole file"
                yield whole if window_s in (None, math.inf) else _add_warning(whole, advice)
                return
            with self._open_video(file, draw=draw) as video:
                too_long = window_s is None and self.timeline.is_long(video)
                if too_long and divide:
                    yield from self._predict_windows(file, self.timeline.iter_windows(file, video), draw, boxes)
                    return
                if window_s is None or window_s == math.inf:
                    whole = self._add_cost(partial(self._run_on_window, file, video.as_window(), draw, boxes))
                    yield whole if window_s else self._warn_of_length(whole, video.length_s, too_long=too_long)
                    return
                yield from self._predict_windows(file, video.iter_windows(window_s), draw, boxes)
        except (ConfigError, DataError, OSError) as error:
            yield Prediction(file, (), describe_read_error(file, error))

    @contextmanager
    def _open_video(self, file: Path, *, draw: bool) -> Iterator[Video]:
        """Context manager: opens all formats first, because the decoder keeps frames only for those that are open."""
        windows = self.input_spec.windows
        assert windows
        with windows.frames.open(file) as video:
            if isinstance(windows, WindowInput):
                for frames in windows.other_frames:
                    video.open_in_format(frames)
            if draw and self.finds_actions:
                video.open_in_format(PICTURE_FORMAT)
            yield video

    def _warn_of_length(self, whole: Prediction, video_s: float, *, too_long: bool) -> Prediction:
        if whole.is_still:
            return whole
        if too_long:
            return _add_warning(whole, _describe_long_video(video_s, finds_actions=self.finds_actions))
        if self.clip_s is None and is_long(video_s, ASSUMED_ACTION_S):
            return _add_warning(whole, _UNKNOWN_LENGTH)
        return _add_warning(whole, self.advise_on_length(video_s)) if whole.unknown else whole

    def _predict_windows(
        self, file: Path, windows: Iterable[VideoWindow], draw: bool, boxes: Path | None
    ) -> Iterator[Prediction]:
        for window in windows:
            part = self._add_cost(partial(self._run_on_window, file, window, draw, boxes))
            if shown := find_shown_range(window):
                video_s = window.video.length_s + window.video.delay_s
                yield replace(part, start_s=shown[0], end_s=shown[1], video_s=video_s)

    def _add_cost(self, run_model: Callable[[], _Counted]) -> Prediction:
        with torch.no_grad():
            prediction, trace = run_model()
        if trace is None:
            return prediction
        cost = self._costs.look_up(trace)
        return replace(prediction, chip_s=cost.chip_s, energy_j=cost.energy_j)

    def _run_on_file(self, file: Path, draw: bool) -> _Counted:
        if isinstance(self.input_spec, FileInput):
            return self._classify(file, self.input_spec, self.input_spec.read(file), draw)
        answer, trace = self._counted.run(self.input_spec.answer, file)
        empty = Prediction(file, (), warning=self.input_spec.warning(file) if self.input_spec.warning else "")
        if isinstance(answer, str):
            return replace(empty, caption=answer), trace
        return replace(empty, png=answer), trace

    def _run_on_window(self, file: Path, window: VideoWindow, draw: bool, boxes: Path | None) -> _Counted:
        input_spec = self.input_spec
        if isinstance(input_spec, FileInput):
            assert input_spec.windows
            if draw and self.finds_actions:
                announce_frame(window)
            inputs = input_spec.windows.read(window)
            if not inputs.numel():
                scores = tuple((name, 1 / len(input_spec.classes)) for name in input_spec.classes)
                return Prediction(file, scores, warning=STILL_WARNING, unknown_score=STILL_UNKNOWN_SCORE), None
            prediction, trace = self._classify(file, input_spec, inputs, draw)
            # The answer stays, because a model may have a class for still scenes
            is_known_by_appearance = bool(input_spec.windows.other_frames) and not prediction.unknown
            if self.timeline.lacks_action(window, is_known_by_appearance=is_known_by_appearance):
                prediction = _add_warning(prediction, STILL_WARNING)
            if prediction.png and self.finds_actions:  # such a model draws only the movement that it sees
                prediction = replace(prediction, png=add_frame(prediction.png, window))
            return prediction, trace
        assert input_spec.windows
        caption, trace = self._counted.run(input_spec.windows.caption, window, boxes)
        png = caption.draw() if draw else b""
        return Prediction(file, (), caption=caption.text, png=png, warning=caption.warning), trace

    def _classify(
        self, file: Path, input_spec: FileInput, inputs: torch.Tensor, draw: bool, trace: Trace | None = None
    ) -> _Counted:
        if input_spec.fit_layers and input_spec.fit_layers(self.network, inputs):
            self._counted = CountedNetwork(self.network)
        (outputs, (unknown_score,)), trace = self._counted.run(input_spec.apply, inputs, trace=trace)
        confidences = outputs[0].softmax(0).tolist()
        scores = sorted(zip(input_spec.classes, confidences, strict=True), key=lambda score: -score[1])
        png = input_spec.attention(self.network, inputs) if draw and input_spec.attention else b""
        return Prediction(file, tuple(scores), png=png, unknown_score=unknown_score), trace

    def _check_file_kind(self, file: Path) -> None:
        """Refuse folders and files of other kinds. An unknown ending is no reason, because people rename files."""
        endings, ending = self.input_spec.endings, file.suffix.lower()
        kinds = " or ".join(kind for kind, kind_endings in KINDS.items() if kind_endings <= set(endings))
        listed = ", ".join(sorted(endings))
        if file.is_dir():
            wanted = "files" if ANY_ENDING in endings else f"{kinds or 'files'} that end with {listed}"
            raise DataError(f"the folder has no {wanted}")
        file.stat()  # a missing file has a clear error
        if takes_ending(endings, ending):
            return
        if is_archive(file.name):
            raise DataError("this is an archive: unpack it, and use the new folder")
        if any(ending in kind_endings for kind_endings in KINDS.values()):
            verb = "reads" if isinstance(self.input_spec, FileAnswer) else "classifies"
            raise DataError(f"this model {verb} {kinds or f'{listed} files'}, got a file that ends with {ending}")


def _add_warning(prediction: Prediction, warning: str) -> Prediction:
    return replace(prediction, warning="; ".join(filter(None, (prediction.warning, warning))))


def _describe_long_video(video_s: float, *, finds_actions: bool) -> str:
    purpose = "to search it for actions" if finds_actions else "for a timeline"
    return (
        f"this answer is from a few frames of a long video ({video_s:.0f} s): {purpose}, use `neurofed predict` "
        "with --run or --model, or `neurofed.predict_timeline`"
    )

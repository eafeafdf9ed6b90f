"""The federated task of video classification: data, training and evaluation."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

import numpy as np
import torch
from numpy.typing import NDArray

from neuro_engine.calibration import calibrate
from neuro_engine.models import BuildOptions, build_classifier
from neuro_engine.network import SpikingNetwork
from workloads.backbones import choose_width
from workloads.data.dataset import Dataset, Labelled, Splits
from workloads.data.synthetic.moving_actions import CLASSES, Floats, MovingActions, Split, labels
from workloads.data.transforms import as_tensor
from workloads.dataset_task import ClassificationTask
from workloads.family import create_reader as create_tclsta_reader
from workloads.family import create_task as create_tclsta
from workloads.own_data import Array, Decode, OwnData
from workloads.prediction import FileInput, TensorInput, WindowInput, put_time_first
from workloads.readers.videos import ENDINGS, FrameFormat, VideoWindow
from workloads.samples import Sample
from workloads.task import AnyTask
from workloads.tclsta.settings import Settings as TclstaSettings
from workloads.video_classification.sample_clip import SAMPLE_ENDING, read_sample_clip
from workloads.video_classification.settings import KEPT_CLIP_BYTES, Settings

_CALIBRATION_CLIPS = 4 * len(CLASSES)
_SAMPLES = 6


def create_task(settings: Settings | TclstaSettings, seed: int) -> AnyTask:
    """The task of a preset: one network, or the two streams of `workloads.tclsta`."""
    return VideoClassification(settings, seed) if isinstance(settings, Settings) else create_tclsta(settings, seed)


def create_reader(settings: Settings | TclstaSettings) -> Decode | None:
    """The reader of private files. Only the two streams take such files."""
    return None if isinstance(settings, Settings) else create_tclsta_reader(settings)


class MovingDigits(Dataset[Labelled]):
    """Generated clips (T, S, S) in [0, 1]. A variation has another position, speed, brightness and noise."""

    def __init__(self, settings: Settings, seed: int, split: Split, count: int) -> None:
        self._generator, self._split = MovingActions(seed, settings.frames, settings.size), split
        self.labels = labels(range(count))
        self._originals: dict[int, Floats] = {}
        self._most_originals = KEPT_CLIP_BYTES // settings.clip_bytes

    def read(self, indices: Sequence[int], variation: int = 0) -> list[Labelled]:
        clips = self._generator.clips(self._split, indices, variation) if variation else self._read_originals(indices)
        return list(zip(clips, labels(indices).tolist(), strict=True))

    def _read_originals(self, indices: Sequence[int]) -> list[Floats]:
        """Copies of the clips without a variation. Each round reads them again, so the first ones are kept."""
        missing = [index for index in indices if index not in self._originals]
        new = dict(zip(missing, self._generator.clips(self._split, missing), strict=True)) if missing else {}
        for index in list(new)[: max(0, self._most_originals - len(self._originals))]:
            self._originals[index] = new[index].copy()
        return [new[index] if index in new else self._originals[index].copy() for index in indices]


class VideoClassification(ClassificationTask[Settings, SpikingNetwork]):
    """Classifies clips of moving digits."""

    def datasets(self, own: OwnData | None) -> Splits[Labelled]:
        """Generated clips. The settings take no private data."""
        s = self.settings
        train = MovingDigits(s, self.seed, "train", s.train_clips)
        return Splits(train, MovingDigits(s, self.seed, "test", s.test_clips), CLASSES)

    def encode(self, arrays: Array | torch.Tensor, rng: np.random.Generator | None = None) -> torch.Tensor:
        """Give clips (B, T, S, S) one channel, and put time first."""
        return put_time_first(as_tensor(arrays))[:, :, None]

    def create_model(self) -> SpikingNetwork:
        """`conv3`, from (T, B, 1, S, S) to (B, classes). Its membranes keep their state through the clip."""
        s = self.settings
        options = BuildOptions(width=choose_width("conv3", s.channels), leak=s.leak if s.carry_state else 0.0)
        return build_classifier("conv3", len(CLASSES), in_channels=1, size=s.size, options=options)

    def calibrate(self, model: SpikingNetwork) -> None:
        """Set the gains of the layers in place. Uses clips of scans that neither training nor test uses."""
        clips = MovingDigits(self.settings, self.seed, "calibration", _CALIBRATION_CLIPS)
        calibrate(model, self.collate(clips.read(range(len(clips)))).inputs)

    def samples(self, model: SpikingNetwork) -> list[Sample]:
        """Frames of a few test clips, with the predicted class and the true one."""
        count = min(_SAMPLES, self.settings.test_clips)
        every = self.settings.test_clips // count
        # Take one clip from each part of the test set, each of another class if the part has clips of all classes.
        examples = self.data.test.read(
            [i * every + (2 * i - i * every) % min(every, len(CLASSES)) for i in range(count)]
        )
        rows = zip(self.describe_predictions(model, examples), examples, strict=True)
        return [Sample(text, _tile_frames((clip * 255).astype(np.uint8))) for text, (clip, _) in rows]

    def file_input(self) -> FileInput:
        """See `BaseTask`. The clips show bright digits on black."""
        s = self.settings
        frames = f"grey frames from 0 to 1, evenly spaced over the clip, with fit={s.fit}"
        description, encoded = f"(N, frames, rows, columns): {frames}", f"one frame at each step: {frames}"
        tensor = TensorInput("clips", (s.frames, s.size, s.size), description, encode=self.encode, encoded=encoded)
        windows = WindowInput(FrameFormat(s.size, fit=s.fit), self._read_window)

        def read_file(path: Path) -> torch.Tensor:
            if path.suffix.lower() == SAMPLE_ENDING:
                return self.encode(read_sample_clip(path, s)[None].astype(np.float32) / 255)
            return windows.read_file(path)

        return FileInput(CLASSES, (*ENDINGS, SAMPLE_ENDING), read_file, tensor=tensor, windows=windows)

    def _read_window(self, window: VideoWindow) -> torch.Tensor:
        return self.encode(window.sample_frames(self.settings.frames)[None].astype(np.float32) / 255)


def _tile_frames(frames: NDArray[np.uint8]) -> NDArray[np.uint8]:
    """Arrange frames (T, S, S) in two rows, in the order of time, with a line between them."""
    framed = np.pad(frames, ((0, len(frames) % 2), (0, 1), (0, 1)), constant_values=96)
    half = len(framed) // 2
    return np.vstack([np.hstack(list(framed[:half])), np.hstack(list(framed[half:]))])[:-1, :-1]

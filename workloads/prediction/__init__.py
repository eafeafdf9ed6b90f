"""Applies a trained model to files, for `neurofed predict`. A workload takes part with one method of its task."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol, runtime_checkable

from workloads.readers.answers import STILL_WARNING as STILL_WARNING
from workloads.readers.answers import UNKNOWN_ABOVE as UNKNOWN_ABOVE
from workloads.readers.answers import Prediction as Prediction

if TYPE_CHECKING:
    import torch

    from neuro_engine.chip import Chip
    from neuro_engine.network import SpikingNetwork
    from neurofed.scoring.evaluation import Comparison
    from workloads.prediction.scan import FileScan
    from workloads.readers.exported.inputs import GraphInput
    from workloads.readers.videos import FrameFormat, VideoWindow


def put_time_first(examples: torch.Tensor) -> torch.Tensor:
    """Turn examples (B, T, ...) into the input of a network (T, B, ...)."""
    return examples.transpose(0, 1).contiguous()


@dataclass(frozen=True, slots=True)
class TensorInput:
    """What a model takes after its export to ONNX or NIR, where no files are read.

    Attributes:
        name: name of the input.
        shape: shape of one example.
        description: the axes, the range of the values, and how a file becomes an example.
        dtype: name of torch's type of the values.
        encode: turns a batch of examples into the network's input (T, B, ...), with torch's operations only.
        encoded: describes what the network's `layers` take at each step, for NIR. If it is given, the network's forward
            method may prepare the input of its layers, and apply a softmax to their output.
        examples: a batch on which an export is checked. With None it is noise, on which a network may stay silent.
        reader: makes an example of a file in an ONNX export. With None, the export's `predict.py` takes arrays.
        free_axis: name of the first axis of an example, if an ONNX graph takes it at other lengths too.
        batched: whether `encode` and the network can be traced for any number of examples, and not only for one.
        tolerance: the largest difference of a confidence that rounding in ONNX Runtime can explain.
    """

    name: str
    shape: tuple[int, ...]
    description: str
    dtype: str = "float32"
    encode: Callable[[torch.Tensor], torch.Tensor] = put_time_first
    encoded: str = ""
    examples: torch.Tensor | None = field(default=None, compare=False)
    reader: GraphInput | None = None
    free_axis: str = ""
    batched: bool = True
    tolerance: float = 0.01


@dataclass(frozen=True, slots=True)
class WindowInput:
    """How a window of a video becomes the input of a classifier.

    Attributes:
        frames: the format in which the video is opened.
        read: as `FileInput.read`, with the same result if the window is the whole video. A model that sees only
            movement may return an empty tensor if nothing moves.
        finds_actions: whether a long video or a camera is cut at its pauses, and not into windows of equal length.
        other_frames: the formats that `read` also opens. One pass over the video then serves them too.
        span_s: if given, a timeline has windows only where something moves, and of at most about this length.
    """

    frames: FrameFormat
    read: Callable[[VideoWindow], torch.Tensor]
    finds_actions: bool = False
    other_frames: tuple[FrameFormat, ...] = ()
    span_s: float | None = None

    def read_file(self, path: Path) -> torch.Tensor:
        """Read a whole video, for `FileInput.read`."""
        with self.frames.open(path) as video:
            return self.read(video.as_window())


class WindowCaption(NamedTuple):
    """The caption of a window, a function that draws its objects as a PNG file, and `Prediction.warning`."""

    text: str
    draw: Callable[[], bytes]
    warning: str = ""


@dataclass(frozen=True, slots=True)
class WindowAnswer:
    """How a model captions a window of a video.

    Attributes:
        frames: the format in which the video is opened.
        caption: takes the network, the window, and the file of a detector's boxes for the whole video or None. If the
            window is the whole video, the caption is that of `FileAnswer.answer`.
    """

    frames: FrameFormat
    caption: Callable[[Any, VideoWindow, Path | None], WindowCaption]


@dataclass(frozen=True, slots=True)
class BatchedBackbone:
    """Splits a classifier, so that its frozen stages take several files at once. Their sums are exact in any batch.

    Attributes:
        files: size of a batch.
        extract: takes the whole network and inputs (T, B, ...), and returns the output of those stages (T, B, ...).
        classify: as `FileInput.classify`, for that output.
    """

    files: int
    extract: Callable[[Any, torch.Tensor], torch.Tensor]
    classify: Callable[[Any, torch.Tensor], tuple[torch.Tensor, torch.Tensor | None]]


@dataclass(frozen=True, slots=True)
class FileInput:
    """How files become the input of a trained classifier.

    Attributes:
        classes: names of the model's outputs, in order.
        endings: endings of the files that the model can classify, in lower case, such as `.png`.
        read: reads a file in the same way as training does, as an input with a batch of one: (T, 1, ...). It raises
            `DataError` or `OSError` if the file cannot be read.
        settings: settings that build the same network without the training data. None: those of the run need no data.
        attention: draws where and when the network looks in an input, as a PNG file. None if it has no attention.
        complete: puts frozen layers before the task's model, and returns the whole network, which takes what `read`
            returns. None if the model is the whole network.
        classify: takes the whole network and an input. Returns its output, and each example's
            `Prediction.unknown_score` or None. Without this function, no example is ever unknown.
        tensor: the input of an exported model. With None it is the network's input, with the batch first.
        windows: how the model reads a part of a video. Without it, a long video has no timeline.
        encode: as `read`, for one example in memory, with the axes of `tensor`. None if the model takes only files.
        fit_layers: takes the whole network and an input, and tells the layers whether they get spikes or analog
            values. Returns whether it has changed any. None if all inputs are of one kind.
        batched: how several files share a pass through the backbone. With None, each file is computed alone.
    """

    classes: tuple[str, ...]
    endings: Collection[str]
    read: Callable[[Path], torch.Tensor]
    settings: Any = None
    attention: Callable[[Any, torch.Tensor], bytes] | None = None
    complete: Callable[[Any], SpikingNetwork] | None = None
    classify: Callable[[Any, torch.Tensor], tuple[torch.Tensor, torch.Tensor | None]] | None = None
    tensor: TensorInput | None = None
    windows: WindowInput | None = None
    encode: Callable[[Any], torch.Tensor] | None = None
    fit_layers: Callable[[Any, torch.Tensor], bool] | None = None
    batched: BatchedBackbone | None = None

    def apply(self, network: torch.nn.Module, inputs: torch.Tensor) -> tuple[torch.Tensor, list[float | None]]:
        """The output (B, classes) of the whole network, and the `Prediction.unknown_score` of each example."""
        outputs, scores = self.classify(network, inputs) if self.classify else (network(inputs), None)
        return outputs, [None] * len(outputs) if scores is None else scores.tolist()


@runtime_checkable
class TakesTensors(Protocol):
    """A task that describes the input of its exports, also if its model is no classifier."""

    def tensor_input(self) -> TensorInput | None:
        """None leaves it to a trial. Raises `ConfigError` if the model takes several tensors."""


@runtime_checkable
class ClassifiesFiles(Protocol):
    """An optional method of a task whose model returns scores (B, classes): logits or log-probabilities."""

    def file_input(self) -> FileInput:
        """Describe how files become the input of the model."""


class VideoAnswer(NamedTuple):
    """A video that a model has written.

    Attributes:
        size: its width and height.
        frames: the number of its frames.
        computed_frames: those that differ from the one before. The others cost nothing.
        chip_s: the chip's time for a frame, as the mean over all of them, modelled.
        energy_j: the same for the energy of the chip and its DRAM.
    """

    size: tuple[int, int]
    frames: int
    computed_frames: int
    chip_s: float
    energy_j: float


@dataclass(frozen=True, slots=True)
class FileAnswer:
    """How a trained model makes a caption or an image of a file.

    Attributes:
        endings: as in `FileInput`.
        answer: takes the network and a file. Returns a caption as text, or an image as the bytes of a PNG file. It
            raises `DataError`, `ConfigError` or `OSError` if the file cannot be read.
        settings: as in `FileInput`.
        files: content of other files that the model needs, such as a vocabulary, by the setting that has their path.
        warning: says why the answer for a file should not be trusted; empty if there is no reason.
        compare: takes the network and test files, and scores its answers beside a baseline, for `neurofed evaluate`.
        windows: how the model captions a part of a video. Without it, a long video has no timeline.
        complete: as in `FileInput`. The other functions then take the whole network.
        write_video: takes the network, a video, the file for the result, the chip, and a function for the frames that
            are done and their number. With it, `compare` gets videos too. A worker and the dashboard never call it.
    """

    endings: Collection[str]
    answer: Callable[[Any, Path], str | bytes]
    settings: Any = None
    files: Mapping[str, bytes] = field(default_factory=dict)
    warning: Callable[[Path], str] | None = None
    compare: Callable[[Any, FileScan], Comparison] | None = None
    windows: WindowAnswer | None = None
    complete: Callable[[Any], SpikingNetwork] | None = None
    write_video: Callable[[Any, Path, Path, Chip, Callable[[int, int], None]], VideoAnswer] | None = None


@runtime_checkable
class AnswersFiles(Protocol):
    """An optional method of a task whose model makes captions or images."""

    def file_answer(self, scores: Mapping[str, float]) -> FileAnswer:
        """Describe how the model answers. `scores` are those of its evaluation; empty if they are not known."""

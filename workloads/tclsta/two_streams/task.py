"""The federated task of the two-stream network: data, training and evaluation."""

from __future__ import annotations

from abc import abstractmethod
from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from typing import TypeVar

import numpy as np
import torch
from torch import Tensor

from neuro_engine.models import find_backbone
from neurofed import metrics
from neurofed.scoring.scores import Evaluation, Tally
from workloads.backbones import DEFAULT_MODEL, blame_setting
from workloads.data.dataset import Labelled, Splits
from workloads.data.transforms import as_tensor
from workloads.dataset_task import ClassificationTask
from workloads.own_data import Array, OwnData
from workloads.prediction import FileInput, put_time_first
from workloads.readers.clips.pairs import DECODED_SIDE
from workloads.samples import Sample
from workloads.settings import require
from workloads.task import M, RoundContext, evaluation_mode
from workloads.tclsta.data import videos
from workloads.tclsta.data.datasets import GeneratedClips, load_splits
from workloads.tclsta.settings import Settings
from workloads.tclsta.two_streams.collaboration import group_parameters
from workloads.tclsta.two_streams.inference import describe_clips, describe_file_input
from workloads.tclsta.two_streams.model import TwoStreams, build
from workloads.tclsta.two_streams.plots import plot_attention, plot_clips, plot_confusion, plot_fusion
from workloads.tclsta.two_streams.stages import Stage, StageClock, stage_in_round
from workloads.training.mac_counter import MacCounter
from workloads.training.optimizers import create_optimizer

S = TypeVar("S", bound=TwoStreams)
_DROPOUT_STREAM = 103
_CALIBRATION_CLIPS = 48
_CALIBRATION_CLIPS_PUBLISHED = 4
"""Clips that calibrate a published network. It has many more neurons for each."""
_SAMPLES = 6
_CONFUSION_CLIPS = 240
"""Largest number of test clips in the plot of the confusion matrix."""
_CLASSES_SHOWN = 200
"""With more classes than this, the names in the plots would be too small to read."""


class ClipClassifier(ClassificationTask[Settings, M]):
    """The data and the loss of TCLSTA, for a model that maps (T, B, F + 2, S, S) to log-probabilities."""

    loss_is_cross_entropy = True

    @property
    def _published(self) -> bool:
        """Whether the streams have the backbone of a published network."""
        return self.settings.model != DEFAULT_MODEL

    @property
    def _leak(self) -> float:
        return self.settings.leak if self.settings.carry_state else 0.0

    @property
    def _flow(self) -> bool:
        """Whether the motion stream gets optical flow, and not events."""
        return self.settings.data in {"own", *videos.FORMATS} and self.settings.motion != "events"

    def datasets(self, own: OwnData | None) -> Splits[Labelled]:
        return load_splits(self.settings, self.seed, own)

    def encode(self, arrays: Array | Tensor, rng: np.random.Generator | None = None) -> Tensor:
        """Put time first in examples (B, T, F + 2, S, S)."""
        return put_time_first(as_tensor(arrays)).float()

    def calibration_inputs(self) -> Tensor:
        """Generated clips that neither training nor test uses, even if the examples are a worker's recordings."""
        clips = GeneratedClips(replace(self.settings, data="actions12"), self.seed, "calibration")
        count = _CALIBRATION_CLIPS_PUBLISHED if self._published else _CALIBRATION_CLIPS
        return self.collate(clips.read(range(count))).inputs

    def loss(self, outputs: Tensor, targets: Tensor) -> Tensor:
        """Cross-entropy in nats: summed over the heads, mean over the clips.

        Args:
            outputs: log-probabilities, (B, R, K) of the R heads that a stage trains or (B, K) of the final score.
            targets: class indices (B,).
        """
        heads = outputs if outputs.dim() == 3 else outputs.unsqueeze(1)
        chosen = targets.view(-1, 1, 1).expand(-1, heads.shape[1], 1)
        return -heads.gather(2, chosen).sum((1, 2)).mean()

    def file_input(self) -> FileInput:
        tensor = describe_clips(self.settings, self.encode, flow=self._flow)
        return describe_file_input(self.settings, self.classes, tensor)


class StreamsTask(ClipClassifier[S]):
    """Classifies clips with two streams. Training has stages, see `workloads.tclsta.two_streams.stages`."""

    _host_work: dict[str, float] | None = None
    """The same in every evaluation, and slow to count."""

    def head_names(self, model: S) -> list[str]:
        """The last layer of each head, and the fusion weights if each class has its own."""
        owners = (".out", ".connection", *([".fusion"] if self.settings.collaboration != "global" else []))
        return [name for name in model.heads.state_dict(prefix="heads.") if name.rpartition(".")[0].endswith(owners)]

    def begin_round(self, model: TwoStreams, context: RoundContext) -> None:
        """Set the model's stage, and seed its dropout."""
        model.clock.stage = stage_in_round(self.settings, context.round_number)
        model.clock.noise.manual_seed(context.torch_seed(_DROPOUT_STREAM))

    def create_optimizer(self, model: TwoStreams, context: RoundContext) -> torch.optim.Optimizer:
        """The optimizer of the settings. Its learning rate is lower in the joint stage, and higher for the fusion."""
        s = self.settings
        factor = s.joint_lr_factor if stage_in_round(s, context.round_number) is Stage.JOINT else 1.0
        lr = s.lr_in_round(context.round_number) * factor
        return create_optimizer(group_parameters(model, lr), s, lr)

    def evaluate(self, model: TwoStreams) -> dict[str, float]:
        """Scores of the final result, and of each part that it is made of, as `accuracy/PART`. Empty without clips."""
        correct: Counter[str] = Counter()
        total = 0
        loss_sum = 0.0
        tally = Tally()
        with evaluation_mode(model):
            for batch in self.test_batches():
                for name, probability in predict_parts(model, batch.inputs).items():
                    correct[name] += int((probability.argmax(1) == batch.targets).sum())
                    if not name:
                        confidences = probability.amax(1).nan_to_num().tolist()
                        tally.add(batch.targets.tolist(), probability.argmax(1).tolist(), batch.groups, confidences)
                        loss_sum += float(self.loss(probability.clamp_min(1e-38).log(), batch.targets)) * batch.size
                total += batch.size
        if not total:
            return {}
        scores = {f"{metrics.ACCURACY}/{name}" if name else metrics.ACCURACY: n / total for name, n in correct.items()}
        self._host_work = self._host_work or self.count_host_work(model)
        values = {**scores, metrics.LOSS: loss_sum / total, **self._host_work}
        return Evaluation(values, tally.compute_scores(self.classes))

    def samples(self, model: S) -> list[Sample]:
        """A few test clips with each stream's input and attention, the confusion matrix and the fusion weights."""
        test = self.data.test
        _, first_of_class = np.unique(test.labels, return_index=True)
        shown = first_of_class[:: max(1, len(first_of_class) // _SAMPLES)][:_SAMPLES].tolist()
        with evaluation_mode(model):
            samples = self.plot_test_clips(model, shown)
            if not samples or len(self.classes) > _CLASSES_SHOWN:
                return samples
            if examples := test.read(np.random.default_rng(0).permutation(len(test))[:_CONFUSION_CLIPS].tolist()):
                starts = range(0, len(examples), self.test_batch_size)
                batches = (self.collate(examples[start : start + self.test_batch_size]) for start in starts)
                predicted = torch.cat([model(batch.inputs) for batch in batches]).argmax(1)
                targets = np.array([label for _, label in examples])
                samples.append(plot_confusion(targets, predicted.numpy(), self.classes))
            if (static_weight := model.static_weight) is not None:
                samples.append(plot_fusion(static_weight.numpy(), self.classes))
        return samples

    @abstractmethod
    def plot_test_clips(self, model: S, indices: Sequence[int]) -> list[Sample]:
        """Samples of some test clips, from a model in evaluation mode. Unreadable clips are left out."""

    def count_host_work(self, model: TwoStreams) -> dict[str, float]:
        """The metrics of the host's work for one clip."""
        macs = host_macs(model, self.settings.frames, self.settings.size)
        return {f"{metrics.HOST_MACS}/{name}": float(count) for name, count in macs.items()}


class Tclsta(StreamsTask[TwoStreams]):
    """Trains both streams from their pixels."""

    def __init__(self, settings: Settings, seed: int) -> None:
        name = settings.model
        with blame_setting("model"):
            spec = find_backbone(name)
        require(bool(spec.layers), f"setting 'model': {name!r} needs workload.streams=motion")
        super().__init__(settings, seed)
        if self._published:
            require(settings.neuron == "lif", f"setting 'neuron': 'relu' needs workload.model=conv3, not {name!r}")
            self.test_batch_size = settings.batch_size

    def create_model(self) -> TwoStreams:
        """Both backbones and all heads."""
        s = self.settings
        with blame_setting("size"):
            return build(
                classes=len(self.classes),
                channels=s.channels,
                hidden=s.hidden,
                leak=self._leak,
                temporal=s.temporal,
                weighted_pool=s.weighted_pool,
                collaboration=s.collaboration,
                clock=StageClock(),
                flow=self._flow,
                colour=s.colour,
                neuron=s.neuron,
                model=s.model,
                size=s.size,
                width=s.width,
                norm=s.norm if self._published else "weight",
            )

    def calibrate(self, model: TwoStreams) -> None:
        """Load pretrained weights, and set the gains of all other spiking layers."""
        with blame_setting("model"):
            model.backbones.initialize(self.calibration_inputs())

    def plot_test_clips(self, model: TwoStreams, indices: Sequence[int]) -> list[Sample]:
        if not (examples := self.data.test.read(indices)):
            return []
        batch = self.collate(examples)
        return plot_clips(batch.inputs, model.compute_outputs(batch.inputs), self.classes, batch.targets.numpy())

    def count_host_work(self, model: TwoStreams) -> dict[str, float]:
        flow_pixels = self.settings.frames * max(self.settings.size, DECODED_SIDE) ** 2
        return super().count_host_work(model) | ({metrics.HOST_FLOW_PIXELS: float(flow_pixels)} if self._flow else {})

    def file_input(self) -> FileInput:
        """See `BaseTask`. This model can draw its attention."""
        return replace(super().file_input(), attention=plot_attention)


def predict_parts(model: TwoStreams, inputs: Tensor) -> dict[str, Tensor]:
    """Probabilities (B, K) of the final score, under the name "", and of each part that it is made of."""
    outputs = model.compute_outputs(inputs)
    parts = {"": outputs.probability, "static": outputs.static.probability, "motion": outputs.motion.probability}
    for name, stream in (("static", outputs.static), ("motion", outputs.motion)):
        parts[f"{name}/connection"] = stream.connection
        parts[f"{name}/spatial"] = stream.saliency
        parts[f"{name}/temporal"] = stream.temporal
    return parts


def host_macs(model: TwoStreams, frames: int, size: int) -> dict[str, int]:
    """Count the multiply-accumulates of the heads for one clip, in matrix products, convolutions and LSTMs.

    The host computes the heads, so the core group's trace and cost do not have them. Element-wise
    operations (softmax, tanh, dropout) are not counted.

    Args:
        model: the network.
        frames: number of frames in a clip, T.
        size: rows and columns of a frame.

    Returns:
        The count for `inference`, and for each stage that of its forward and backward pass in training.
    """
    maps = model.create_blank_maps(frames, size)
    macs = {"inference": _count_macs(model, maps, Stage.TOGETHER, backward=False)}
    for stage in Stage:
        if stage is Stage.COLLABORATION and not model.heads(maps, stage).fused.log_probabilities:
            continue
        macs[stage.value] = _count_macs(model, maps, stage, backward=True)
    return macs


def _count_macs(model: TwoStreams, maps: Sequence[Tensor], stage: Stage, *, backward: bool) -> int:
    with MacCounter() as counter, torch.set_grad_enabled(backward):
        outputs = model.heads(
            [part.clone().requires_grad_(backward and stage.trains_backbones) for part in maps], stage
        )
        if backward:
            log_probabilities = outputs.trained_log_probabilities(stage)
            parameters = [p for p in model.heads.parameters() if p.requires_grad]
            torch.autograd.grad(log_probabilities.sum(), parameters, allow_unused=True)
    return int(counter.macs)

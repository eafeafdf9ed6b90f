"""The base class of tasks."""

from __future__ import annotations

import contextlib
import itertools
import math
from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Generic, NamedTuple, TypeAlias, TypeVar

from neurofed import metrics
from neurofed.errors import ConfigError
from neurofed.scoring.scores import Evaluation
from workloads.task.manual_loop import ManualLoop
from workloads.task.private_head import PrivateHeadMethod
from workloads.task.round import LocalTraining, Loss, RoundContext
from workloads.task.sums import SumsMethod

if TYPE_CHECKING:
    from pathlib import Path

    from torch import Tensor, nn
    from torch.optim import Optimizer

    from neuro_engine.network import SpikingNetwork
    from neuro_engine.trace import Trace
    from workloads.base import Batch
    from workloads.own_data import OwnData
    from workloads.prediction import FileAnswer, FileInput
    from workloads.samples import Sample

S = TypeVar("S")
M = TypeVar("M", bound="SpikingNetwork")
"""The type of a task's model."""
EnlargeFile: TypeAlias = "Callable[[Path, Path, Callable[[int, int], None]], tuple[int, int]]"
"""Writes the enlarged copy of an image file."""
Upscaler: TypeAlias = "Callable[[Mapping[str, Any]], FileUpscaler]"
"""Loads trained weights for `neurofed upscale`."""


class FileUpscaler(NamedTuple):
    """A trained model that enlarges image files."""

    enlarge: EnlargeFile
    """Takes the source, the target, and a function for (work done, total). Returns the result's rows and columns."""
    student: Any = None
    """The network of `super-resolution`, if an ONNX file can hold all that `enlarge` does."""
    enlarge_and_halve: EnlargeFile | None = None
    """As `enlarge`, but a factor of 4 is reduced to 2; None if the model cannot do that."""
    records_origin: bool = False
    """Whether both functions take the keyword `origin`, a `workloads.data.image_origin.ImageOrigin` for the result."""
    handles_noise: bool = False
    """Whether they take the keyword `denoise`, as `neurofed.upscale` does."""
    enlarge_video: Callable[..., Any] | None = None
    """`workloads.super_resolution.common.video.upscale_video` with its network and enlarger; None for only images."""


def adapt_upscale(upscale: Callable[[Mapping[str, Any], Path, Path], tuple[int, int]]) -> Upscaler:
    """The `Upscaler` of a method `upscale(weights, source, target)`, which reports no progress."""
    return lambda weights: FileUpscaler(lambda source, target, _progress: upscale(weights, source, target))


class BaseTask(ABC, Generic[S, M]):
    """What a run trains: a workload with settings of the type `S`, a seed, and a model of the type `M`.

    Every machine makes its own task, so results may depend only on the settings, the seed, the arguments, and a
    worker's local data. The round is an argument: a task remembers nothing of it.

    The settings may have these optional attributes:

    - `has_trained_start = True`: `calibrate` loads a trained network, which a run keeps if training is worse.
    - `privacy_obstacle = ""` allows `--privacy dp-examples`.
    - `enlarges_images = True`: workers with a camera do not use the model.
    """

    epochs: int = 1
    """Number of epochs that a worker trains in each round."""
    precision: str = "fp16"
    """Number format in which workers train, see `neuro_engine.precision`."""
    micro_batch: int = 0
    """Most examples of a batch that are in memory at once, see `CoreGroup`; 0 means all."""
    measures_norms: bool = False
    """Whether a worker measures the statistics of the batch norms again after a round of few steps."""

    def __init__(self, settings: S, seed: int) -> None:
        self.settings, self.seed = settings, seed
        self._manual_loop = ManualLoop()

    # What a task must define

    @abstractmethod
    def create_model(self) -> M:
        """Create the network. `build_model` has seeded torch's random generator."""

    @abstractmethod
    def calibrate(self, model: M) -> None:
        """Set the gains of the initial model in place, on data that every machine can generate."""

    @abstractmethod
    def partition_sizes(self, partitions: int) -> list[int]:
        """Number of training examples in each partition. Raises `ConfigError` if there are too few examples."""

    @abstractmethod
    def epoch_batches(self, context: RoundContext, epoch: int) -> Iterator[Batch]:
        """The batches of one epoch, counted from 0 in each round."""

    @abstractmethod
    def create_loss(self, model: M, context: RoundContext) -> Loss:
        """Create the loss function of a round."""

    @abstractmethod
    def create_optimizer(self, model: M, context: RoundContext) -> Optimizer:
        """Create the optimizer of a round, with the round's learning rate."""

    @abstractmethod
    def evaluate(self, model: M) -> dict[str, float]:
        """Scores on the test set, with names from `neurofed.metrics`. Empty if there are no test examples.

        A classifier returns an `Evaluation`, as `evaluate_classifier` does, so that there are scores by class too.
        """

    # What a task may define

    def begin_round(self, model: M, context: RoundContext) -> None:
        """Prepare the model for a round, for example by choosing the parts that are trained."""

    def batches_in_pass(self, partition: int, partitions: int) -> int | None:
        """Most batches of an epoch. With None, a worker creates all batches of a round first, to count them."""
        return None

    def use_own_data(self, own: OwnData) -> None:
        """Train and evaluate on a worker's local examples. Every partition then has all of them."""
        raise ConfigError("--data: this workload cannot use local data; give its task the method `use_own_data`")

    @property
    def takes_own_data(self) -> bool:
        """Whether the task defines `use_own_data`."""
        return type(self).use_own_data is not BaseTask.use_own_data

    @property
    def classes(self) -> tuple[str, ...]:
        """Names of the classes, in the order of the model's outputs. Empty if the model is not a classifier."""
        return ()

    def upgrade_weights(self, weights: Mapping[str, Any]) -> Mapping[str, Any]:
        """The arrays of a model that `--initial` names, in the shapes of this task's. By default they are unchanged."""
        return weights

    def head_names(self, model: M) -> list[str]:
        """The `state_dict` names of the tensors whose axis 0 is the classes. By default, those of a final `Readout`."""
        from neuro_engine.layers import Readout

        layers = list(model.engine_layers())
        if not layers or not isinstance(layers[-1][1], Readout):
            return []
        name, readout = layers[-1]
        return [f"layers.{name}.{tensor}" for tensor in readout.state_dict()]

    def trace_backbone(self, partition: int, partitions: int) -> Trace | None:
        """Count one batch of a partition in a frozen network that runs before the model, without any cache.

        The trace needs its `steps` and `samples`. `worker.training.backbone_cost` scales it to all examples.
        """
        return None

    @property
    def has_frozen_backbone(self) -> bool:
        """Whether the task defines `trace_backbone`."""
        return type(self).trace_backbone is not BaseTask.trace_backbone

    def personal(self, model: M) -> Collection[str]:
        """The `state_dict` names of the tensors that stay on their worker, see `workloads.training.personal`."""
        return ()

    def constant_names(self, model: M) -> Collection[str]:
        """The `state_dict` names of the tensors that only a head refit changes. A round does not send them."""
        return ()

    def private_head(self) -> PrivateHeadMethod[M] | None:
        """How `--privacy dp-examples` trains the model. The settings must then have an empty `privacy_obstacle`."""
        return None

    def sums(self) -> SumsMethod[M] | None:
        """How a head refit sets the model. None if the task has no refit."""
        return None

    def list_notes(self) -> Sequence[str]:
        """What the user should know about this task. A new run shows each as a note."""
        return ()

    def restore_state(self, model: nn.Module) -> dict[str, Tensor]:
        """What `Run.load_into` loads: the `state_dict` of the module from which the model was made."""
        return model.state_dict()

    def samples(self, model: M) -> Sequence[Sample] | None:
        """Images of test examples for the dashboard, see `workloads.samples`. None if the task never shows any."""
        return None

    def file_input(self) -> FileInput | None:
        """How a classifier reads files, see `workloads.prediction`."""
        return None

    def file_answer(self, scores: Mapping[str, float]) -> FileAnswer | None:
        """How a model makes a caption or an image of a file. `scores` are those of its evaluation, or empty."""
        return None

    def measure_clip_s(self) -> float | None:
        """The usual length of the task's videos in seconds, which a timeline takes for its windows. None if unknown."""
        return None

    def upscaler(self) -> Upscaler | None:
        """What `neurofed upscale --run` calls."""
        return None

    # What workers and the aggregator call

    def build_model(self) -> M:
        """Build the initial model, the same at every call. Torch's random generator does not change."""
        import torch

        with torch.random.fork_rng(devices=[]):
            torch.manual_seed(self.seed)
            model = self.create_model()
        self._manual_loop.add_model(self, model)
        return model

    @contextlib.contextmanager
    def use_test_partition(self, partition: int, partitions: int) -> Iterator[int]:
        """Context manager: `evaluate` scores one client's share of the test data, and the result is its weight.

        By default each client scores all test data, with the weight 1.
        """
        yield 1

    def score(self, model: M) -> Evaluation:
        """The result of `evaluate`. If that has counted the predictions, its scores get the names of the classes."""
        values = self.evaluate(model)
        scores = values.scores if isinstance(values, Evaluation) else None
        if scores and scores.confusion and len(scores.confusion.classes) == len(classes := self.classes):
            scores = replace(scores, confusion=replace(scores.confusion, classes=tuple(classes)))
        clip_s = self.measure_clip_s() if values else None
        by_example = values.by_example if isinstance(values, Evaluation) else None
        return Evaluation({**values, metrics.CLIP_S: clip_s} if clip_s else values, scores, by_example)

    def start_round(
        self, model: M, partition: int, partitions: int, round_number: int, *, local_steps: int = 0, work: float = 1.0
    ) -> LocalTraining:
        """Prepare the model for a round, and return what it is trained with.

        Args:
            model: has the weights of the global model.
            partition: the worker's partition, from 0.
            partitions: number of partitions.
            round_number: the round, from 1.
            local_steps: number of steps of a whole round; 0 means those of `epochs` epochs.
            work: fraction of the steps to do, in (0, 1]. The number of steps is rounded up.
        """
        per_epoch = self.batches_in_pass(partition, partitions)
        epochs = math.ceil(local_steps / (per_epoch or 1)) if local_steps else self.epochs
        context = RoundContext(self.seed, partition, partitions, round_number, epochs)
        self.begin_round(model, context)
        optimizer, loss = self.create_optimizer(model, context), self.create_loss(model, context)
        batches: Iterable[Batch] = self._round_batches(context)
        if per_epoch is None:
            batches = list(itertools.islice(batches, local_steps or None))
            all_steps = len(batches)
        else:
            all_steps = local_steps or per_epoch * epochs
        steps = max(1, math.ceil(work * all_steps))
        return LocalTraining(optimizer, loss, steps, itertools.islice(batches, steps))

    def _round_batches(self, context: RoundContext) -> Iterator[Batch]:
        for epoch in range(context.epochs):
            yield from self.epoch_batches(context, epoch)

    # The rest of `FederatedTask`, for programs with a training loop of their own

    def train_batches(self, partition: int, partitions: int, round_number: int, epoch: int) -> Iterator[Batch]:
        """One epoch of a partition. The models of `build_model`, `optimizer` and `loss` follow its round."""
        context = RoundContext(self.seed, partition, partitions, round_number, epoch + 1)
        self._manual_loop.enter(self, context)
        yield from self.epoch_batches(context, epoch)

    def optimizer(self, model: nn.Module) -> Optimizer:
        """A new optimizer, whose learning rate is that of the round of the latest `train_batches`."""
        return self._manual_loop.add_optimizer(self, model)

    def loss(self, outputs: Tensor, targets: Tensor) -> Tensor:
        """The mean loss of a batch, for the model with an `optimizer` that was called last, or else the newest."""
        return self._manual_loop.loss_function(self)(outputs, targets)


AnyTask: TypeAlias = BaseTask[Any, Any]


@contextlib.contextmanager
def evaluation_mode(model: nn.Module) -> Iterator[None]:
    """Context manager: evaluation mode without gradients. On exit the model is in the same mode as before."""
    import torch

    training = model.training
    model.eval()
    try:
        with torch.no_grad():
            yield
    finally:
        model.train(training)

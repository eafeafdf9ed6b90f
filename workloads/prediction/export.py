"""A trained model as the exports to ONNX and NIR need it: the whole network, its input and the metadata."""

from __future__ import annotations

import itertools
import json
from dataclasses import dataclass

import torch
from torch import Tensor, nn

from neuro_engine.built_in import mark_workload_module
from neuro_engine.chip import Chip
from neuro_engine.interop.module_call import ModuleCall
from neuro_engine.network import SpikingNetwork
from neurofed.errors import ConfigError
from neurofed.options.spec import DEFAULT_CHIP
from neurofed.version import __version__
from workloads.prediction import FileInput, TakesTensors, TensorInput
from workloads.prediction.model_file import TrainedModel
from workloads.prediction.predictor import Predictor
from workloads.prediction.timeline import read_clip_s
from workloads.task import AnyTask, RoundContext, as_task
from workloads.training.parameters import load_state

CHECKED_BATCH_SIZE = 5
TOLERANCE = 0.05
"""Largest difference in most of the checked examples, as a fraction of the largest output."""


@dataclass(frozen=True, slots=True)
class ExportedModel:
    """A model for other tools.

    Attributes:
        network: the whole network with the trained weights, in evaluation mode.
        input: what the network takes.
        classes: names of the outputs; empty if they are not classes.
        reading: how a classifier reads files; None if the model reads none.
        metadata: the origin of the model, and the classes as JSON.
        predictor: applies `network` to files; None if the model reads none.
    """

    network: SpikingNetwork
    input: TensorInput
    classes: tuple[str, ...]
    reading: FileInput | None
    metadata: dict[str, str | int]
    predictor: Predictor | None = None

    def draw_examples(self, count: int) -> Tensor:
        """A batch as `input.encode` takes it: of the input's examples, or of noise in bytes or in zeros and ones."""
        if (examples := self.input.examples) is not None:
            return examples[torch.arange(count) % len(examples)]
        generator, end = torch.Generator().manual_seed(count), 256 if self.input.dtype == "uint8" else 2
        return torch.randint(end, (count, *self.input.shape), generator=generator).to(getattr(torch, self.input.dtype))


@mark_workload_module
class WholeNetwork(nn.Module):
    """A trained model with all that lies between examples and scores, such as the scaling and a frozen backbone.

    Attributes:
        classes: names of the outputs; empty if they are not classes.
        input: the shape of an example, and a description of its values.
    """

    def __init__(self, model: ExportedModel) -> None:
        super().__init__()
        self.network, self.input, self.classes = model.network, model.input, model.classes

    def forward(self, examples: Tensor) -> Tensor:
        """The network's output for a batch. Raises a `ValueError` if an example has not the shape `input.shape`."""
        if tuple(examples.shape[1:]) != self.input.shape:
            raise ValueError(
                f"expected a batch of the shape {('N', *self.input.shape)}, got {tuple(examples.shape)}: "
                f"{self.input.description}"
            )
        output: Tensor = self.network(self.input.encode(examples))
        return output


def prepare_export(model: TrainedModel, file_format: str, advice: str = "") -> ExportedModel:
    """Build the network of a model.

    `advice` replaces the usual one in the error for a model that takes no tensors.

    Raises:
        ConfigError: if the model makes captions or images, or the shape of its input is not known.
        CheckpointError: if the workload builds another network than it did for the run.
    """
    model.require_complete()
    with model.prepare_task() as prepared:
        task = as_task(prepared)
        reading = task.file_input()
        answers = reading is None and task.file_answer(model.scores) is not None
        tensor = task.tensor_input() if isinstance(task, TakesTensors) else reading and reading.tensor
        described = tensor or _find_input(task, plain_only=answers)
        if described is None:
            reason = "makes captions or images with code around its network" if answers else "has no example input"
            raise ConfigError(
                f"{file_format} cannot describe this model, because {model.workload!r} {reason}; "
                + (advice or "export FILE.safetensors instead")
            )
        predictor = None
        if reading:
            predictor = Predictor(task, reading, model.weights, Chip.load(DEFAULT_CHIP), read_clip_s(model.scores))
            network = predictor.network
        else:
            network = task.build_model().eval()
            load_state(network, model.weights)
        model.set_input_kinds(network)
        classes = reading.classes if reading else task.classes
    metadata = {**describe_origin(model), "classes": json.dumps(classes)}
    return ExportedModel(network, described, classes, reading, metadata, predictor)


def describe_origin(model: TrainedModel) -> dict[str, str | int]:
    """The metadata that all exports of a run's model have."""
    origin: dict[str, str | int] = {"run": model.run, "round": model.round_number, "workload": model.workload}
    origin["neurofed"] = __version__
    if model.guarantee:
        origin["guarantee"] = json.dumps(model.guarantee)
    return origin


def describe_difference(expected: Tensor, outputs: Tensor) -> str:
    """How an export's outputs (B, ...) differ; empty if they do not. Rounding may flip a spike in some examples."""
    difference = (expected - outputs).abs().reshape(len(expected), -1).amax(1).median()
    return "" if difference <= TOLERANCE * expected.abs().max() else f"the outputs differ by {difference:.3g}"


def find_module_call(network: SpikingNetwork) -> ModuleCall | None:
    """What runs a user's module with its own forward method, if the network has one."""
    return next((layer for layer in network.layers.children() if isinstance(layer, ModuleCall)), None)


def has_plain_forward(network: nn.Module) -> bool:
    """Whether the network computes nothing but its `layers`."""
    return type(network).forward is SpikingNetwork.forward


def _find_input(task: AnyTask, *, plain_only: bool) -> TensorInput | None:
    """The input of a task that does not describe it: that of the calibration, which needs no data, or of training.

    With `plain_only`, there is none unless the network is a chain of layers that calibration runs.
    """
    network, inputs = task.build_model(), list[Tensor]()
    if plain_only and not has_plain_forward(network):
        return None
    first = network.layers if has_plain_forward(network) else network
    with first.register_forward_pre_hook(lambda _, arguments: inputs.append(arguments[0])):
        task.calibrate(network)
    if not (inputs or plain_only):
        inputs += [batch.inputs for batch in itertools.islice(task.epoch_batches(RoundContext(task.seed), 0), 1)]
    if not inputs:
        return None
    steps, _, *sample = inputs[0].shape
    return TensorInput("inputs", (steps, *sample), "the time steps of each example, as the task encodes them")

"""The task of a workload that `define_workload` has made."""

from __future__ import annotations

import contextlib
import inspect
import itertools
import random
from collections.abc import Iterator, Sequence
from functools import cached_property, partial
from pathlib import Path
from typing import Any

import numpy as np
import torch
from torch import Tensor, nn

from neuro_engine.calibration import calibrate
from neuro_engine.interop.adapter import AdaptedModule, ScoreNetwork, adapt_module, needs_calibration
from neuro_engine.layers import Readout
from neuro_engine.network import SpikingNetwork
from neurofed import metrics
from neurofed.errors import ConfigError
from workloads import registry
from workloads.balancing import BalancedLoss
from workloads.base import Batch, evaluate_classifier
from workloads.data.dataset import Indices, Splits, file_splits
from workloads.data.torch_datasets import Pair, is_class, split_example, stack_inputs, stack_targets
from workloads.dataset_task import DatasetTask, parse_classes
from workloads.own_data import KINDS, Array, OwnData
from workloads.prediction import FileInput, TensorInput
from workloads.settings import require
from workloads.task import Loss, RoundContext, evaluation_mode
from workloads.torch_module.definition import ModuleDefinition
from workloads.torch_module.settings import CLASSES, ModuleSettings, is_module, list_model_settings

_SAMPLE_EXAMPLES = 32
_GLOBAL_STREAM = 103
_OPTIMIZER_SETTINGS = ("optimizer", "lr", "momentum", "weight_decay")


class ModuleTask(DatasetTask[ModuleSettings, SpikingNetwork, Pair]):
    """Trains a module on Datasets. With classes as targets it is a classifier; otherwise its score is the loss.

    Raises:
        ConfigError: if the module, the Datasets and the settings do not fit each other.
    """

    def __init__(self, workload: ModuleDefinition, settings: ModuleSettings, seed: int) -> None:
        self.workload = workload
        super().__init__(settings, seed)
        self.micro_batch, self.test_batch_size = settings.micro_batch, settings.micro_batch or settings.batch_size
        test = workload.data.test
        with preserve_random_state():
            _seed_globally(seed)
            self._sample = test.read(range(0, len(test), max(1, len(test) // _SAMPLE_EXAMPLES))[:_SAMPLE_EXAMPLES])
        self._classifies = is_class(self._sample[0][1])
        self._check_settings()

    def _check_settings(self) -> None:
        workload, s, defaults = self.workload, self.settings, ModuleSettings()
        target = self._sample[0][1]
        require(
            self._classifies or workload.loss is not None,
            f"the targets are {target.dtype} of the shape {target.shape}: pass loss=, or make them whole class numbers",
        )
        require(
            not s.balance_classes or workload.loss is None,
            "setting 'balance_classes' adjusts the default loss: remove it, or loss=",
        )
        require(
            s.partition == "iid" or not workload.data.clients,
            f"setting 'partition': {s.partition!r} divides one Dataset, but each client has its own; remove it",
        )
        for name in _OPTIMIZER_SETTINGS if workload.optimizer else ():
            require(
                getattr(s, name) == getattr(defaults, name),
                f"setting {name!r} has no effect, because a function makes the optimizer: set it in that function",
            )

    def check(self, partitions: int) -> None:
        """Try the data of each worker, the model, the loss and the optimizer, so that mistakes show before a run."""
        model, context = self.build_model(), RoundContext(self.seed)
        self.create_optimizer(model, context)
        firsts = [indices[0] for indices in self.partition_indices(partitions)] if self.data.partitioned else []
        batch = self.collate([*self._sample[:2], *self.data.train.read(firsts[:_SAMPLE_EXAMPLES])])
        with evaluation_mode(model):
            loss = self._compute_loss(model, model(batch.inputs), batch.targets)
        if not isinstance(loss, Tensor) or loss.numel() != 1:
            raise ConfigError(f"loss: expected a tensor with the mean loss of a batch, got {loss!r:.60}")

    # Data

    def datasets(self, own: OwnData | None) -> Splits[Pair]:
        """See `DatasetTask`."""
        classes = parse_classes(self.settings.classes)
        if self.settings.data == registry.OWN:
            return file_splits(own, classes, self._read_file)
        return Splits(self.workload.data.train, self.workload.data.test, classes)

    def _read_file(self, path: Path) -> Array:
        assert self.workload.read is not None
        array: Array = split_example((self.workload.read(path), 0), f"read({path.name})")[0]
        return array

    @property
    def takes_own_data(self) -> bool:
        """See `BaseTask`."""
        return self.workload.read is not None

    def partition_indices(self, partitions: int) -> list[Indices]:
        """See `DatasetTask`. With a Dataset for each client, one partition has the examples of all."""
        data = self.workload.data
        if not (data.clients and self.data.partitioned):
            return super().partition_indices(partitions)
        require(
            partitions in (1, data.clients),
            f"expected {data.clients} workers, one for each Dataset of `clients`, got {partitions}",
        )
        if partitions == 1:
            return [np.arange(len(data.train))]
        parts = data.train.list_parts()
        # The aggregator assigns partitions by name, so worker-10 comes before worker-2
        return [parts[client] for client in sorted(range(partitions), key=str)]

    def collate(self, examples: Sequence[Pair], rng: np.random.Generator | None = None) -> Batch:
        """See `DatasetTask`."""
        inputs, targets = zip(*examples, strict=True)
        labels = stack_targets(targets)
        if self._classifies and not 0 <= labels.min() <= labels.max() < (outputs := self.adapted.outputs):
            wrong = labels[(labels < 0) | (labels >= outputs)][0]
            raise ConfigError(f"expected classes from 0 to {outputs - 1} for {outputs} outputs, got the class {wrong}")
        return Batch(self.adapted.arrange(self._stack(inputs)), labels)

    def _stack(self, inputs: Sequence[Any]) -> Tensor:
        return repeat_steps(stack_inputs(inputs), self.settings.steps)

    # The model

    @cached_property
    def adapted(self) -> AdaptedModule:
        """The module as a network for the chip."""
        examples, workload = self._stack([x for x, _ in self._sample]), self.workload
        with preserve_random_state():
            _seed_globally(self.seed)
            module = workload.model if is_module(workload.model) else workload.model(**self._collect_arguments())
            if not isinstance(module, nn.Module):
                raise ConfigError(f"model: expected its function to return a torch module, got {type(module).__name__}")
            try:
                adapted = adapt_module(module, examples, layout=workload.layout, output=workload.output)
            except ValueError as error:
                raise ConfigError(f"model: {error}") from None
        require(
            not self._classifies or adapted.outputs > 1,
            "model: expected an output (B, classes) or (T, B, classes) with at least two classes; targets that are no "
            "classes must be floating-point numbers",
        )
        require(
            len(self.data.classes) in (0, adapted.outputs),
            f"model: expected an output for each of the {len(self.data.classes)} classes, got {adapted.outputs}; a "
            f"function that makes the model gets their number as its argument `{CLASSES}`",
        )
        return adapted

    def _collect_arguments(self) -> dict[str, Any]:
        model, data = self.workload.model, self.workload.data
        arguments = {name: getattr(self.settings, name) for name in list_model_settings(model)}
        if CLASSES in inspect.signature(model).parameters:
            names = self.data.classes or data.train.class_names
            arguments[CLASSES] = len(names) or int(max(data.train.labels.max(), data.test.labels.max())) + 1
        return arguments

    @property
    def classes(self) -> tuple[str, ...]:
        """The names in the setting `classes`, or those of the Dataset, or numbers."""
        if not self._classifies:
            return ()
        outputs, names = self.adapted.outputs, self.data.classes or self.workload.data.train.class_names
        return names if len(set(names)) == len(names) == outputs else tuple(map(str, range(outputs)))

    def create_model(self) -> SpikingNetwork:
        """See `BaseTask`."""
        return self.adapted.build_network()

    def calibrate(self, model: SpikingNetwork) -> None:
        """Set the gains of a new network of NeuroFed's layers, on some test inputs. Other weights stay as they are."""
        if needs_calibration(model):
            with preserve_random_state():
                _seed_globally(self.seed)
                calibrate(model, self.adapted.arrange(self._stack([x for x, _ in self._sample])))

    def list_notes(self) -> list[str]:
        """See `BaseTask`."""
        return [self.adapted.note] if self.adapted.note else []

    def head_names(self, model: SpikingNetwork) -> list[str]:
        """Those of a final `Readout`, under the names that they have in this network."""
        *_, (_, last) = ("", None), *model.engine_layers()
        head = {id(x) for x in last.parameters()} if isinstance(last, Readout) else ()
        return [name for name, x in model.state_dict(keep_vars=True).items() if id(x) in head]

    def constant_names(self, model: SpikingNetwork) -> list[str]:
        """The parameters that the user has frozen."""
        parameters = self.adapted.network.named_parameters(remove_duplicate=False)
        return [name for name, parameter in parameters if not parameter.requires_grad]

    def restore_state(self, model: nn.Module) -> dict[str, Tensor]:
        """See `BaseTask`."""
        return self.adapted.restore_state(model.state_dict())

    # Training and evaluation

    def begin_round(self, model: SpikingNetwork, context: RoundContext) -> None:
        """Seed the generators that dropout and the transforms of Datasets draw from."""
        _seed_globally(context.torch_seed(_GLOBAL_STREAM))

    def loss(self, outputs: Tensor, targets: Tensor) -> Tensor:
        """The workload's loss, or else the cross-entropy."""
        return (self.workload.loss or nn.functional.cross_entropy)(outputs.float(), targets)

    def create_loss(self, model: SpikingNetwork, context: RoundContext) -> Loss:
        """See `BaseTask`."""
        if not self.settings.balance_classes:
            return partial(self._compute_loss, model)
        labels = self.data.train.labels[self.partition_indices(context.partitions)[context.partition]]
        return BalancedLoss(self.loss, labels, len(self.classes))

    def _compute_loss(self, model: nn.Module, outputs: Tensor, targets: Tensor) -> Tensor:
        """The user's loss gets what the user's module returns, with its time steps."""
        if self.workload.loss and isinstance(model, ScoreNetwork) and model.last_output is not None:
            outputs = model.last_output
        return self.loss(outputs, targets)

    def create_optimizer(self, model: SpikingNetwork, context: RoundContext) -> torch.optim.Optimizer:
        """That of the settings, or of the workload's function. The schedule of the settings applies to both."""
        if self.workload.optimizer is None:
            return super().create_optimizer(model, context)
        optimizer = self.workload.optimizer([x for x in model.parameters() if x.requires_grad])
        if not isinstance(optimizer, torch.optim.Optimizer):
            raise ConfigError(
                f"optimizer: expected its function to return an optimizer, got {type(optimizer).__name__}"
            )
        for group in optimizer.param_groups:
            group["lr"] *= self.settings.lr_in_round(context.round_number) / self.settings.lr
        return optimizer

    def evaluate(self, model: SpikingNetwork) -> dict[str, float]:
        """Accuracy and loss on the test set; only the loss unless the targets are classes."""
        batches, loss = self.test_batches(), partial(self._compute_loss, model)
        if (first := next(batches, None)) is None:
            return {}
        batches = itertools.chain([first], batches)
        if self._classifies:
            return evaluate_classifier(model, batches, loss)
        with evaluation_mode(model):
            losses, sizes = zip(*((float(loss(model(b.inputs), b.targets)), b.size) for b in batches), strict=True)
        return {metrics.LOSS: float(np.average(losses, weights=sizes))}

    def file_input(self) -> FileInput | None:
        """See `BaseTask`. It needs the workload's `read`."""
        if not (self.workload.read and self._classifies):
            return None
        (kind,) = registry.find_layout(self.settings).kinds  # type: ignore[union-attr]
        shape, description = self._sample[0][0].shape, "examples as the workload's `read` returns them"
        tensor = TensorInput("inputs", shape, description, encode=self._encode)
        return FileInput(
            self.classes, KINDS[kind], lambda path: self._encode(stack_inputs([self._read_file(path)])), tensor=tensor
        )

    def _encode(self, examples: Tensor) -> Tensor:
        return self.adapted.arrange(repeat_steps(examples, self.settings.steps))


def repeat_steps(examples: Tensor, steps: int) -> Tensor:
    """Examples (B, ...) as sequences (B, steps, ...) that share their memory. With 0 steps they stay as they are."""
    return examples[:, None].expand(-1, steps, *examples.shape[1:]) if steps else examples


@contextlib.contextmanager
def preserve_random_state() -> Iterator[None]:
    """Context manager: afterwards the global generators of torch, numpy and Python continue where they were."""
    python_state, numpy_state = random.getstate(), np.random.get_state()
    try:
        with torch.random.fork_rng(devices=[]):
            yield
    finally:
        random.setstate(python_state)
        np.random.set_state(numpy_state)


def _seed_globally(seed: int) -> None:
    torch.manual_seed(seed)
    np.random.seed(seed % 2**32)
    random.seed(seed)

"""The task of a workload that `define_workload` has made."""

from __future__ import annotations

import inspect
import itertools
import math
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from functools import cached_property, partial
from pathlib import Path
from typing import Any, TypeVar

import numpy as np
import torch
from torch import Tensor, nn

from neuro_engine.calibration import calibrate
from neuro_engine.interop.adapted_module import AdaptedModule, ScoreNetwork
from neuro_engine.interop.adapter import needs_calibration
from neuro_engine.interop.module_copy import preserve_hook_lists
from neuro_engine.layer_names import format_tensor_name
from neuro_engine.layers import Readout
from neuro_engine.network import SpikingNetwork
from neurofed.errors import ConfigError
from workloads import registry
from workloads.base import Batch
from workloads.class_sizes import parse_class_sizes
from workloads.data.dataset import Indices, Splits, file_splits
from workloads.data.torch_datasets import Pair, is_class, split_example, stack_inputs
from workloads.dataset_task import DatasetTask, parse_classes
from workloads.own_data import KINDS, Array, OwnData
from workloads.prediction import FileInput, TensorInput
from workloads.settings import require
from workloads.task import LocalTraining, Loss, RoundContext, SumsMethod
from workloads.task.round import OwnResult, RoundHost, find_client
from workloads.torch_module.batches import Collator, repeat_steps
from workloads.torch_module.definition import ModuleDefinition
from workloads.torch_module.last_layer import find_head
from workloads.torch_module.local_layers import find_local_names
from workloads.torch_module.own_round import OwnRound
from workloads.torch_module.prepared import PreparedModule, list_names, prepare_module
from workloads.torch_module.scoring import loss_ranks_classes, score_module
from workloads.torch_module.settings import CLASSES, ModuleSettings, check_settings, is_module, list_model_settings
from workloads.torch_module.site_data import create_site_splits
from workloads.torch_module.trial import TrialResult, are_identical, run_trial
from workloads.torch_module.unused_outputs import UnusedOutput, find_unused_outputs
from workloads.torch_module.wrapped_optimizers import is_private
from workloads.training.balancing import BalancedLoss, adjust_loss
from workloads.training.last_sums import Progress, create_last_sums
from workloads.training.personal import personal_names
from workloads.training.random_state import preserve_random_state, seed_globally

T = TypeVar("T")
_SAMPLE_EXAMPLES = 32
_GLOBAL_STREAM = 103
_LAYOUT_WORDS = {"time-first": "(T, B, ...)", "batch-first": "(B, ...)", "step": "one time step in each call"}


class ModuleTask(DatasetTask[ModuleSettings, SpikingNetwork, Pair]):
    """Trains a module on Datasets. If its outputs are the classes of the targets, it is a classifier.

    Raises:
        ConfigError: if the module, the Datasets and the settings do not fit each other.
    """

    def __init__(self, workload: ModuleDefinition, settings: ModuleSettings, seed: int) -> None:
        self.workload = workload
        super().__init__(settings, seed)
        self.micro_batch, self.test_batch_size = settings.micro_batch, settings.micro_batch or settings.batch_size
        test = workload.data.test
        with preserve_random_state(seed):
            self._sample = test.read(range(0, len(test), max(1, len(test) // _SAMPLE_EXAMPLES))[:_SAMPLE_EXAMPLES])
            target = Collator(workload.collate)(self._sample[:1])[1][0]
        self._has_class_targets = is_class(target)
        if settings.data == registry.OWN and self.data.classes:  # private folders may have fewer classes
            self._sample = [(x, np.asarray(n % len(self.data.classes))) for n, (x, _) in enumerate(self._sample)]
        require(
            self._has_class_targets or workload.loss is not None or bool(workload.own_loop and workload.metrics),
            f"the targets are {str(target.dtype).removeprefix('torch.')} of the shape {tuple(target.shape)}: pass "
            "loss=, or make them whole class numbers",
        )
        check_settings(workload, settings)

    @cached_property
    def _findings(self) -> dict[str, Any]:
        shared, key = self.workload.findings, (self.settings, self.seed)
        if key not in shared:
            shared.clear()
        return shared.setdefault(key, {})

    def _find_once(self, name: str, find: Callable[[], T]) -> T:
        """The result of a trial, which is the same on every machine and leaves no trace in the user's objects."""
        if name not in self._findings:
            with preserve_random_state(self.seed), torch.inference_mode(False), torch.enable_grad():
                self._findings[name] = find()
        result: T = self._findings[name]
        return result

    def check(self, partitions: int, *, replays: bool = False) -> None:
        """Try the data of each worker, the model and the user's functions, so that mistakes show before a run."""
        self._check_class_lists()
        parts = self.partition_indices(partitions) if self.data.partitioned else []
        batch = self.collate([*self._sample[:2], *self.data.train.read([part[0] for part in parts][:_SAMPLE_EXAMPLES])])
        for name, is_used in (("replay", replays), ("micro_batch", self.micro_batch)):
            require(
                not is_used or torch.is_tensor(batch.inputs),
                f"{name}: needs one input for each example, but {self.prepared.name} takes several: remove it",
            )
        smallest = min(self.settings.batch_size, *map(len, parts), math.ceil(self.micro_batch / 2) or 2)
        require(
            self._trial.takes_one_example or smallest > 1 or bool(self.adapted.call.fixed_batch),
            f"{self.prepared.name} cannot train on one example, as a batch norm cannot: give each client and each "
            "batch at least two, and micro_batch at least three",
        )
        self._refuse_features_as_scores()
        personal_names(self, self.adapted.network)  # refuses a wrong `local`
        if sums := self.sums():
            sums.list_sizes(self.adapted.network)  # refuses too wide a layer

    def _check_class_lists(self) -> None:
        """Where the Datasets disagree on classes, the outputs and the setting `classes` must fit their common list."""
        data = self.workload.data
        if not (data.class_note and self.data.partitioned and self._classifies):
            return
        require(
            self.adapted.outputs >= len(data.class_names),
            f"model: has only {self.adapted.outputs} outputs, but {data.class_note}. Add outputs, or correct the names",
        )
        is_reordered = self.data.classes != data.class_names and set(self.data.classes) == set(data.class_names)
        require(not is_reordered, f"setting 'classes' has another order: remove it; {data.class_note}")

    @property
    def _unused_outputs(self) -> list[UnusedOutput]:
        return self._find_once("unused", lambda: find_unused_outputs(self.prepared, self._trial_size))

    def _refuse_features_as_scores(self) -> None:
        """Refuse a classifier whose first output does not fit the classes, if an unused one does."""
        if not (self._unused_outputs and self._ranks_classes) or self.workload.own_loop:
            return
        classes = self._find_once("classes", self._count_classes)
        for unused in self._unused_outputs:
            require(
                unused.width != classes or self.adapted.outputs == classes,
                f"the first output of {self.prepared.name} has {self.adapted.outputs} values for {classes} classes, "
                f"and would leave {list_names(unused.parameters)} untrained: choose the scores, as with "
                "output=lambda outputs: outputs[-1]",
            )

    # Data

    def datasets(self, own: OwnData | None) -> Splits[Pair]:
        classes = parse_classes(self.settings.classes)
        if self.settings.data == registry.OWN and self.workload.load:
            return create_site_splits(own, classes)
        if self.settings.data == registry.OWN:
            return file_splits(own, classes, self._read_file)
        return Splits(self.workload.data.train, self.workload.data.test, classes)

    def _read_file(self, path: Path) -> Array:
        assert self.workload.read is not None
        find_white = self.workload.data.pixel_scale.find_white
        array: Array = split_example((self.workload.read(path), 0), f"read({path.name})", find_white)[0]
        return array

    @property
    def takes_own_data(self) -> bool:
        return bool(self.workload.read or self.workload.load)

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
        return [parts[find_client(partition, partitions)] for partition in range(partitions)]

    def batches_in_pass(self, partition: int, partitions: int) -> int:
        """Number of batches of an epoch."""
        batches, rest = divmod(self.partition_sizes(partitions)[partition], self.settings.batch_size)
        return batches + (rest > 0 and not (batches and self._joins_last_example(rest)))

    def _joins_last_example(self, rest: int) -> bool:
        return rest == 1 and not (self._trial.takes_one_example or self.adapted.call.fixed_batch)

    def _divide_epoch(self, order: list[int]) -> Iterator[list[int]]:
        size, rest = self.settings.batch_size, len(order) % self.settings.batch_size
        if len(order) > size and self._joins_last_example(rest):
            yield from super()._divide_epoch(order[: -size - 1])
            yield order[-size - 1 :]
            return
        filling = -len(order) % size if self.adapted.call.fixed_batch else 0
        yield from super()._divide_epoch([*order, *itertools.islice(itertools.cycle(order), filling)])

    def collate(self, examples: Sequence[Pair], rng: np.random.Generator | None = None) -> Batch:
        """A batch for the network. Raises `ConfigError` for a class that has no output."""
        batch = self.prepared.collate(examples)
        labels, outputs = batch.targets, self.adapted.outputs
        if self._classifies and not 0 <= labels.min() <= labels.max() < outputs:
            wrong = labels[(labels < 0) | (labels >= outputs)][0]
            raise ConfigError(f"expected classes from 0 to {outputs - 1} for {outputs} outputs, got the class {wrong}")
        return batch

    # The model

    @property
    def prepared(self) -> PreparedModule:
        """The module as a network for the chip, with the user's functions."""
        return self._find_once("prepared", self._prepare)

    @property
    def adapted(self) -> AdaptedModule:
        """The module as a network for the chip."""
        return self.prepared.adapted

    def _prepare(self) -> PreparedModule:
        workload = self.workload
        module = workload.model if is_module(workload.model) else workload.model(**self._collect_arguments())
        if not isinstance(module, nn.Module):
            raise ConfigError(f"model: expected its function to return a torch module, got {type(module).__name__}")
        with preserve_hook_lists(module):
            prepared = prepare_module(workload, module, self._sample, self.settings)
        outputs = prepared.adapted.outputs
        require(
            outputs > 1 or workload.loss is not None or bool(workload.own_loop and workload.metrics),
            "model: expected an output (B, classes) or (T, B, classes) with at least two classes; for other outputs, "
            "choose the scores with output=, or pass loss=",
        )
        require(
            prepared.adapted.has_clear_time or workload.loss is not None or bool(workload.own_loop),
            f"model: cannot tell which axis of the output {prepared.adapted.output_shape} has the time steps: reduce "
            "them yourself, as with output=lambda x: x.sum(1)",
        )
        require(
            len(self.data.classes) in (0, outputs),
            f"model: expected an output for each of the {len(self.data.classes)} classes, got {outputs}; a "
            f"function that makes the model gets their number as its argument `{CLASSES}`",
        )
        return prepared

    @property
    def _trial(self) -> TrialResult:
        def run() -> TrialResult:
            create = partial(self.create_optimizer, context=RoundContext(self.seed))
            with preserve_hook_lists(self.adapted.network):
                return run_trial(self.prepared, self._trial_size, create, scales_loss="fp16" in self._wanted_precision)

        return self._find_once("trial", run)

    @property
    def precision(self) -> str:
        """That of the settings, or fp32 if the loss scale of fp16 would change the module's training."""
        if "fp16" not in self._wanted_precision or self._trial.allows_loss_scale:
            return self._wanted_precision
        require(
            self._wanted_precision == "fp16",
            f"setting 'precision': {self._wanted_precision} needs a loss scale, but a hook or backward method of "
            f"{self.prepared.name} depends on the size of gradients: remove the setting",
        )
        return "fp32"  # in a module with such code, fp16 rounds nothing

    @precision.setter
    def precision(self, name: str) -> None:
        self._wanted_precision = name

    @property
    def _trial_size(self) -> int:
        return self.adapted.call.fixed_batch or max(2, self.test_batch_size)

    @property
    def _ranks_classes(self) -> bool | None:
        """Whether the largest output is the predicted class. None if the user's functions do not show that."""
        if not (self._has_class_targets and self.adapted.outputs > 1):
            return False
        if self.workload.loss is None:
            return None if self.workload.own_loop else True
        return self._find_once("ranks", lambda: loss_ranks_classes(self.prepared, self._trial_size))

    @property
    def _classifies(self) -> bool:
        return self._ranks_classes is not False

    def _collect_arguments(self) -> dict[str, Any]:
        model = self.workload.model
        arguments = {name: getattr(self.settings, name) for name in list_model_settings(model)}
        if CLASSES in inspect.signature(model).parameters:
            arguments[CLASSES] = self._count_classes()
        return arguments

    def _count_classes(self) -> int:
        data = self.workload.data
        names = self.data.classes or data.class_names
        require(
            bool(names) or self.data.partitioned or not self.workload.load,
            f"model: takes the argument `{CLASSES}`, but only the workers have data: pass classes=, a number or names",
        )
        return len(names) or int(max(data.train.labels.max(), data.test.labels.max())) + 1

    @property
    def classes(self) -> tuple[str, ...]:
        """The names in the setting `classes`, or those of the Dataset, or numbers."""
        if not self._classifies:
            return ()
        outputs, names = self.adapted.outputs, self.data.classes or self.workload.data.class_names
        return names if len(set(names)) == len(names) == outputs else tuple(map(str, range(outputs)))

    def create_model(self) -> SpikingNetwork:
        return self.adapted.build_network()

    def calibrate(self, model: SpikingNetwork) -> None:
        """Set the gains of a new network of NeuroFed's layers, on some test inputs. Other weights stay as they are."""
        if needs_calibration(model):
            with preserve_random_state(self.seed), preserve_hook_lists(model):
                calibrate(model, self.prepared.collate(self._sample).inputs)

    def list_notes(self) -> list[str]:
        """How the run differs from a plain loop over the module, and what its accuracy means."""
        notes, name = [*self.prepared.notes, *self._trial.notes], self.prepared.name
        notes += self.workload.data.list_notes()
        if self.data.partitioned and self.workload.data.overlap_note:
            notes.append(self.workload.data.overlap_note)
        if self.workload.local:
            notes.append(
                "each client scores the model with its own local layers; the stored model has their first values"
            )
        notes += self._describe_unused_outputs()
        notes += self._describe_scores()
        if needs_calibration(self.adapted.network):
            inputs = ", on random inputs: pass some public examples as test=" if self.workload.test is None else ""
            notes.append(f"the gains of the new spiking layers are calibrated first{inputs}")
        if size := self.adapted.call.fixed_batch:
            notes.append(f"{name} takes only batches of {size}: repeated examples fill the last one")
        elif not self._trial.takes_one_example:
            notes.append(f"{name} cannot train on one example: a last batch of one joins the batch before")
        if self._has_class_targets and self.workload.metrics is None:
            notes += self._describe_accuracy()
        return notes

    def _describe_scores(self) -> Iterator[str]:
        """Where the time steps are, and how they become scores."""
        network, name = self.adapted.network, self.prepared.name
        if not (isinstance(network, ScoreNetwork) and network.time_axis is not None and self._classifies):
            return
        takes = _LAYOUT_WORDS[self.adapted.layout]
        where = "" if self.adapted.layout == "step" else f", and returns its time steps on axis {network.time_axis}"
        scores = "the spike counts" if network.counts_spikes else "the mean over time, because the output is no spikes"
        use = (
            "the accuracy takes" if self.workload.loss or self.workload.own_loop else "the loss is the cross-entropy of"
        )
        yield f"{name} takes {takes}{where}; {use} {scores}"

    def _describe_unused_outputs(self) -> Iterator[str]:
        names = list(dict.fromkeys(name for unused in self._unused_outputs for name in unused.parameters))
        if names:
            use = "scores" if self.workload.own_loop else "trains and scores"
            yield (
                f"the run {use} the first output of {self.prepared.name}, which does not depend on "
                f"{list_names(names)}: to choose another, pass output="
            )

    def _describe_accuracy(self) -> Iterator[str]:
        if self._ranks_classes is False:
            yield "loss= does not take each output for a class, so the run has no accuracy: compute one in metrics="
        elif self._ranks_classes is None and self.adapted.outputs > self._count_test_classes():
            yield (
                f"the accuracy takes each of the {self.adapted.outputs} outputs for a class, but the test set has "
                "fewer classes: for a population code, compute it in metrics="
            )

    def _count_test_classes(self) -> int:
        if self.workload.test is None:  # made-up examples tell nothing
            return self.adapted.outputs
        return int(self.workload.data.test.labels.max()) + 1

    def personal(self, model: SpikingNetwork) -> list[str]:
        """The tensors of the workload's `local`."""
        local = self.workload.local
        return find_local_names(model, self.adapted.restore_call(model).module, local) if local else []

    def head_names(self, model: SpikingNetwork) -> list[str]:
        """Those of a final `Readout`, under the names that they have in this network."""
        *_, (_, last) = ("", None), *model.engine_layers()
        head = {id(x) for x in last.parameters()} if isinstance(last, Readout) else ()
        return [name for name, x in model.state_dict(keep_vars=True).items() if id(x) in head]

    def constant_names(self, model: SpikingNetwork) -> list[str]:
        """The frozen parameters and the buffers that training does not write."""
        return list(self._trial.constant_names)

    def restore_state(self, model: nn.Module) -> dict[str, Tensor]:
        return self.adapted.restore_state(model.state_dict())

    # Training and evaluation

    def begin_round(self, model: SpikingNetwork, context: RoundContext) -> None:
        """Seed the generators that dropout and the transforms of Datasets draw from."""
        seed_globally(context.torch_seed(_GLOBAL_STREAM))

    def start_round(
        self, model: SpikingNetwork, partition: int, partitions: int, round_number: int, **options: Any
    ) -> LocalTraining:
        """Prepare a round, with the user's loop if there is one."""
        training = super().start_round(model, partition, partitions, round_number, **options)
        if not self.workload.own_loop:
            return replace(training, batches=self._guard_batches(model, training.batches))

        def read_batches() -> Iterator[Batch]:
            context = RoundContext(self.seed, partition, partitions, round_number)
            epochs = range(math.ceil(training.steps / (self.batches_in_pass(partition, partitions) or 1)))
            batches = (batch for epoch in epochs for batch in self.epoch_batches(context, epoch))
            return itertools.islice(batches, training.steps)

        def count_labels() -> Tensor:
            return self.prepared.count_labels(self.data.train.labels[self.partition_indices(partitions)[partition]])

        own_round = OwnRound(
            self.prepared, model, training.optimizer, round_number, read_batches, training.steps, count_labels
        )

        def run(host: RoundHost) -> OwnResult:
            with self._guard_constants(model):
                return own_round(host)

        return replace(training, own_round=run)

    def _guard_batches(self, model: SpikingNetwork, batches: Iterable[Batch]) -> Iterator[Batch]:
        with self._guard_constants(model):
            yield from batches

    @contextmanager
    def _guard_constants(self, model: SpikingNetwork) -> Iterator[None]:
        """Context manager: at its end, fail if a tensor has changed whose change would be lost."""
        state, local = model.state_dict(), set(self.personal(model))
        before = {name: state[name].clone() for name in self._trial.constant_names if name not in local}
        yield
        state = model.state_dict()
        if changed := [format_tensor_name(name) for name, x in before.items() if not are_identical(x, state[name])]:
            raise ConfigError(
                f"{list_names(changed)}: has changed in training, but was taken for a constant, because the first "
                "steps do not write it: write it in each step, as with x.copy_(x)"
            )

    def loss(self, outputs: Tensor, targets: Tensor) -> Tensor:
        """The workload's loss, or else the cross-entropy."""
        return (self.workload.loss or nn.functional.cross_entropy)(outputs.float(), targets)

    def create_loss(self, model: SpikingNetwork, context: RoundContext) -> Loss:
        if not self.settings.balance_classes:
            if sizes := parse_class_sizes(self.settings.class_sizes, len(self.classes)):
                return adjust_loss(self.loss, sizes)
            return partial(self.prepared.compute_loss, model)
        labels = self.data.train.labels[self._divide_once(context.partitions).indices[context.partition]]
        return BalancedLoss(self.loss, labels, len(self.classes))

    def create_optimizer(self, model: SpikingNetwork, context: RoundContext) -> torch.optim.Optimizer:
        """That of the settings, or of the workload's function. The schedule of the settings applies to both."""
        if self.workload.optimizer is None:
            return super().create_optimizer(model, context)
        optimizer = self.prepared.call_optimizer(model)
        if is_private(optimizer):
            cause = f"{type(optimizer).__name__} clips the gradient of each example"
            scales_loss = "fp16" in self._wanted_precision
            require(not scales_loss, f"{cause}, which the loss scale changes: pass precision='fp32'")
            require(not self.micro_batch, f"{cause}, which micro_batch scales down: remove micro_batch")
        for group in optimizer.param_groups:
            group["lr"] *= self.settings.lr_in_round(context.round_number) / self.settings.lr
        return optimizer

    def sums(self) -> SumsMethod[SpikingNetwork] | None:
        """With the setting `last_sums`, those that refit the module's last linear layer."""
        if not self.settings.last_sums:
            return None
        require(self._classifies, "last_sums: needs class labels, and one output for each class: remove it")
        if self.workload.optimizer:
            adds_noise = self._find_once("noise", lambda: is_private(self.prepared.call_optimizer(self.create_model())))
            require(
                not adds_noise,
                "last_sums: exact feature statistics would break the privacy of the optimizer: remove it",
            )
        head = self._find_once("head", lambda: find_head(self.prepared))
        fixed_batch = self.adapted.call.fixed_batch
        size = fixed_batch or self.test_batch_size

        def read_features(
            model: SpikingNetwork, partition: int, partitions: int, report: Progress
        ) -> Iterator[tuple[Tensor, Tensor]]:
            self.begin_round(model, RoundContext(self.seed, partition, partitions))
            indices = self.partition_indices(partitions)[partition].tolist()
            for start in range(0, len(indices), size):
                if examples := self.data.train.read(indices[start : start + size]):
                    count = len(examples)
                    batch = self.collate([*examples, *[examples[0]] * (fixed_batch - count)])
                    yield head.compute_features(model, batch)[:count], batch.targets[:count]
                report(min(start + size, len(indices)), len(indices))

        return create_last_sums(head.find_layer, read_features, balanced=self.settings.balances_head)

    def evaluate(self, model: SpikingNetwork) -> dict[str, float]:
        """Accuracy, loss and the user's metrics, as far as they exist. Also by client, if each has a test set."""
        if next(self.test_batches(), None) is None:
            return {}
        data, has_loss = self.workload.data, self.workload.loss is not None
        test_sets = [(len(self.data.test), self.test_batches)]
        if data.has_client_tests and self.data.test is data.test and self._test_indices is None:
            test_sets = [(len(part), partial(self._read_test_batches, part)) for part in data.test.list_parts()]
        return score_module(self.prepared, model, test_sets, classifies=self._classifies, has_loss=has_loss)

    def _read_test_batches(self, indices: Indices) -> Iterator[Batch]:
        for start in range(0, len(indices), self.test_batch_size):
            yield self.collate(self.data.test.read(indices[start : start + self.test_batch_size].tolist()))

    def list_test_partition(self, partition: int, partitions: int) -> Sequence[int]:
        """The client's test set, or else its share of the common one."""
        data = self.workload.data
        if not (data.has_client_tests and self.data.test is data.test and partitions == data.clients):
            return super().list_test_partition(partition, partitions)
        indices: list[int] = data.test.list_parts()[find_client(partition, partitions)].tolist()
        return indices

    def file_input(self) -> FileInput | None:
        """See `BaseTask`. It needs the workload's `read`."""
        if not (self.workload.read and self._classifies):
            return None
        fit = self.prepared.collator.fit_channels
        description = "examples as the workload's `read` returns them"
        tensor = TensorInput("inputs", fit(self._sample[0][0]).shape, description, encode=self._encode)

        def read(path: Path) -> Tensor:
            return self._encode(stack_inputs([fit(self._read_file(path))]))

        return FileInput(self.classes, KINDS[self.workload.files], read, tensor=tensor)

    def _encode(self, examples: Tensor) -> Tensor:
        inputs: Tensor = self.adapted.arrange(repeat_steps(examples, self.settings.steps))
        return inputs

"""The task of a workload that `define_workload` has made."""

from __future__ import annotations

import itertools
import math
from collections.abc import Iterator, Sequence
from dataclasses import replace
from functools import cached_property, partial
from pathlib import Path
from typing import Any

import numpy as np
import torch
from torch import Tensor, nn

from neuro_engine.calibration import calibrate
from neuro_engine.interop.adapted_module import AdaptedModule
from neuro_engine.interop.adapter import needs_calibration
from neuro_engine.interop.module_copy import preserve_hook_lists
from neuro_engine.layers import Readout
from neuro_engine.network import SpikingNetwork
from neurofed.system.exits import fail_on_exit
from workloads import registry
from workloads.base import Batch
from workloads.class_sizes import parse_class_sizes
from workloads.data.dataset import Dataset, Indices, Splits, file_splits
from workloads.data.torch_datasets import Pair, split_example, spread_indices
from workloads.dataset_task import DatasetTask
from workloads.notices import warn_once
from workloads.own_data import Array, OwnData
from workloads.prediction import FileInput, TensorInput
from workloads.settings import require
from workloads.task import LocalTraining, Loss, RoundContext, SumsMethod
from workloads.task.round import OwnResult, RoundHost, find_client
from workloads.torch_module.constants import guard_batches, guard_constants
from workloads.torch_module.definition import ModuleDefinition
from workloads.torch_module.example_checks import ExampleChecker, describe_other_scale
from workloads.torch_module.example_input import describe_example_input
from workloads.torch_module.example_spec import ExampleSpec
from workloads.torch_module.findings import SAMPLE_EXAMPLES, Findings
from workloads.torch_module.last_layer import find_head
from workloads.torch_module.local_layers import find_local_names
from workloads.torch_module.module_optimizer import create_module_optimizer
from workloads.torch_module.notes import list_module_notes
from workloads.torch_module.overlap import describe_overlap
from workloads.torch_module.own_round import OwnRound
from workloads.torch_module.predicting import describe_file_input
from workloads.torch_module.prepared import PreparedModule
from workloads.torch_module.refusals import (
    check_class_lists,
    check_longest_readout,
    check_one_input,
    check_one_shape,
    check_readout,
    check_smallest_batch,
    refuse_features_as_scores,
)
from workloads.torch_module.scoring import score_module
from workloads.torch_module.settings import ModuleSettings, check_settings
from workloads.torch_module.survey import AllExamples, Examples
from workloads.torch_module.targets import to_class_numbers
from workloads.torch_module.wrapped_optimizers import is_private
from workloads.training.balancing import BalancedLoss, adjust_loss
from workloads.training.last_sums import Progress, create_last_sums
from workloads.training.personal import personal_names
from workloads.training.random_state import preserve_random_state, seed_globally

_GLOBAL_STREAM = 103


class ModuleTask(DatasetTask[ModuleSettings, SpikingNetwork, Pair]):
    """Trains a module on Datasets. If its outputs are the classes of the targets, it is a classifier.

    Raises:
        ConfigError: if the module, the Datasets and the settings do not fit each other.
    """

    def __init__(self, workload: ModuleDefinition, settings: ModuleSettings, seed: int) -> None:
        self.workload = workload
        self.findings = Findings(workload, settings, seed)
        super().__init__(settings, seed)
        self.micro_batch, self.test_batch_size = settings.micro_batch, self.findings.pass_size
        check_settings(workload, settings)

    def check(self, partitions: int, *, replays: bool = False) -> None:
        """Try the data of each worker, the model and the user's functions, so that mistakes show before a run."""
        self._check_meaning()
        self._check_shared_data()
        parts = self.partition_indices(partitions) if self.data.partitioned else []
        first_examples = self.data.train.read([part[0] for part in parts][:SAMPLE_EXAMPLES])
        batch = self.collate([*self.findings.sample[:2], *first_examples])
        if replays:
            self.check_replay()
        if self.micro_batch:
            check_one_input(self.findings, batch, "micro_batch")
        smallest = min(self.settings.batch_size, *map(len, parts), math.ceil(self.micro_batch / 2) or 2)
        advice = "give each client and each batch at least two, and micro_batch at least three"
        check_smallest_batch(self.findings, smallest, advice)
        refuse_features_as_scores(self.findings)
        personal_names(self, self.adapted.network)  # refuses a wrong `local`
        if sums := self.sums():
            sums.list_sizes(self.adapted.network)  # refuses too wide a layer

    def _check_meaning(self) -> None:
        """Refuse a new run whose classes or scores would be a guess. A stored model of such a run still opens."""
        check_class_lists(self.findings)
        if not self.prepared.has_readout:
            _ = self.findings.trial  # an error of the user's functions comes first
            check_readout(self.findings)

    def check_replay(self) -> None:
        """See `workloads.rules.ChecksReplay`. The memory holds single inputs of one shape."""
        check_one_input(self.findings, self.collate(self.findings.sample[:2]), "replay")
        if isinstance(self.data.train, Examples):
            check_one_shape(self.data.train.survey())

    def _check_shared_data(self) -> None:
        if self.data.partitioned:
            self.findings.find_once("checked", self._check_examples)
            _ = self.workload.data.unseen

    def _check_examples(self) -> None:
        for examples in (self.data.train, self.data.test):
            if isinstance(examples, Examples):
                self._checker.check(examples, trains=examples is self.data.train)
                check_longest_readout(self.findings, examples)

    @cached_property
    def _checker(self) -> ExampleChecker:
        return ExampleChecker(self.example_spec, self.settings.batch_size)

    def try_training(self) -> None:
        """Do the trial steps on the site's own examples. Raises `ConfigError` if they fail."""
        train = self.data.train
        check_smallest_batch(self.findings, len(train), "add more")
        with preserve_random_state(self.seed):
            sample = train.read(spread_indices(len(train), self.findings.trial_size))
            self.findings.try_steps(replace(self.prepared, sample=sample, collator=self.example_spec.collator))

    # Data

    def datasets(self, own: OwnData | None) -> Splits[Pair]:
        classes = self.findings.listed_classes
        if self.settings.data != registry.OWN:
            shared, find_class = self.workload.data, self.findings.find_class
            return Splits(AllExamples(shared.train, find_class), AllExamples(shared.test, find_class), classes)
        if not self.workload.load:
            return file_splits(own, classes, self._read_file)
        own = own or OwnData(Path(), ())  # the aggregator may have no folder
        train, test = (
            Examples([own.rows[x.path] for x in side], self.findings.find_class) for side in (own.train, own.test)
        )
        return Splits(train, test, classes, partitioned=False)

    def use_own_data(self, own: OwnData) -> None:
        """See `TakesOwnData`. Raises `ExampleError` if the examples of `load` do not fit their description."""
        super().use_own_data(own)
        self._check_examples()
        if warning := self._describe_other_scale():
            warn_once(f"{own.folder.name}: {warning}")

    def _describe_other_scale(self) -> str:
        train = self.data.train
        return describe_other_scale(self.example_spec, train.survey()) if isinstance(train, Examples) else ""

    @property
    def example_spec(self) -> ExampleSpec:
        """What the examples are, and how they become the network's input."""
        return self.findings.example_spec

    @fail_on_exit()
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
        return rest == 1 and not (self.findings.trial.takes_one_example or self.adapted.call.fixed_batch)

    def _divide_epoch(self, order: list[int]) -> Iterator[list[int]]:
        size, rest = self.settings.batch_size, len(order) % self.settings.batch_size
        if len(order) > size and self._joins_last_example(rest):
            yield from super()._divide_epoch(order[: -size - 1])
            yield order[-size - 1 :]
            return
        filling = -len(order) % size if self.adapted.call.fixed_batch else 0
        yield from super()._divide_epoch([*order, *itertools.islice(itertools.cycle(order), filling)])

    def collate(self, examples: Sequence[Pair], rng: np.random.Generator | None = None) -> Batch:
        """A batch for the network."""
        return self.example_spec.collate(examples)

    # The model

    @property
    def prepared(self) -> PreparedModule:
        """The module as a network for the chip, with the user's functions."""
        return self.findings.prepared

    @property
    def adapted(self) -> AdaptedModule:
        """The module as a network for the chip."""
        return self.prepared.adapted

    @property
    def precision(self) -> str:
        """That of the settings, or fp32 if the loss scale of fp16 would change the module's training."""
        if "fp16" not in self._wanted_precision or self.findings.trial.allows_loss_scale:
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
    def classes(self) -> tuple[str, ...]:
        """The names in the setting `classes`, or those of the Dataset, or numbers."""
        return self.findings.classes

    def create_model(self) -> SpikingNetwork:
        return self.adapted.build_network()

    def calibrate(self, model: SpikingNetwork) -> None:
        """Set the gains of a new network of NeuroFed's layers, on some test inputs. Other weights stay as they are."""
        if needs_calibration(model):
            with preserve_random_state(self.seed), preserve_hook_lists(model):
                calibrate(model, self.prepared.collate(self.findings.sample).inputs)

    def list_notes(self) -> list[str]:
        """What a run must tell of its module and of shared data. Raises `ExampleError` if those do not fit."""
        self._check_meaning()
        if not self.data.partitioned:
            return self.list_module_notes()
        self._check_shared_data()
        overlap = describe_overlap(len(self.workload.data.unseen), len(self.data.test))
        return [*self.list_module_notes(), *filter(None, [overlap, self._describe_other_scale()])]

    def list_module_notes(self) -> list[str]:
        """How the run differs from a plain loop over the module, and what its accuracy means."""
        return list_module_notes(self.findings)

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
        return list(self.findings.trial.constant_names)

    def restore_state(self, model: nn.Module) -> dict[str, Tensor]:
        return self.adapted.restore_state(model.state_dict())

    # Training and evaluation

    def begin_round(self, model: SpikingNetwork, context: RoundContext) -> None:
        """Seed the generators that dropout and the transforms of Datasets draw from, and set the kind of input."""
        self.fit_input_kinds(model, self.data.train, self._divide_once(context.partitions).indices[context.partition])
        seed_globally(context.torch_seed(_GLOBAL_STREAM))

    def fit_input_kinds(self, model: SpikingNetwork, dataset: Dataset[Pair], indices: Indices | None = None) -> None:
        """Let the layers count spikes or analog values, as these examples have them; by default all."""
        indices = np.arange(len(dataset)) if indices is None else indices
        if not (len(indices) and self.example_spec.input_kinds):
            return
        if isinstance(dataset, Examples):
            has_spikes = all(facts.is_spikes for facts in dataset.survey(indices.tolist()))
        else:
            examples = dataset.read(indices[spread_indices(len(indices), SAMPLE_EXAMPLES)].tolist())
            has_spikes = all(np.isin(x, (0, 1)).all() for x, _ in examples)
        self.example_spec.fit_layers(model, has_spikes=has_spikes)

    def start_round(
        self, model: SpikingNetwork, partition: int, partitions: int, round_number: int, **options: Any
    ) -> LocalTraining:
        """Prepare a round, with the user's loop if there is one."""
        training = super().start_round(model, partition, partitions, round_number, **options)
        local = set(self.personal(model))
        constants = [name for name in self.constant_names(model) if name not in local]
        if not self.workload.own_loop:
            batches = guard_batches(model, constants, training.batches)
            is_fixed = self.findings.trial.has_fixed_work and self._has_one_shape(partition, partitions)
            return replace(training, batches=batches, has_fixed_work=is_fixed)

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
            with guard_constants(model, constants):
                return own_round(host)

        return replace(training, own_round=run)

    def _has_one_shape(self, partition: int, partitions: int) -> bool:
        train, indices = self.data.train, self._divide_once(partitions).indices[partition]
        return not isinstance(train, Examples) or len({facts.shapes for facts in train.survey(indices.tolist())}) == 1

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
        return create_module_optimizer(self.prepared, self.settings, model, context.round_number)

    def sums(self) -> SumsMethod[SpikingNetwork] | None:
        """With the setting `last_sums`, those that refit the module's last linear layer."""
        if not self.settings.last_sums:
            return None
        require(self.findings.classifies, "last_sums: needs class labels, and one output for each class: remove it")
        if self.workload.optimizer:
            adds_noise = self.findings.find_once(
                "noise", lambda: is_private(self.prepared.call_optimizer(self.create_model()))
            )
            require(
                not adds_noise,
                "last_sums: exact feature statistics would break the privacy of the optimizer: remove it",
            )
        head = self.findings.find_once("head", lambda: find_head(self.prepared))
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
                    yield head.compute_features(model, batch)[:count], to_class_numbers(batch.targets)[:count]
                report(min(start + size, len(indices)), len(indices))

        return create_last_sums(head.find_layer, read_features, balanced=self.settings.balances_head)

    def evaluate(self, model: SpikingNetwork) -> dict[str, float]:
        """Accuracy, loss and the user's metrics, as far as they exist. Also by client, if each has a test set."""
        if next(self.test_batches(), None) is None:
            return {}
        data, test = self.workload.data, self.data.test
        test_sets = [(len(test), self.test_batches)]
        if data.has_client_tests and self.data.partitioned and self._test_indices is None:
            parts = [self._keep_unseen(part.tolist()) for part in data.test.list_parts()]
            test_sets = [(len(part), partial(self._read_test_batches, part)) for part in parts]
        self.fit_input_kinds(model, test)
        # Targets with several labels may have had only one each in the sample
        has_labels = not isinstance(test, Examples) or all(facts.label is not None for facts in test.survey())
        classifies, has_loss = self.findings.classifies and has_labels, self.workload.loss is not None
        return score_module(self.prepared, model, test_sets, classifies=classifies, has_loss=has_loss)

    def test_batches(self, dataset: Dataset[Pair] | None = None) -> Iterator[Batch]:
        """See `DatasetTask`. The test examples that a client trains on are left out."""
        if dataset is None and self.data.partitioned and self._test_indices is None:
            return self._read_test_batches(sorted(self.workload.data.unseen))
        return super().test_batches(dataset)

    def _keep_unseen(self, indices: Sequence[int]) -> Sequence[int]:
        return [index for index in indices if index in self.workload.data.unseen] if self.data.partitioned else indices

    def _read_test_batches(self, indices: Sequence[int]) -> Iterator[Batch]:
        for start in range(0, len(indices), self.test_batch_size):
            yield self.collate(self.data.test.read(indices[start : start + self.test_batch_size]))

    def list_test_partition(self, partition: int, partitions: int) -> Sequence[int]:
        """The client's test set, or else its share of the common one."""
        data = self.workload.data
        if not (data.has_client_tests and self.data.partitioned and partitions == data.clients):
            return self._keep_unseen(super().list_test_partition(partition, partitions))
        return self._keep_unseen(data.test.list_parts()[find_client(partition, partitions)].tolist())

    def file_input(self) -> FileInput | None:
        """See `BaseTask`. It needs a classifier of one input."""
        if not (self.findings.classifies and (tensor := self._describe_input())):
            return None
        trains_on_files = self.settings.data == registry.OWN and not self.workload.load
        return describe_file_input(self.workload, self.example_spec, tensor, trains_on_files=trains_on_files)

    def tensor_input(self) -> TensorInput | None:
        """See `workloads.prediction.TakesTensors`."""
        self.prepared.require_readout()
        require(
            torch.is_tensor(self.collate(self.findings.sample[:1]).inputs),
            "an exported model takes one tensor, but this module takes several inputs: call run.load_into(module), and "
            "then torch.onnx.export",
        )
        return self._describe_input()

    def _describe_input(self) -> TensorInput | None:
        return describe_example_input(self.example_spec, self.findings.sample, self.settings.steps)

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
from typing import Any, TypeVar, cast

import numpy as np
import torch
from torch import Tensor, nn

from neuro_engine.calibration import calibrate
from neuro_engine.interop.adapted_module import AdaptedModule, ScoreNetwork
from neuro_engine.interop.adapter import needs_calibration
from neuro_engine.interop.arguments import to_arguments
from neuro_engine.interop.input_kinds import InputKinds, get_input_kinds, set_input_kinds
from neuro_engine.interop.module_copy import preserve_hook_lists
from neuro_engine.layer_names import format_tensor_name
from neuro_engine.layers import Readout
from neuro_engine.network import SpikingNetwork
from neurofed.errors import ConfigError
from neurofed.system.exits import fail_on_exit
from workloads import registry
from workloads.base import Batch
from workloads.class_sizes import parse_class_sizes
from workloads.data.dataset import Dataset, Indices, Splits, file_splits
from workloads.data.torch_datasets import Pair, split_example, spread_indices
from workloads.dataset_task import DatasetTask, parse_classes
from workloads.notices import warn_once
from workloads.own_data import Array, OwnData
from workloads.prediction import FileInput, TensorInput
from workloads.settings import require
from workloads.task import LocalTraining, Loss, RoundContext, SumsMethod
from workloads.task.round import OwnResult, RoundHost, find_client
from workloads.torch_module.definition import ModuleDefinition
from workloads.torch_module.example_checks import ExampleChecker, describe_other_scale
from workloads.torch_module.example_input import describe_example_input
from workloads.torch_module.example_spec import BatchNetwork, ExampleSpec
from workloads.torch_module.last_layer import find_head
from workloads.torch_module.local_layers import find_local_names
from workloads.torch_module.overlap import describe_overlap
from workloads.torch_module.own_round import OwnRound
from workloads.torch_module.predicting import describe_file_input
from workloads.torch_module.prepared import PreparedModule, list_names, prepare_module
from workloads.torch_module.scoring import loss_ranks_classes, score_module
from workloads.torch_module.settings import CLASSES, ModuleSettings, check_settings, is_module, list_model_settings
from workloads.torch_module.survey import ExampleFacts, Examples, SurveyedDataset
from workloads.torch_module.targets import TargetReader, to_class_numbers
from workloads.torch_module.trial import TrialResult, are_identical, run_trial
from workloads.torch_module.unused_outputs import UnusedOutput, find_unused_outputs
from workloads.torch_module.wrapped_optimizers import is_private
from workloads.training.balancing import BalancedLoss, adjust_loss
from workloads.training.last_sums import Progress, create_last_sums
from workloads.training.personal import personal_names
from workloads.training.random_state import preserve_random_state, seed_globally

T = TypeVar("T")
M = TypeVar("M", bound=nn.Module)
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
        sampled = range(0, len(test), max(1, len(test) // _SAMPLE_EXAMPLES))[:_SAMPLE_EXAMPLES]
        with preserve_random_state(seed):
            self._sample = test.read(sampled)
        self._sample_facts = facts = test.survey(sampled)
        has_folder_classes = settings.data == registry.OWN and not workload.load
        is_plain = has_folder_classes or all(one.is_number or isinstance(one.label, str) for one in facts)
        scores_itself = bool(workload.own_loop and workload.metrics)
        self._keeps_targets = not is_plain and bool(workload.loss or workload.own_loop)
        """Whether the user's loss or loop was written for other targets than class numbers, and gets them so."""
        are_labels = all(one.label is not None for one in facts) and (bool(workload.loss) or not scores_itself)
        self._has_class_targets = is_plain or are_labels
        require(
            self._has_class_targets or workload.loss is not None or scores_itself,
            f"the targets of the shape {facts[0].target_shape} are no class labels: pass loss=, or make them whole "
            "class numbers",
        )
        if settings.data == registry.OWN and self.data.classes and not self._keeps_targets:
            # Private folders may have fewer classes
            self._sample = [(x, np.asarray(n % len(self.data.classes))) for n, (x, _) in enumerate(self._sample)]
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
            with preserve_random_state(self.seed), torch.inference_mode(False), torch.enable_grad(), fail_on_exit():
                self._findings[name] = find()
        result: T = self._findings[name]
        return result

    def check(self, partitions: int, *, replays: bool = False) -> None:
        """Try the data of each worker, the model and the user's functions, so that mistakes show before a run."""
        self._check_class_lists()
        self._check_shared_data()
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

    def _check_shared_data(self) -> None:
        if self.data.partitioned:
            self._find_once("checked", self._check_examples)
            _ = self.workload.data.unseen

    def _check_examples(self) -> None:
        for examples in (self.data.train, self.data.test):
            if isinstance(examples, Examples):
                self._checker.check(examples)

    @cached_property
    def _checker(self) -> ExampleChecker:
        return ExampleChecker(self.example_spec, self.settings.batch_size)

    def try_training(self) -> None:
        """Do the trial steps on the site's own examples. Raises `ConfigError` if they fail."""
        train = self.data.train
        require(
            self._trial.takes_one_example or len(train) > 1 or bool(self.adapted.call.fixed_batch),
            f"{self.prepared.name} cannot train on one example, as a batch norm cannot: add more",
        )
        with preserve_random_state(self.seed):
            sample = train.read(spread_indices(len(train), self._trial_size))
            self._run_trial(replace(self.prepared, sample=sample, collator=self.example_spec.collator))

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
        if self.settings.data != registry.OWN:
            shared = self.workload.data.train, self.workload.data.test
            train, test = (Examples(dataset.list_rows(), self._find_class) for dataset in shared)
            return Splits(train, test, classes)
        if not self.workload.load:
            return file_splits(own, classes, self._read_file)
        own = own or OwnData(Path(), ())  # the aggregator may have no folder
        train, test = (Examples([own.rows[x.path] for x in side], self._find_class) for side in (own.train, own.test))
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

    @cached_property
    def example_spec(self) -> ExampleSpec:
        """What the examples are, and how they become the network's input."""
        facts, collator = self._sample_facts, self.prepared.collator
        targets = replace(collator.targets, as_numbers=self._classifies and not self._keeps_targets)
        return ExampleSpec(
            shapes=facts[0].shapes,
            peak=max(one.peak for one in facts),
            find_white=self.workload.data.pixel_scale.find_white,
            target_shape=facts[0].target_shape if self._keeps_targets and not self.workload.collate else None,
            classes=self.classes,
            collator=replace(collator, targets=targets),
            adapted=self.adapted,
        )

    @cached_property
    def _target_reader(self) -> TargetReader:
        return TargetReader(self.data.classes or self.workload.data.class_names, as_numbers=not self._keeps_targets)

    def _find_class(self, facts: ExampleFacts) -> int:
        """The class by which an example is counted and partitioned; 0 if its target is none."""
        is_plain = facts.is_number or isinstance(facts.label, str)
        is_label = facts.label is not None and (is_plain or self._classifies or self.workload.own_loop)
        return self._target_reader.find_number(facts.label, f"{facts.name} has {facts.label!r}") if is_label else 0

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
        """A batch for the network."""
        return self.example_spec.collate(examples)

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
            prepared = prepare_module(workload, module, self._sample, self.settings, self._target_reader)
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
        return self._find_once("trial", lambda: self._run_trial(self.prepared))

    def _run_trial(self, prepared: PreparedModule) -> TrialResult:
        create = partial(self.create_optimizer, context=RoundContext(self.seed))
        with preserve_hook_lists(self.adapted.network):
            return run_trial(prepared, self._trial_size, create, scales_loss="fp16" in self._wanted_precision)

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
        if self._keeps_targets and not all(map(self._names_an_output, self._sample_facts)):
            return False
        if self.workload.loss is None:
            return None if self.workload.own_loop else True
        ranks = self._find_once("ranks", lambda: loss_ranks_classes(self.prepared, self._trial_size))
        return bool(ranks) if self._keeps_targets else ranks  # whole numbers may be measurements

    def _names_an_output(self, facts: ExampleFacts) -> bool:
        outputs = self.adapted.outputs
        return facts.label in range(outputs) and math.prod(facts.target_shape) in (1, outputs)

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
        return len(names) or _count_labels(data.train, data.test)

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
        """What a run must tell of its module and of shared data. Raises `ExampleError` if those do not fit."""
        if not self.data.partitioned:
            return self.list_module_notes()
        self._check_shared_data()
        overlap = describe_overlap(len(self.workload.data.unseen), len(self.data.test))
        return [*self.list_module_notes(), *filter(None, [overlap, self._describe_other_scale()])]

    def list_module_notes(self) -> list[str]:
        """How the run differs from a plain loop over the module, and what its accuracy means."""
        notes, name = [*self.prepared.notes, *self._trial.notes], self.prepared.name
        notes += self.workload.data.list_notes()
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
        if self._has_class_targets and not self._keeps_targets and self.workload.metrics is None:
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
        return _count_labels(self.workload.data.test)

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
        return self.adapted.restore_state(_unwrap(model).state_dict())

    # Training and evaluation

    def begin_round(self, model: SpikingNetwork, context: RoundContext) -> None:
        """Seed the generators that dropout and the transforms of Datasets draw from, and set the kind of input."""
        self.fit_input_kinds(model, self.data.train, self._divide_once(context.partitions).indices[context.partition])
        seed_globally(context.torch_seed(_GLOBAL_STREAM))

    def fit_input_kinds(self, model: SpikingNetwork, dataset: Dataset[Pair], indices: Indices | None = None) -> None:
        """Let the layers count spikes or analog values, as these examples have them; by default all."""
        indices = np.arange(len(dataset)) if indices is None else indices
        if not (len(indices) and self.adapted.declared_kinds):
            return
        if isinstance(dataset, Examples):
            has_spikes = all(facts.is_spikes for facts in dataset.survey(indices.tolist()))
        else:
            examples = dataset.read(indices[spread_indices(len(indices), _SAMPLE_EXAMPLES)].tolist())
            has_spikes = all(np.isin(x, (0, 1)).all() for x, _ in examples)
        if has_spikes == self.adapted.takes_spikes:
            set_input_kinds(model, get_input_kinds(self.adapted.network))
        else:
            set_input_kinds(model, self._find_once("other kinds", self._find_other_kinds))

    def _find_other_kinds(self) -> InputKinds:
        """The layers' inputs for spikes if the sample has values, and for values if it has spikes."""
        inputs = self.prepared.draw_batch(self._trial_size).inputs
        first: Tensor = to_arguments(inputs).first

        def change(x: Tensor) -> Tensor:
            if x is not first or not x.is_floating_point():
                return x
            if self.adapted.takes_spikes:
                return x.div(2).add(0.25)
            return x.gt(x.nanmean()).float().where(x.isfinite(), x)  # NaN is padding

        with preserve_hook_lists(self.adapted.network):
            return self.adapted.find_input_kinds(change(inputs) if isinstance(inputs, Tensor) else inputs.map(change))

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
                    yield head.compute_features(model, batch)[:count], to_class_numbers(batch.targets)[:count]
                report(min(start + size, len(indices)), len(indices))

        return create_last_sums(head.find_layer, read_features, balanced=self.settings.balances_head)

    def evaluate(self, model: SpikingNetwork) -> dict[str, float]:
        """Accuracy, loss and the user's metrics, as far as they exist. Also by client, if each has a test set."""
        if next(self.test_batches(), None) is None:
            return {}
        model, data, test = _unwrap(model), self.workload.data, self.data.test
        test_sets = [(len(test), self.test_batches)]
        if data.has_client_tests and self.data.partitioned and self._test_indices is None:
            parts = [self._keep_unseen(part.tolist()) for part in data.test.list_parts()]
            test_sets = [(len(part), partial(self._read_test_batches, part)) for part in parts]
        self.fit_input_kinds(model, test)
        # Targets with several labels may have had only one each in the sample
        has_labels = not isinstance(test, Examples) or all(facts.label is not None for facts in test.survey())
        classifies, has_loss = self._classifies and has_labels, self.workload.loss is not None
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
        if not (self._classifies and (tensor := self._describe_input())):
            return None
        trains_on_files = self.settings.data == registry.OWN and not self.workload.load
        return describe_file_input(self.workload, self.example_spec, tensor, trains_on_files=trains_on_files)

    def tensor_input(self) -> TensorInput | None:
        """See `workloads.prediction.TakesTensors`."""
        require(
            torch.is_tensor(self.collate(self._sample[:1]).inputs),
            "an exported model takes one tensor, but this module takes several inputs: call run.load_into(module), and "
            "then torch.onnx.export",
        )
        return self._describe_input()

    def _describe_input(self) -> TensorInput | None:
        return describe_example_input(self.example_spec, self._sample, self.settings.steps)


def _count_labels(*datasets: SurveyedDataset) -> int:
    """The number of classes that the targets show. A one-hot vector has a value for each."""
    facts = [one for dataset in datasets for one in dataset.survey(range(len(dataset)))]
    counts = (max(one.label + 1, math.prod(one.target_shape)) for one in facts if isinstance(one.label, int))
    return max(counts, default=len({one.label for one in facts}))


def _unwrap(model: M) -> M:
    """The network in what `Run.model` returns."""
    return cast("M", model.network) if isinstance(model, BatchNetwork) else model

"""What trials show about a user's module and its examples. The results are the same on every machine."""

from __future__ import annotations

import inspect
import math
from collections.abc import Callable
from dataclasses import replace
from functools import cached_property, partial
from typing import Any, TypeVar, cast

import numpy as np
import torch
from torch import Tensor, nn

from neuro_engine.interop.adapted_module import AdaptedModule, ScoreNetwork, TimeReadout
from neuro_engine.interop.arguments import to_arguments
from neuro_engine.interop.input_kinds import InputKinds, get_input_kinds
from neuro_engine.interop.module_copy import preserve_hook_lists
from neurofed.errors import ConfigError
from neurofed.system.exits import fail_on_exit
from neurofed.system.memory import is_shortage
from workloads import registry
from workloads.dataset_task import parse_classes
from workloads.settings import require
from workloads.torch_module.definition import ModuleDefinition
from workloads.torch_module.example_spec import ExampleSpec
from workloads.torch_module.module_optimizer import create_module_optimizer
from workloads.torch_module.prepared import PreparedModule, prepare_module
from workloads.torch_module.readout import find_readout
from workloads.torch_module.scoring import loss_ranks_classes
from workloads.torch_module.settings import CLASSES, ModuleSettings, is_module, list_model_settings
from workloads.torch_module.survey import ExampleFacts, SurveyedDataset
from workloads.torch_module.targets import TargetReader
from workloads.torch_module.trial import TrialResult, run_trial
from workloads.torch_module.unused_outputs import UnusedOutput, find_unused_outputs
from workloads.training.random_state import preserve_random_state

T = TypeVar("T")
SAMPLE_EXAMPLES = 32


class Findings:
    """Tries a workload's module on some test examples. Each trial runs when its result is first needed.

    Attributes:
        listed_classes: the names in the setting `classes`.
        has_shared_data: whether the run trains on the workload's Datasets, and not on local folders.
        pass_size: the number of examples in one forward pass.
        sample: some test examples.
        sample_facts: what they are like.
        keeps_targets: whether the user's loss or loop was written for other targets than class numbers, and gets
            them so.
        has_class_targets: whether each target of the sample names one class.

    Raises:
        ConfigError: if the targets are no classes, and nothing else scores them.
    """

    def __init__(self, workload: ModuleDefinition, settings: ModuleSettings, seed: int) -> None:
        self.workload, self.settings, self.seed = workload, settings, seed
        self.listed_classes = parse_classes(settings.classes)
        self.has_shared_data = settings.data != registry.OWN
        self.pass_size = settings.micro_batch or settings.batch_size
        test = workload.data.test
        sampled = range(0, len(test), max(1, len(test) // SAMPLE_EXAMPLES))[:SAMPLE_EXAMPLES]
        with preserve_random_state(seed):
            self.sample = test.read(sampled)
        self.sample_facts = facts = test.survey(sampled)
        has_folder_classes = not self.has_shared_data and not workload.load
        is_plain = has_folder_classes or all(one.is_number or isinstance(one.label, str) for one in facts)
        scores_itself = bool(workload.own_loop and workload.metrics)
        self.keeps_targets = not is_plain and bool(workload.loss or workload.own_loop)
        are_labels = all(one.label is not None for one in facts) and (bool(workload.loss) or not scores_itself)
        self.has_class_targets = is_plain or are_labels
        require(
            self.has_class_targets or workload.loss is not None or scores_itself,
            f"the targets of the shape {facts[0].target_shape} are no class labels: pass loss=, or make them whole "
            "class numbers",
        )
        if not self.has_shared_data and self.listed_classes and not self.keeps_targets:
            # Private folders may have fewer classes
            self.sample = [(x, np.asarray(n % len(self.listed_classes))) for n, (x, _) in enumerate(self.sample)]

    @cached_property
    def _results(self) -> dict[str, Any]:
        shared, key = self.workload.findings, (self.settings, self.seed)
        if key not in shared:
            shared.clear()
        return shared.setdefault(key, {})

    def find_once(self, name: str, find: Callable[[], T]) -> T:
        """The result of a trial, which is the same on every machine and leaves no trace in the user's objects."""
        if name not in self._results:
            with preserve_random_state(self.seed), torch.inference_mode(False), torch.enable_grad(), fail_on_exit():
                self._results[name] = find()
        result: T = self._results[name]
        return result

    # The module

    @property
    def prepared(self) -> PreparedModule:
        """The module as a network for the chip, with the user's functions."""
        return self.find_once("prepared", self._prepare)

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
            prepared = prepare_module(workload, module, self.sample, self.settings, self._target_reader)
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
            len(self.listed_classes) in (0, outputs),
            f"model: expected an output for each of the {len(self.listed_classes)} classes, got {outputs}; a "
            f"function that makes the model gets their number as its argument `{CLASSES}`",
        )
        return self._fit_readout(prepared)

    def _fit_readout(self, prepared: PreparedModule) -> PreparedModule:
        """Let the scores read the time steps as the user's loss does. The default loss takes the scores themselves."""
        if (network := self.get_network_with_time(prepared)) is None:
            return prepared
        readout = self.find_readout(prepared)
        if readout in ("last", "max"):
            network.readout = readout
        return replace(prepared, has_readout=readout is not None)

    def get_network_with_time(self, prepared: PreparedModule) -> ScoreNetwork | None:
        """The network, if a loss or a loop of the user's gets its output with time steps."""
        network = prepared.adapted.network
        has_time = isinstance(network, ScoreNetwork) and network.time_axis is not None
        return cast("ScoreNetwork", network) if has_time and (self.workload.loss or self.workload.own_loop) else None

    def find_readout(self, prepared: PreparedModule) -> TimeReadout | None:
        """How the user's loss reads the time steps of the sample of `prepared`. None if that is no known way."""
        batch = prepared.draw_batch(prepared.adapted.call.fixed_batch or max(2, self.pass_size))
        create = partial(create_module_optimizer, prepared, self.settings, round_number=1)
        return find_readout(prepared, batch, create, has_classes=self.has_class_targets)

    @property
    def trial(self) -> TrialResult:
        """What two training steps on the sample have shown."""
        return self.find_once("trial", lambda: self.try_steps(self.prepared))

    def try_steps(self, prepared: PreparedModule) -> TrialResult:
        """Train a copy of the module on the sample of `prepared`. Raises `ConfigError` if that fails."""
        create = partial(create_module_optimizer, self.prepared, self.settings, round_number=1)
        with preserve_hook_lists(self.adapted.network):
            return run_trial(prepared, self.trial_size, create, scales_loss="fp16" in self.settings.precision)

    @property
    def trial_size(self) -> int:
        """The number of examples in the batch of a trial."""
        return self.adapted.call.fixed_batch or max(2, self.pass_size)

    @property
    def unused_outputs(self) -> list[UnusedOutput]:
        """The module's other outputs, with the parameters that only they depend on."""
        return self.find_once("unused", lambda: find_unused_outputs(self.prepared, self.trial_size))

    def _collect_arguments(self) -> dict[str, Any]:
        model = self.workload.model
        arguments = {name: getattr(self.settings, name) for name in list_model_settings(model)}
        if CLASSES in inspect.signature(model).parameters:
            arguments[CLASSES] = self.count_classes()
        return arguments

    # The classes

    @property
    def ranks_classes(self) -> bool | None:
        """Whether the largest output is the predicted class. None if the user's functions do not show that."""
        if not (self.has_class_targets and self.adapted.outputs > 1):
            return False
        if self.keeps_targets and not all(map(self._names_an_output, self.sample_facts)):
            return False
        if self.workload.loss is None:
            return None if self.workload.own_loop else True
        ranks = self.find_once("ranks", lambda: loss_ranks_classes(self.prepared, self.trial_size))
        return bool(ranks) if self.keeps_targets else ranks  # whole numbers may be measurements

    def _names_an_output(self, facts: ExampleFacts) -> bool:
        outputs = self.adapted.outputs
        return facts.label in range(outputs) and math.prod(facts.target_shape) in (1, outputs)

    @property
    def classifies(self) -> bool:
        """Whether the run reports an accuracy."""
        return self.ranks_classes is not False and self.prepared.has_readout

    def count_classes(self) -> int:
        """The number of named classes, or else of those that the targets show."""
        data = self.workload.data
        names = self.listed_classes or data.class_names
        require(
            bool(names) or self.has_shared_data or not self.workload.load,
            f"model: takes the argument `{CLASSES}`, but only the workers have data: pass classes=, a number or names",
        )
        return len(names) or count_labels(data.train, data.test)

    @property
    def classes(self) -> tuple[str, ...]:
        """The names in the setting `classes`, or those of the Dataset, or numbers."""
        if not self.classifies:
            return ()
        outputs, names = self.adapted.outputs, self.listed_classes or self.workload.data.class_names
        return names if len(set(names)) == len(names) == outputs else tuple(map(str, range(outputs)))

    @cached_property
    def _target_reader(self) -> TargetReader:
        return TargetReader(self.listed_classes or self.workload.data.class_names, as_numbers=not self.keeps_targets)

    def find_class(self, facts: ExampleFacts) -> int:
        """The class by which an example is counted and partitioned; 0 if its target is none."""
        is_plain = facts.is_number or isinstance(facts.label, str)
        is_label = facts.label is not None and (is_plain or self.classifies or self.workload.own_loop)
        return self._target_reader.find_number(facts.label, f"{facts.name} has {facts.label!r}") if is_label else 0

    # The examples

    @cached_property
    def example_spec(self) -> ExampleSpec:
        """What the examples are, and how they become the network's input."""
        facts, collator = self.sample_facts, self.prepared.collator
        targets = replace(collator.targets, as_numbers=self.classifies and not self.keeps_targets)
        return ExampleSpec(
            shapes=facts[0].shapes,
            peak=max(one.peak for one in facts),
            find_white=self.workload.data.pixel_scale.find_white,
            target_shape=facts[0].target_shape if self.keeps_targets and not self.workload.collate else None,
            classes=self.classes,
            collator=replace(collator, targets=targets),
            adapted=self.adapted,
            input_kinds=self.find_once("input kinds", self._find_input_kinds),
        )

    def _find_input_kinds(self) -> dict[bool, InputKinds]:
        if not self.adapted.declared_kinds:
            return {}
        tried = other = get_input_kinds(self.adapted.network)
        try:
            other = self._find_other_kinds()
        except Exception as error:  # a module may take only spikes, so no real example will have the other kind
            if isinstance(error, MemoryError) or is_shortage(error):
                raise
        return {self.adapted.takes_spikes: tried, not self.adapted.takes_spikes: other}

    def _find_other_kinds(self) -> InputKinds:
        """The layers' inputs for spikes if the sample has values, and for values if it has spikes."""
        inputs = self.prepared.draw_batch(self.trial_size).inputs
        first: Tensor = to_arguments(inputs).first

        def change(x: Tensor) -> Tensor:
            if x is not first or not x.is_floating_point():
                return x
            if self.adapted.takes_spikes:
                return x.div(2).add(0.25)
            return x.gt(x.nanmean()).float().where(x.isfinite(), x)  # NaN is padding

        with preserve_hook_lists(self.adapted.network):
            return self.adapted.find_input_kinds(change(inputs) if isinstance(inputs, Tensor) else inputs.map(change))


def count_labels(*datasets: SurveyedDataset) -> int:
    """The number of classes that the targets show. A one-hot vector has a value for each."""
    facts = [one for dataset in datasets for one in dataset.all_facts]
    counts = (max(one.label + 1, math.prod(one.target_shape)) for one in facts if isinstance(one.label, int))
    return max(counts, default=len({one.label for one in facts}))

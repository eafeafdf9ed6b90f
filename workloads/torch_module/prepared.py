"""A user's module, adapted to the chip, with the ways in which the user's functions are called on it."""

from __future__ import annotations

import contextlib
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, NamedTuple

import numpy as np
import torch
from torch import Tensor, nn
from torch.nn.parameter import is_lazy
from torch.optim import Optimizer
from torch.utils._pytree import tree_map_only

from neuro_engine.interop.adapted_module import AdaptedModule, OwnForwardNetwork, ScoreNetwork
from neuro_engine.interop.adapter import adapt_module
from neuro_engine.interop.module_call import ModuleCall
from neuro_engine.interop.module_copy import OriginalModule, copy_module
from neuro_engine.interop.module_layout import AmbiguousLayoutError
from neuro_engine.network import SpikingNetwork
from neurofed.errors import ConfigError
from workloads.base import Batch
from workloads.data.torch_datasets import Pair
from workloads.torch_module.batches import Collator, list_collators
from workloads.torch_module.definition import ModuleDefinition
from workloads.torch_module.settings import ModuleSettings
from workloads.torch_module.targets import TargetReader, to_class_numbers
from workloads.torch_module.wrapped_optimizers import adapt_optimizer

_NAMES_SHOWN = 3
_ELEMENTWISE_OPTIMIZERS = (
    *("ASGD", "Adadelta", "Adagrad", "Adam", "AdamW", "Adamax"),
    *("NAdam", "RAdam", "RMSprop", "Rprop", "SGD"),
)
"""Those of torch that do not depend on the shapes of tensors, which a conversion may change."""


class StepContext(NamedTuple):
    """What a user's step gets, if it has an argument `context`.

    Attributes:
        client: the index into `clients`, or the number of the partition.
        round: the round, from 1. It is 0 in the trial before the run.
        step: the client's step in this round, from 0.
    """

    client: int
    round: int
    step: int


@dataclass(frozen=True, slots=True)
class PreparedModule:
    """The module of a workload as a network, and the batches that it takes.

    The user's functions run while the original module stands for the copy that trains.

    Attributes:
        workload: the user's objects.
        adapted: the network.
        collator: makes the batches that the module takes.
        sample: some test examples.
        notes: how the network differs from the module as the user gave it.
        has_readout: False if the network's scores may read the time steps otherwise than the user's loss does.
    """

    workload: ModuleDefinition
    adapted: AdaptedModule
    collator: Collator
    sample: Sequence[Pair]
    notes: tuple[str, ...] = ()
    has_readout: bool = True

    @property
    def name(self) -> str:
        """The module's class."""
        return type(self.adapted.call.module).__name__

    def require_readout(self) -> None:
        """Raise `ConfigError` if the network's scores would be a guess."""
        if self.has_readout:
            return
        advice = "choose the scores with output=, as in output=lambda out: out[-1]"
        if self.adapted.layout == "step":
            advice = "let the forward method loop over time and return the scores, because output= gets single steps"
        elif not self.workload.own_loop:
            advice += ". If the loss needs all steps, return them after the scores: output=lambda out: (out[-1], out)"
        raise ConfigError(
            f"{self.workload.own_loop or 'loss'}= does not read the time steps of {self.name} as their sum, mean, "
            f"maximum or last one, so its scores are not known: {advice}"
        )

    def collate(self, examples: Sequence[Pair]) -> Batch:
        """A batch for the network."""
        inputs, targets = self.collator(examples)
        return Batch(self.adapted.arrange(inputs), targets)

    def draw_batch(self, size: int) -> Batch:
        """A batch of the sample's examples, which repeat if they are too few."""
        return self.collate(_repeat_examples(self.sample, range(size)))

    def count_labels(self, labels: np.ndarray[Any, Any]) -> Tensor:
        """The number of examples of each class, with an entry for each output. Negative labels are no classes."""
        if labels.ndim != 1 or labels.dtype.kind not in "biu":
            raise ConfigError("train: context.label_counts needs targets that are classes")
        return torch.from_numpy(np.bincount(labels[labels >= 0], minlength=self.adapted.outputs))

    def compute_loss(self, network: SpikingNetwork, scores: Tensor, targets: Tensor) -> Tensor:
        """The cross-entropy of the scores, or the user's loss of what the module has just returned."""
        if self.workload.loss is None:
            return nn.functional.cross_entropy(scores.float(), to_class_numbers(targets))
        outputs = network.last_output if isinstance(network, ScoreNetwork) else None
        return self.call_loss(network, scores if outputs is None else outputs, targets)

    def call_loss(self, network: SpikingNetwork, outputs: Any, targets: Tensor) -> Tensor:
        """The user's loss of any outputs."""
        assert self.workload.loss is not None
        outputs = tree_map_only(Tensor, lambda x: x.to(targets.device), outputs)
        with _redirect(network):
            return self.workload.loss(outputs.float() if isinstance(outputs, Tensor) else outputs, targets)

    def call_optimizer(self, network: SpikingNetwork) -> Optimizer:
        """The optimizer that the user's function makes. Raises `ConfigError` for anything else."""
        assert self.workload.optimizer is not None
        with _redirect(network):
            optimizer = self.workload.optimizer([x for x in network.parameters() if x.requires_grad])
        if not isinstance(optimizer, Optimizer):
            raise ConfigError(
                f"optimizer: expected its function to return an optimizer, got {type(optimizer).__name__}"
            )
        adapt_optimizer(optimizer)
        return optimizer

    def call_metrics(self, network: SpikingNetwork, batches: Iterable[Batch]) -> dict[str, float]:
        """The user's scores. Raises `ConfigError` unless they are numbers by name."""
        assert self.workload.metrics is not None
        call = self.adapted.restore_call(network)

        def feed() -> Iterator[tuple[Any, Tensor]]:
            for batch in batches:
                call.reset()
                yield self.restore_batch(call, batch, call.fixed_batch)

        with call.original.redirect(call.module):
            return read_numbers("metrics", self.workload.metrics(call.module, feed()))

    def restore_batch(self, call: ModuleCall, batch: Batch, size: int = 0) -> tuple[Any, Tensor]:
        """A batch of `collate` as a DataLoader gives it, on the module's device. Repetitions fill it to `size`."""
        device = next(call.parameters()).device
        inputs, targets = self.adapted.restore_batch(batch.inputs), batch.targets
        if size > batch.size:
            rows = torch.arange(size) % batch.size
            inputs, targets = inputs[rows] if isinstance(inputs, Tensor) else inputs.take(rows), targets[rows]
        return self.collator.restore(inputs.to(device)), targets.to(device)


def prepare_module(
    workload: ModuleDefinition,
    module: nn.Module,
    sample: Sequence[Pair],
    settings: ModuleSettings,
    targets: TargetReader,
) -> PreparedModule:
    """Adapt a module to its examples and to the user's functions. Raises `ConfigError` if it does not run."""
    original, errors = workload.original or OriginalModule(module), list[ValueError]()

    def adapt(collator: Collator, keep_forward: str) -> PreparedModule:
        adapted = adapt_module(
            module,
            lambda numbers: collator(_repeat_examples(sample, numbers))[0],
            layout=workload.layout,
            output=workload.output,
            batch_size=settings.batch_size,
            original=original,
            keep_forward=keep_forward,
            check_training=workload.check_training,
            force_conversion=settings.force_conversion,
            steps=workload.module_steps or settings.steps,
        )
        notes = (*_describe_changes(module, adapted), *_describe_module_steps(workload, adapted))
        takes_one_tensor = workload.own_loop or workload.metrics or settings.micro_batch
        if takes_one_tensor or not isinstance(adapted.network, OwnForwardNetwork):
            collator = replace(collator, optional_lengths="", unreached_lengths=collator.optional_lengths)
        return PreparedModule(workload, adapted, collator, sample, notes)

    for collator in list_collators(module, sample, workload.collate, settings.steps, targets):
        try:
            prepared = adapt(collator, _explain_own_forward(workload, settings))
        except ValueError as error:
            errors.append(error)
            continue
        is_own = isinstance(prepared.adapted.network, OwnForwardNetwork)
        reason = "" if is_own or not workload.check_training else _find_need_of_module(prepared)
        return adapt(collator, reason) if reason else prepared
    cause = next((error for error in errors if isinstance(error, AmbiguousLayoutError)), errors[0])
    raise ConfigError(f"model: {cause}")


def _explain_own_forward(workload: ModuleDefinition, settings: ModuleSettings) -> str:
    """Why the module is not converted, as far as the arguments show it; empty if it may be."""
    if workload.own_loop:
        return f"{workload.own_loop}= calls it; for the kernels, pass loss= and optimizer= instead"
    if workload.local:
        return "local= names its layers; for the kernels, remove this argument"
    return "the setting own_forward is true, or is that of the initial model" if settings.own_forward else ""


def _describe_module_steps(workload: ModuleDefinition, adapted: AdaptedModule) -> Iterator[str]:
    """A note if the declared time steps are not used, or seem wrong. A user's step may call the module many times."""
    if not workload.module_steps:
        return
    network, name = adapted.network, type(adapted.call.module).__name__
    if adapted.layout != "batch-first" or not isinstance(network, OwnForwardNetwork):
        yield f"module_steps has no effect, because the time steps of {name} are known: remove it"
    elif not workload.own_loop and network.coverage is not None and not network.coverage.fits_steps:
        yield f"the tensors of {name} do not fit module_steps={workload.module_steps}: check this number"


def _describe_changes(module: nn.Module, adapted: AdaptedModule) -> Iterator[str]:
    if adapted.note:
        yield adapted.note
    if types := {str(x.dtype) for x in module.parameters() if x.is_floating_point()} - {"torch.float32"}:
        yield f"{type(module).__name__} has parameters of {min(types)}, but trains in float32"
    first = dict(adapted.call.module.named_buffers())
    unset = [name for name, x in module.named_buffers() if not is_lazy(x) and not x.isfinite().all()]
    if observed := [name for name in unset if first[name].isfinite().all()]:
        yield f"{list_names(observed)}: infinity cannot be averaged, so the first value comes from some test inputs"
    trained = dict(copy_module(adapted.call).train().module.named_modules())
    switched = [
        name
        for name, part in module.named_modules()
        if module.training and not part.training and trained[name].training
        if any(word in type(part).__name__ for word in ("BatchNorm", "Dropout"))
    ]
    if switched:
        yield (
            f"{list_names(switched)}: is in evaluation mode, but trains as after module.train(); to keep the mode, "
            "override the method train"
        )


def list_names(names: Sequence[str]) -> str:
    """The first few of some names, for a message."""
    more = f" and {len(names) - _NAMES_SHOWN} more" if len(names) > _NAMES_SHOWN else ""
    return f"{', '.join(names[:_NAMES_SHOWN])}{more}"


def _find_need_of_module(prepared: PreparedModule) -> str:
    """Why the user's loss or optimizer cannot do with a network in place of the module. Empty if they can."""
    workload, adapted = prepared.workload, prepared.adapted
    network = copy_module(adapted.network).eval()
    if workload.loss is not None:
        batch = prepared.draw_batch(adapted.call.fixed_batch or len(prepared.sample))
        scores = network(batch.inputs)
        try:
            with adapted.call.original.hide():
                prepared.compute_loss(network, scores, batch.targets)
        except AttributeError:
            return "loss= uses the module; compute the loss from only the outputs and the targets"
        except Exception:  # the trial step reports it
            return ""
    if workload.optimizer is not None:
        if isinstance(network, ScoreNetwork) and any(map(vars, adapted.call.module.parameters())):
            return "optimizer= may read the attributes of its parameters; remove these, or pass 'adam' or 'sgd'"
        trained = [x for x in network.parameters() if x.requires_grad]
        try:
            with adapted.call.original.hide():
                optimizer = prepared.call_optimizer(network)
        except Exception:  # it names the module, or counts on the order of its parameters
            return "optimizer= uses the module's parameters; use only the list of parameters that the function gets"
        groups = [[id(x) for x in group["params"]] for group in optimizer.param_groups]
        is_plain = type(optimizer) in (getattr(torch.optim, name) for name in _ELEMENTWISE_OPTIMIZERS)
        if isinstance(network, ScoreNetwork) and not (is_plain and groups == [[id(x) for x in trained]]):
            return "optimizer= may treat its parameters differently; use one group in an optimizer such as AdamW"
    return ""


def _redirect(network: SpikingNetwork) -> contextlib.AbstractContextManager[None]:
    if isinstance(network, OwnForwardNetwork):
        return network.call.original.redirect(network.call.module)
    return contextlib.nullcontext()


def _repeat_examples(sample: Sequence[Pair], numbers: Iterable[int]) -> list[Pair]:
    return [sample[number % len(sample)] for number in numbers]


def read_numbers(argument: str, result: object) -> dict[str, float]:
    """What the user's function `argument` has returned. Raises `ConfigError` unless it is numbers by name."""
    try:
        if isinstance(result, Mapping) and all(isinstance(name, str) for name in result):
            return {name: float(x.detach() if isinstance(x, Tensor) else x) for name, x in result.items()}
    except (RuntimeError, TypeError, ValueError):
        pass
    raise ConfigError(f"{argument}: expected its function to return single numbers by name, got {result!r:.80}")

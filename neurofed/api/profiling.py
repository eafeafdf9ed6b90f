"""`neurofed.profile`: the cost of one training step of a torch module on a chip, without a federation."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sized
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from neurofed import units
from neurofed.api.options import StrPath
from neurofed.errors import ConfigError
from neurofed.options import spec
from neurofed.report.layer_costs import build_layer_cost_table, format_layer_costs, list_layer_costs
from neurofed.report.notebook import render_tables
from neurofed.report.uncounted import describe_counted_share, describe_uncounted
from neurofed.system.siblings import SIBLING_PACKAGES, import_siblings

if TYPE_CHECKING:
    from torch import Tensor, nn

    from neuro_engine.interop.adapted_module import AdaptedModule
    from neuro_engine.interop.module_call import InputLayout


@dataclass(frozen=True, repr=False)
class Profile:
    """The cost of one training step: forward pass, backward pass and update. It prints as a table.

    Attributes:
        chip: name of the chip.
        examples: size of the batch.
        energy_j: energy of the chip and its DRAM, modelled.
        seconds: time on the chip, modelled.
        cycles: the same in cycles.
        dram_bytes: DRAM traffic, modelled.
        layers: a dictionary for each layer, such as for `pandas.DataFrame`: `layer`, `spike_rate`, `dense_ops`,
            `executed_ops`, `energy_j` and `dram_bytes`.
        uncounted_layers: the layers that the host computes, which are missing from the cost.
        notes: what to know about these numbers.
        counted_share: fraction of the synaptic operations that the cost includes; None if it is unknown.
    """

    chip: str
    examples: int
    energy_j: float
    seconds: float
    cycles: int
    dram_bytes: int
    layers: list[dict[str, Any]]
    uncounted_layers: list[str]
    notes: list[str]
    counted_share: float | None = 1.0

    def __repr__(self) -> str:
        return "\n".join([self._summarize(), *format_layer_costs(self.layers), *self.notes])

    def _repr_html_(self) -> str:
        return render_tables(self._summarize(), [("", build_layer_cost_table(self.layers))], self.notes)

    def _summarize(self) -> str:
        return (
            f"A training step of {self.examples} examples on {self.chip}: {units.energy(self.energy_j)}, "
            f"{units.duration(self.seconds)}, {units.data(self.dram_bytes)} of DRAM traffic (modelled)"
        )


def profile(
    model: nn.Module,
    batch: Any,
    *,
    chip: StrPath = spec.DEFAULT_CHIP,
    steps: int = 0,
    loss: Callable[[Tensor, Tensor], Tensor] | None = None,
    layout: InputLayout | None = None,
    module_steps: int = 0,
    output: Callable[[Any], Any] | None = None,
) -> Profile:
    """Train a copy of a module for one step with Adam, and model the cost of this step.

    Args:
        model: a module, as for `federate`. It does not change.
        batch: a list of examples, a small Dataset, or a pair (inputs, targets) as a DataLoader gives it. Or only the
            inputs, as the module takes them; time steps that it takes one by one are (T, B, ...). The classes are then
            0, 1, 2, ...
        chip: a shipped chip, or a file.
        steps: as for `define_workload`.
        loss: as for `define_workload`.
        layout: as for `define_workload`.
        module_steps: as for `define_workload`.
        output: as for `define_workload`.

    Raises:
        ConfigError: if the module does not run on the batch, or there is no such chip.
    """
    import_siblings(*SIBLING_PACKAGES)
    from torch import nn

    from neuro_engine.core_group import CoreGroup
    from neuro_engine.cost.bit_planes import describe_adders
    from neuro_engine.interop.adapted_module import describe_guessed_steps
    from neuro_engine.slow_layers import describe_slow_layers
    from worker.trainer import load_chip
    from workloads.task import RoundContext
    from workloads.torch_module import define_workload
    from workloads.training.random_state import preserve_random_state

    if not isinstance(model, nn.Module):
        raise ConfigError(f"model: expected a torch module, got {type(model).__name__}")
    emulated = load_chip(str(chip))
    with preserve_random_state():
        examples, layout = _read_examples(model, batch, steps, layout, output)
        workload = define_workload(
            model,
            [examples],
            examples,
            steps=steps,
            loss=loss,
            layout=layout,
            module_steps=module_steps,
            output=output,
            batch_size=len(examples),
        )
        task = workload.create_task(workload.presets["small"], 0)
        network, context = task.build_model(), RoundContext(0)
        step_batch = task.collate(task.data.test.read(range(len(examples))))
        task.calibrate(network)
        task.begin_round(network, context)
        group = CoreGroup(network, emulated)
        training = task.create_loss(network, context), task.create_optimizer(network, context)
        if not (step := group.train_step(step_batch.inputs, step_batch.targets, *training)).applied:
            raise ConfigError("the gradients are not finite in the chip's float16: scale the inputs down")
    assert step.last_trace is not None
    cost, uncounted = group.compute_cost(step.last_trace), network.uncounted_layers()
    totals = cost.energy_j, cost.seconds(emulated), cost.cycles, cost.dram_total_bytes
    share = network.coverage.counted_share if network.coverage else 1.0
    notes = [
        *task.list_module_notes(),
        *describe_guessed_steps(network),
        describe_counted_share(share, uncounted),
    ]
    if uncounted:
        notes.append(describe_uncounted(uncounted))
    notes += filter(None, [*describe_slow_layers(network), describe_adders(emulated)])
    layers = list_layer_costs(step.last_trace, cost)
    return Profile(emulated.name, len(examples), *totals, layers, uncounted, notes, share)


def _read_examples(
    model: nn.Module, batch: Any, steps: int, layout: InputLayout | None, output: Callable[[Any], Any] | None
) -> tuple[list[tuple[Any, Any]], InputLayout | None]:
    """The examples of a batch, and the module's layout if it was needed to tell them apart."""
    import torch

    from workloads.data.torch_datasets import split_example
    from workloads.torch_module.batches import repeat_steps

    if _has_examples(batch):
        return [batch[index] for index in range(len(batch))], layout
    has_targets = isinstance(batch, tuple | list | Mapping)
    inputs, targets = split_example(batch if has_targets else (batch, 0), "batch")
    if inputs.ndim < 2 or not inputs.size or (has_targets and targets.shape[:1] != inputs.shape[:1]):
        raise ConfigError(f"batch: expected inputs (B, ...) and a target for each, got {inputs.shape}, {targets.shape}")
    if has_targets:
        return list(zip(inputs, targets, strict=True)), layout
    x = torch.tensor(inputs).float()
    choices = [(x, steps > 0)] if steps else [(x.transpose(0, 1), True), (x, False)]
    adapted, examples = _adapt_either(model, [(x, repeat_steps(x, steps), time) for x, time in choices], layout, output)
    return [
        (example, index % max(1, adapted.outputs)) for index, example in enumerate(examples.numpy())
    ], adapted.layout


def _has_examples(batch: Any) -> bool:
    """Whether a batch is a Dataset or a list of its examples, and not the list [inputs, targets] of a DataLoader."""
    from torch.utils.data import Dataset

    if isinstance(batch, list):
        return bool(batch) and all(isinstance(example, tuple | Mapping) for example in batch)
    return isinstance(batch, Dataset) and isinstance(batch, Sized)


def _adapt_either(
    model: nn.Module,
    choices: list[tuple[Tensor, Tensor, bool]],
    layout: InputLayout | None,
    output: Callable[[Any], Any] | None,
) -> tuple[AdaptedModule, Tensor]:
    """Of the readings of a tensor (examples, their input, whether time came first), the one that the module takes."""
    from neuro_engine.interop.adapter import adapt_module

    reason = "pass the inputs as the module takes them, or a pair (inputs, targets) with the batch first"
    for examples, inputs, time_first in choices:
        try:
            adapted = adapt_module(model, inputs, layout=layout, output=output)
        except ValueError as error:
            reason = str(error)
            continue
        if time_first == (adapted.layout != "batch-first"):
            return adapted, examples
    raise ConfigError(f"batch: {reason}")

"""`neurofed.meter`: what any torch module would cost on a chip, in the user's own loop."""

from __future__ import annotations

import weakref
from contextlib import ExitStack
from html import escape
from typing import TYPE_CHECKING, Any, Self

from neurofed import units
from neurofed.api.options import StrPath
from neurofed.errors import ConfigError
from neurofed.options import spec
from neurofed.report.layer_costs import format_layer_costs, list_layer_costs, render_layer_costs
from neurofed.report.notebook import render_in_notebook
from neurofed.report.uncounted import describe_counted_share, describe_uncounted
from neurofed.system.siblings import SIBLING_PACKAGES, import_siblings

import_siblings(*SIBLING_PACKAGES)

from neuro_engine.chip import Chip  # noqa: E402 (the user may have a workloads.py)
from neuro_engine.cost import Cost, cost  # noqa: E402
from neuro_engine.cost.bit_planes import describe_adders  # noqa: E402
from neuro_engine.trace import Engine, Trace  # noqa: E402
from workloads.prediction.chip_cost import prediction_cost  # noqa: E402

if TYPE_CHECKING:
    from torch import nn
    from torch.optim import Optimizer

    from neuro_engine.meter.coverage import Coverage
    from neuro_engine.meter.recorder import Recorder
    from neuro_engine.studies.profile import Profile

_PICTURE_WIDTH = 900
_UNSEEN_UPDATE = "the update of the weights, for which no optimizer of torch has stepped"
_COVERAGES: weakref.WeakKeyDictionary[nn.Module, Coverage] = weakref.WeakKeyDictionary()
"""What earlier meters have found out about a module, because its first call is slow."""


class Picture(str):
    """An SVG image as text. A notebook shows it."""

    __slots__ = ()

    def _repr_svg_(self) -> str:
        return str(self)


class MeteredCost:
    """The cost of what a module has computed. A figure is None as long as nothing is counted.

    Attributes:
        chip: name of the chip.
    """

    def __init__(self, chip: Chip, trace: Trace, modelled: Cost) -> None:
        self.chip = chip.name
        self._chip, self._trace, self._cost = chip, trace, modelled

    def _read(self) -> tuple[Trace, Cost]:
        return self._trace, self._cost

    @property
    def trace(self) -> Trace:
        """The counts of the engines, from which `neuro_engine.cost` models any chip."""
        return self._read()[0]

    @property
    def examples(self) -> int:
        """Number of examples, over all batches."""
        return self._read()[0].samples

    @property
    def energy_j(self) -> float | None:
        """Energy of the chip and its DRAM, modelled."""
        _, modelled = self._read()
        return modelled.energy_j if modelled.layers else None

    @property
    def seconds(self) -> float | None:
        """Time on the chip, modelled."""
        _, modelled = self._read()
        return modelled.seconds(self._chip) if modelled.layers else None

    @property
    def dram_bytes(self) -> int | None:
        """DRAM traffic, modelled."""
        _, modelled = self._read()
        return modelled.dram_total_bytes if modelled.layers else None

    @property
    def spike_rate(self) -> float | None:
        """Fraction of all neurons and time steps that fire, counted. None without neurons."""
        return self._read()[0].mean_spike_rate()

    @property
    def spike_rates(self) -> dict[str, float]:
        """The same for each layer with neurons."""
        return {row["layer"]: row["spike_rate"] for row in self.layers if row["spike_rate"] is not None}

    @property
    def additions(self) -> int:
        """Executed synaptic operations that only add, because their operand is a spike; counted."""
        return self._count_operations(multiplies=False)

    @property
    def multiplications(self) -> int:
        """Executed synaptic operations that multiply and add; counted."""
        return self._count_operations(multiplies=True)

    @property
    def layers(self) -> list[dict[str, Any]]:
        """A dictionary for each layer, as in `Profile.layers`."""
        return list_layer_costs(*self._read())

    def _count_operations(self, *, multiplies: bool) -> int:
        counts = [count for _, engine, count in self._read()[0] if engine is not Engine.UPDATE]
        return sum(count.executed_ops for count in counts if count.multiplies == multiplies)

    def _summarize(self, work: str, neuron_steps: int) -> str:
        steps = max([neuron_steps, *(shape.steps for shape in self._trace.geometry.values())])
        return (
            f"{work} on {self.chip}: {units.energy(self.energy_j)}, {units.duration(self.seconds)}, "
            f"{units.data(self.dram_bytes)} of DRAM traffic (modelled); examples: {self.examples}, "
            f"batches: {self._trace.steps}, time steps: {steps}"
        )


class Meter(MeteredCost):
    """Context manager that `neurofed.meter` returns. Its figures are the sums of `training` and `prediction`.

    It prints as a table. It can be entered again, and then adds to its counts.
    """

    def __init__(self, module: nn.Module, chip: Chip, batch_size: int) -> None:
        from neuro_engine.meter.coverage import Coverage

        super().__init__(chip, Trace(), Cost())
        self._module, self._batch_size = module, batch_size
        self._training, self._prediction = Trace(), Trace()
        self._coverage = _COVERAGES.get(module, Coverage()).renew()
        self._recorder: Recorder | None = None
        self._stack = ExitStack()
        self._updates = 0
        self._is_stepping = False

    def __enter__(self) -> Self:
        from torch.optim.optimizer import register_optimizer_step_post_hook, register_optimizer_step_pre_hook

        from neuro_engine.meter.counters import Zeros
        from neuro_engine.meter.recorder import Recorder
        from neuro_engine.precision import FP16, LossScaler

        if self._recorder is not None:
            raise ConfigError("this meter already counts: leave its `with` block before you enter it again")
        zeros = Zeros.of(FP16, missing_scale=LossScaler(FP16).get_scale())
        recorder = Recorder(self._module, self._training, self._prediction, self._coverage, zeros, self._batch_size)
        self._stack.enter_context(recorder.watch())
        self._stack.enter_context(register_optimizer_step_pre_hook(self._begin_update))
        self._stack.enter_context(register_optimizer_step_post_hook(self._count_update))
        self._recorder = recorder
        return self

    def __exit__(self, *_: object) -> None:
        self._recorder = None
        self._stack.close()
        _COVERAGES[self._module] = self._coverage

    def _begin_update(self, *_: object) -> None:
        self._is_stepping = True

    def _count_update(self, optimizer: Optimizer, *_: object) -> None:
        from neuro_engine.updates import LayerUpdate, Update

        assert self._recorder is not None
        stepped = {x for group in optimizer.param_groups for x in group["params"] if x.grad is not None}
        if not self._is_stepping or stepped.isdisjoint(self._module.parameters()):
            return
        self._is_stepping = False  # an optimizer may call another one's step, which has then been counted
        self._recorder.flush()
        layers = self._coverage.group_parameters(self._module)
        updates = [LayerUpdate.of(name, stepped.intersection(own), optimizer) for name, own in layers.items()]
        if self._training.steps:
            self._updates += 1
            Update(min(self._updates, self._training.steps), tuple(x for x in updates if x.weights))(self._training)

    @property
    def training(self) -> MeteredCost | None:
        """The passes with gradients, and the updates. None if there were none."""
        trace = self._copy_trace(self._training)
        return MeteredCost(self._chip, trace, cost(trace, self._chip)) if trace.layers else None

    @property
    def prediction(self) -> MeteredCost | None:
        """The passes under `torch.no_grad`. None if there were none."""
        trace = self._copy_trace(self._prediction)
        return MeteredCost(self._chip, trace, prediction_cost(trace, self._chip)) if trace.layers else None

    def _copy_trace(self, trace: Trace) -> Trace:
        if self._recorder is not None:
            self._recorder.flush()
        copied = Trace()
        copied += trace
        return copied

    def _list_parts(self) -> dict[str, MeteredCost]:
        parts = {"Training": self.training, "Predictions": self.prediction}
        return {work: part for work, part in parts.items() if part is not None}

    def _read(self) -> tuple[Trace, Cost]:
        trace, total = Trace(), Cost()
        for part in self._list_parts().values():
            trace += part._trace
            total += part._cost
        return trace, total

    @property
    def counted_share(self) -> float | None:
        """Fraction of the synaptic operations that the figures include. None before the module has run."""
        return self._coverage.counted_share

    @property
    def uncounted_layers(self) -> list[str]:
        """The names of what the figures leave out."""
        has_gradients = any(engine is Engine.WG for _, engine, _ in self._copy_trace(self._training))
        missing = self._coverage.list_missing()
        return [*missing, _UNSEEN_UPDATE] if has_gradients and not self._updates else missing

    @property
    def notes(self) -> list[str]:
        """What to know about the figures."""
        if self.counted_share is None or not self._list_parts():
            return self._explain_nothing()
        notes = [describe_counted_share(self.counted_share)]
        if missing := self.uncounted_layers:
            notes.append(describe_uncounted(missing))
        if constant := [name for name, shape in self._read()[0].geometry.items() if shape.static]:
            notes.append(
                f"the chip computes {', '.join(constant)} once, because the input is the same in all time steps"
            )
        if self.spike_rate is None:
            notes.append("no spiking neurons were found, so there is no firing rate")
        return [*notes, *filter(None, [describe_adders(self._chip)])]

    def _explain_nothing(self) -> list[str]:
        if missing := self.uncounted_layers:
            return [describe_uncounted(missing)]
        return [f"call this {type(self._module).__name__} within the `with` block, and not a copy of it"]

    def draw_mesh(self) -> Picture:
        """The chip's cores in a mean training step: their load, their layers and the traffic between them."""
        from neuro_engine.pictures.mesh import draw_mesh

        return Picture(draw_mesh(self._schedule_step(), _PICTURE_WIDTH))

    def draw_timeline(self) -> Picture:
        """When the engines work in a mean training step, and what they wait for."""
        from neuro_engine.pictures.timeline import draw_timeline

        return Picture(draw_timeline(self._schedule_step().schedule, _PICTURE_WIDTH, self._chip.clock.frequency_hz))

    def _schedule_step(self) -> Profile:
        from neuro_engine.studies.measured_step import MeasuredStep

        trace = self._copy_trace(self._training)
        if not any(engine is Engine.WG for _, engine, _ in trace):
            raise ConfigError("the pictures show a training step, and this meter has counted none: train within it")
        try:
            return MeasuredStep.of_trace(trace, {}).profile(self._chip)
        except ValueError as error:
            raise ConfigError(f"the step cannot be drawn: {error}") from None

    def __repr__(self) -> str:
        lines = []
        for work, part in self._list_parts().items():
            lines += [part._summarize(work, self._coverage.time_steps), *format_layer_costs(part.layers)]
        return "\n".join([*(lines or ["Nothing is counted"]), *self.notes])

    def _repr_html_(self) -> str:
        parts = self._list_parts().items()
        tables = [
            f"<p>{escape(part._summarize(work, self._coverage.time_steps))}</p>{render_layer_costs(part.layers)}"
            for work, part in parts
        ]
        title = f"The cost of {type(self._module).__name__}" if tables else "Nothing is counted"
        return render_in_notebook(title, tables, self.notes)


def meter(module: nn.Module, *, chip: StrPath = spec.DEFAULT_CHIP, batch_size: int = 0) -> Meter:
    """Count what a module computes within a `with` block, and model its cost on a chip.

        with neurofed.meter(net, chip="core32_28nm") as meter:
            train(net, loader)
        print(meter)

    The module computes the same bits as without the meter, and is as before afterwards. Passes with gradients cost as
    training does, with the steps of any optimizer of torch. Passes under `torch.no_grad` cost as predictions.

    Args:
        module: any torch module.
        chip: a shipped chip, or a file.
        batch_size: examples in each batch. With 0 the meter finds it out from the neurons and the output, and prints
            the number of examples.

    Raises:
        ConfigError: if an argument is wrong.
    """
    from torch import nn

    from worker.trainer import load_chip

    if not isinstance(module, nn.Module):
        raise ConfigError(f"module: expected a torch module, got {type(module).__name__}")
    if isinstance(batch_size, bool) or not isinstance(batch_size, int) or batch_size < 0:
        raise ConfigError(f"batch_size: expected a whole number of at least 0, got {batch_size!r}")
    if any(isinstance(part, nn.DataParallel) and len(part.device_ids) > 1 for part in module.modules()):
        raise ConfigError("module: DataParallel computes on copies, which a meter does not see: pass its `module`")
    return Meter(module, load_chip(str(chip)), batch_size)

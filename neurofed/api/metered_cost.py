"""The result of `neurofed.meter`: counts and a chip. It needs neither the network nor torch."""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

from neurofed import units
from neurofed.api.options import StrPath
from neurofed.errors import ConfigError, UnknownChipError
from neurofed.report.layer_costs import build_layer_cost_table, format_layer_costs, list_layer_costs
from neurofed.report.notebook import render_tables
from neurofed.report.operation_energy import (
    build_operation_energy_table,
    explain_operation_energy,
    format_operation_energy,
)
from neurofed.report.uncounted import describe_counted_share, describe_uncounted
from neurofed.storage.files import write_atomically
from neurofed.storage.modes import PUBLIC
from neurofed.storage.text_files import read_json
from neurofed.system.siblings import SIBLING_PACKAGES, import_siblings

import_siblings(*SIBLING_PACKAGES)

from neuro_engine.chip import Chip, ChipError  # noqa: E402 (the user may have a neuro_engine.py)
from neuro_engine.cost import Cost, cost  # noqa: E402
from neuro_engine.cost.bit_planes import describe_adders  # noqa: E402
from neuro_engine.cost.operation_energy import OperationEnergy, compute_operation_energy  # noqa: E402
from neuro_engine.meter.file import decode_counts, encode_counts  # noqa: E402
from neuro_engine.meter.tally import MeterCounts, Tally  # noqa: E402
from neuro_engine.trace import Engine, EngineCount, Trace  # noqa: E402

if TYPE_CHECKING:
    from neuro_engine.studies.profile import Profile

_PICTURE_WIDTH = 900


class Picture(str):
    """An SVG image as text. A notebook shows it."""

    __slots__ = ()

    def _repr_svg_(self) -> str:
        return str(self)


@dataclass(frozen=True, slots=True)
class ExampleCost:
    """The totals of a `MeteredCost`, divided by its examples."""

    energy_j: float
    seconds: float
    dram_bytes: float
    additions: float
    multiplications: float


class MeteredCost:
    """The cost of what a module has computed. Its figures are the sums of `training` and `prediction`.

    It prints as a table. A figure is None as long as nothing is counted.

    Attributes:
        chip: name of the chip.
    """

    def __init__(self, chip: Chip, counts: MeterCounts) -> None:
        self.chip = chip.name
        self._chip, self._counts = chip, counts

    @staticmethod
    def load(path: StrPath) -> MeteredCost:
        """Read a file of `save`. Raises `ConfigError` if it is missing, damaged or of another kind."""
        counts, chip = read_counts(Path(path))
        return MeteredCost(chip, counts)

    def save(self, path: StrPath) -> None:
        """Write the counts and the chip as JSON, for `load`, `neurofed profile` and `neurofed sweep`."""
        write_atomically(
            Path(path), json.dumps(encode_counts(self._read_counts(), self._chip), indent=1).encode(), PUBLIC
        )

    def on(self, chip: StrPath | Chip) -> MeteredCost:
        """The cost of the same counts on another chip: a shipped one, or a file."""
        try:
            return MeteredCost(chip if isinstance(chip, Chip) else Chip.load(chip), self._read_counts())
        except ChipError as error:
            raise UnknownChipError(str(error)) from None

    def __reduce__(self) -> tuple[Any, ...]:
        """A copy of a meter, as for another process, has its counts and no network."""
        return MeteredCost, (self._chip, self._read_counts())

    def _read_counts(self) -> MeterCounts:
        return self._counts

    def _list_tallies(self) -> dict[str, Tally]:
        counts = self._read_counts()
        tallies = {"Training": counts.training, "Predictions": counts.prediction}
        return {work: tally for work, tally in tallies.items() if tally.has_work}

    def _compute_cost(self) -> Cost:
        return sum((cost(tally.trace, self._chip) for tally in self._list_tallies().values()), Cost())

    @property
    def training(self) -> MeteredCost | None:
        """The batches with gradients, and the updates. None if there were none."""
        counts = self._read_counts()
        return MeteredCost(self._chip, replace(counts, prediction=Tally())) if counts.training.has_work else None

    @property
    def prediction(self) -> MeteredCost | None:
        """The batches under `torch.no_grad`. None if there were none."""
        counts = self._read_counts()
        return MeteredCost(self._chip, replace(counts, training=Tally())) if counts.prediction.has_work else None

    @property
    def trace(self) -> Trace:
        """The counts of the engines. For `neuro_engine.cost`, take those of `training` and `prediction` apart."""
        total = Trace()
        traces = [tally.trace for tally in self._list_tallies().values()]
        for trace in traces:
            total += trace
        total.is_prediction = bool(traces) and all(trace.is_prediction for trace in traces)
        return total

    @property
    def examples(self) -> int:
        """Number of examples, over all batches."""
        return self.trace.samples

    @property
    def energy_j(self) -> float | None:
        """Energy of the chip and its DRAM, modelled."""
        modelled = self._compute_cost()
        return modelled.energy_j if modelled.layers else None

    @property
    def seconds(self) -> float | None:
        """Time on the chip, modelled."""
        modelled = self._compute_cost()
        return modelled.seconds(self._chip) if modelled.layers else None

    @property
    def dram_bytes(self) -> int | None:
        """DRAM traffic, modelled."""
        modelled = self._compute_cost()
        return modelled.dram_total_bytes if modelled.layers else None

    @property
    def spike_rate(self) -> float | None:
        """Fraction of all neurons and time steps that fire, counted. None without neurons."""
        return self.trace.mean_spike_rate()

    @property
    def spike_rates(self) -> dict[str, float]:
        """The same for each layer with neurons."""
        return {row["layer"]: row["spike_rate"] for row in self.layers if row["spike_rate"] is not None}

    @property
    def mean_spikes(self) -> dict[str, float]:
        """Spikes of a neuron in a time step, by layer; counted. Only integer neurons have more than their rate."""
        return {row["layer"]: row["mean_spikes"] for row in self.layers if row["mean_spikes"] is not None}

    @property
    def additions(self) -> int:
        """Executed synaptic operations that only add, because their operand is a spike; counted."""
        return sum(count.executed_ops - count.multiplications for count in self._list_synaptic_counts())

    @property
    def multiplications(self) -> int:
        """Executed synaptic operations that multiply and add; counted."""
        return sum(count.multiplications for count in self._list_synaptic_counts())

    @property
    def layers(self) -> list[dict[str, Any]]:
        """A dictionary for each layer, as in `Profile.layers`."""
        return list_layer_costs(self.trace, self._compute_cost())

    def _list_synaptic_counts(self) -> list[EngineCount]:
        """Each kind of batch has its own, because a layer may add in one and multiply in another."""
        kinds = [batches for tally in self._list_tallies().values() for batches in tally.trace.split_by_kind()]
        return [count for batches in kinds for _, engine, count in batches if engine is not Engine.UPDATE]

    @property
    def per_example(self) -> ExampleCost | None:
        """The mean cost of one example."""
        if not (examples := self.examples):
            return None
        modelled = self._compute_cost()
        totals = modelled.energy_j, modelled.seconds(self._chip), modelled.dram_total_bytes
        return ExampleCost(*(total / examples for total in (*totals, self.additions, self.multiplications)))

    @property
    def operation_energy(self) -> OperationEnergy | None:
        """The forward pass of one example as papers price it. It is that of the predictions, if there are any."""
        tallies = list(self._list_tallies().values())
        return compute_operation_energy(tallies[-1], self._chip) if tallies else None

    @property
    def counted_share(self) -> float | None:
        """Fraction of the forward pass's synaptic operations that is counted. None if a gap has an unknown size."""
        return self._read_counts().counted_share

    @property
    def uncounted_layers(self) -> list[str]:
        """The names of what the figures leave out."""
        return list(self._read_counts().uncounted_layers)

    @property
    def notes(self) -> list[str]:
        """What to know about the figures."""
        counts = self._read_counts()
        missing = [describe_uncounted(counts.uncounted_layers)] if counts.uncounted_layers else []
        if not self._list_tallies():
            return [*missing, f"call this {counts.network} within the `with` block, and not a copy of it"]
        share = describe_counted_share(counts.counted_share, counts.uncounted_layers)
        notes = [share, *missing, *_describe_batches(counts)]
        if constant := [name for name, shape in self.trace.geometry.items() if shape.static]:
            notes.append(
                f"the chip computes {', '.join(constant)} once, because the input is the same in all time steps"
            )
        if self.spike_rate is None:
            notes.append("no spiking neurons were found, so there is no firing rate")
        return [*notes, *filter(None, [describe_adders(self._chip)])]

    def draw_mesh(self) -> Picture:
        """The chip's cores in a mean training step: their load, their layers and the traffic between them."""
        from neuro_engine.pictures.mesh import draw_mesh

        return Picture(draw_mesh(self._schedule_step(), _PICTURE_WIDTH).to_svg())

    def draw_timeline(self) -> Picture:
        """When the engines work in a mean training step, and what they wait for."""
        from neuro_engine.pictures.timeline import draw_timeline

        timeline = draw_timeline(self._schedule_step().schedule, _PICTURE_WIDTH, self._chip.clock.frequency_hz)
        return Picture(timeline.to_svg())

    def _schedule_step(self) -> Profile:
        from neuro_engine.studies.measured_step import MeasuredStep

        trace = self._read_counts().training.trace
        if not any(engine is Engine.WG for _, engine, _ in trace):
            raise ConfigError("the diagrams show a training step, but this meter has counted none: train within it")
        try:
            return MeasuredStep.of_trace(trace, {}).profile(self._chip)
        except ValueError as error:
            raise ConfigError(f"the step cannot be drawn: {error}") from None

    def _list_tables(self) -> dict[str, list[dict[str, Any]]]:
        """The layers of each kind of work, by its summary."""
        tables = {}
        for work, tally in self._list_tallies().items():
            trace = tally.trace
            modelled = cost(trace, self._chip)
            steps = max([tally.time_steps, *(shape.steps for shape in trace.geometry.values())])
            summary = (
                f"{work} on {self.chip}: {units.energy(modelled.energy_j)}, "
                f"{units.duration(modelled.seconds(self._chip))}, {units.data(modelled.dram_total_bytes)} of DRAM "
                f"traffic, {units.energy(modelled.energy_j / trace.samples)} per example (modelled); "
                f"examples: {trace.samples}, batches: {trace.steps}, time steps: {steps}"
            )
            tables[summary] = list_layer_costs(trace, modelled)
        return tables

    def __repr__(self) -> str:
        if (papers := self.operation_energy) is None:
            return "\n".join(["Nothing is counted", *self.notes])
        lines = []
        for summary, layers in self._list_tables().items():
            lines += [summary, *format_layer_costs(layers), ""]
        lines += [*format_operation_energy(asdict(papers), self.chip), "", *explain_operation_energy(asdict(papers))]
        return "\n".join([*lines, *self.notes])

    def _repr_html_(self) -> str:
        if (papers := self.operation_energy) is None:
            return render_tables("Nothing is counted", [], self.notes)
        tables = [(title, build_layer_cost_table(rows)) for title, rows in self._list_tables().items()]
        tables.append(("", build_operation_energy_table(asdict(papers), self.chip, "counted")))
        notes = [*explain_operation_energy(asdict(papers)), *self.notes]
        return render_tables(f"The cost of {self._counts.network}", tables, notes)


def read_counts(path: Path) -> tuple[MeterCounts, Chip]:
    """The content of a file of `MeteredCost.save`. Raises `ConfigError` if the file is missing or wrong."""
    data = read_json(path, "the result of a meter")
    try:
        counts, chip = decode_counts(data)
        MeteredCost(chip, counts)._compute_cost()  # the model refuses counts that contradict each other
    except (ValueError, ArithmeticError) as error:
        raise ConfigError(f"{path}: {error}") from None
    return counts, chip


def _describe_batches(counts: MeterCounts) -> list[str]:
    """Notes on the batches that may have another size or kind than the user means."""
    tallies = counts.training, counts.prediction
    notes = []
    if any(tally.guessed_steps for tally in tallies):
        guessed = "batches, examples" if any(tally.guessed_examples for tally in tallies) else "batches"
        notes.append(
            f"the numbers of {guessed} and time steps are guessed: declare each batch with "
            "`with meter.batch(examples=..., steps=...):`"
        )
    if wrong := sum(tally.misdeclared_batches for tally in tallies):
        notes.append(
            f"the tensors of {wrong} of the batches do not fit the declared examples or time steps: check them, "
            "also for a smaller last batch"
        )
    if {engine for _, engine, _ in counts.training.trace} == {Engine.FP}:
        notes.append("calls with gradients cost as training, also after `eval()`: predict under `torch.no_grad()`")
    return notes

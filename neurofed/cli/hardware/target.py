"""The TARGET of the hardware commands: a named network, a workload, a run, a NIR file, or a meter's result."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from neuro_engine.extras import install_command
from neurofed import units
from neurofed.errors import ConfigError, RunNotFoundError, UnknownChipError, UnknownNameError
from neurofed.options.cost_rule import apply_cost_rule
from neurofed.options.spec import DEFAULT_CHIP
from neurofed.storage.text_files import read_json

if TYPE_CHECKING:
    from neuro_engine.chip import Chip
    from neuro_engine.cost.networks import NetworkShape
    from neuro_engine.cost.sparsity import Sparsity
    from neuro_engine.trace import Trace
    from neurofed.v1.monitor_pb2 import Snapshot
    from workloads.base import FederatedTask

WORKLOAD_PREFIX: Final = "workload:"
_DEFAULT_BATCH: Final = 16
_NIR_STEPS: Final = 4
_RUNS_FOLDER: Final = "runs"


@dataclass(frozen=True, slots=True)
class ProfileTarget:
    """A network to profile.

    Attributes:
        shape: its layers.
        batch: default number of samples per training step.
        sparsity: its sparsity: measured if possible, else assumed.
        optimizer_moments: numbers that the optimizer keeps for each weight.
        counted: all batches that a meter has counted; None for other targets.
    """

    shape: NetworkShape
    batch: int
    sparsity: Sparsity
    optimizer_moments: int = 1
    counted: Trace | None = None


@contextmanager
def translate_errors(context: str) -> Iterator[None]:
    """Turn errors of `neuro_engine` into a `NeuroFedError` whose message begins with `context`, such as an option."""
    from neuro_engine.chip import ChipError

    try:
        yield
    except ChipError as error:
        raise UnknownChipError(f"{context}: {error}") from None
    except ValueError as error:
        raise ConfigError(f"{context}: {error}") from None


def load_chip(name: str, settings: tuple[str, ...] = (), option: str = "--chip") -> Chip:
    """Load a chip by name or file, and apply the values of `--set KEY=VALUE`. Errors name `option`.

    Raises:
        UnknownChipError: if the chip, the parameter or the value does not exist.
    """
    from neuro_engine.chip import Chip

    with translate_errors(option):
        chip = Chip.load(name)
    return _apply_settings(chip, settings)


def _apply_settings(chip: Chip, settings: tuple[str, ...]) -> Chip:
    from neuro_engine.studies.sweep import parse_setting

    with translate_errors("--set"):
        return chip.override(dict(parse_setting(chip, text) for text in settings), "given: --set") if settings else chip


def is_meter_file(target: str) -> bool:
    """Whether TARGET names a file of `meter.save`."""
    return target.lower().endswith(".json") and not _find_run(target)


def load_meter_file(path: Path) -> ProfileTarget:
    """The training that a meter has saved, or else its predictions. Raises `ConfigError` if it has neither."""
    from neuro_engine.cost.bit_planes import describe_adders
    from neuro_engine.studies.measured_step import MeasuredStep
    from neurofed.api.metered_cost import MeteredCost, read_counts

    counts, chip = read_counts(path)
    trace = (counts.training if counts.training.has_work else counts.prediction).trace
    if not (trace.geometry and trace.steps):
        raise ConfigError(f"{path}: the meter has counted no synapses: save it after the network has run")
    with translate_errors(str(path)):
        step = MeasuredStep.of_trace(trace, {})
    notes = MeteredCost(chip, counts).notes
    if counts.training.has_work and counts.prediction.has_work:
        notes.append("the file's predictions are left out: save `meter.prediction` for them")
    if len(trace.split_by_kind()) > 1:
        notes.append(f"the batches differ, so a profile shows only the most common ones, of {step.batch} examples")
    notes = [note for note in notes if note != describe_adders(chip)]  # the command may use another chip
    norm = "batch" if trace.waits_for_batch else "none"
    shape = replace(
        step.shape, name=counts.network, norm=norm, description="; ".join(notes), source="counted: by a meter"
    )
    return ProfileTarget(shape, step.batch, step.sparsity, step.optimizer_moments, trace)


def load_default_chip(target: str, settings: tuple[str, ...]) -> Chip:
    """The chip of a meter, that of a run under its cost rule, or else the usual one. `settings` are of `--set`.

    Raises:
        ConfigError: if the run's workers had chips of their own.
    """
    if is_meter_file(target):
        from neurofed.api.metered_cost import read_counts

        return _apply_settings(read_counts(Path(target))[1], settings)
    events = _find_run(target)
    stored = _read_run(events)[1] if events else None
    if not (stored and stored["counts"]):
        return load_chip(DEFAULT_CHIP, settings)
    if not stored["chip"]:
        raise ConfigError(f"the workers of the run {target!r} had chip files of their own; name one with --chip FILE")
    chip = load_chip(stored["chip"], settings)
    as_in_run = apply_cost_rule(chip, stored["cost_rule"])
    if as_in_run == chip or any("policy.activations" in text for text in settings):
        return chip
    advice = "--set policy.activations=resident keeps those that fit on the chip"
    click.echo(f"As in this run of an earlier version, all activations go through DRAM; {advice}.", err=True)
    return as_in_run


def load_target(text: str, preset: str, steps: int | None = None, norm: str = "") -> ProfileTarget:
    """Load the network that TARGET names.

    Args:
        text: name of a network, `workload:NAME`, a path that ends in `.nir`, or a run's name or folder.
        preset: the workload's settings.
        steps: number of time steps; None means the network's.
        norm: normalization; empty means the network's. A workload or run allows no other: its sparsity is measured.

    Raises:
        ConfigError: if there is no such network, or the file cannot be read.
    """
    from neuro_engine.cost.sparsity import Sparsity
    from neuro_engine.studies.claims import NETWORKS

    events = _find_run(text)
    if events or text.startswith(WORKLOAD_PREFIX):
        if steps is not None or norm:
            option = "--norm" if steps is None else "--steps"
            raise ConfigError(f"{option} cannot change {text!r}, whose sparsity is measured; leave the option out")
        return _load_run(events) if events else _measure_workload(text.removeprefix(WORKLOAD_PREFIX), preset)
    if text.lower().endswith(".nir"):
        shape = _load_nir(Path(text), steps or _NIR_STEPS)
    else:
        shape = _load_network(text)
        shape = _set_steps(shape, steps) if steps else shape
    try:
        shape = replace(shape, norm=norm) if norm else shape
    except ValueError as error:
        raise UnknownNameError(f"--norm: {error}") from None
    return ProfileTarget(shape, NETWORKS.get(text, _DEFAULT_BATCH), Sparsity.assumed(shape))


def load_sparsity(
    target: ProfileTarget, sparsity_file: Path | None, spike_rate: float | None, gradient_density: float | None
) -> Sparsity:
    """The sparsity of a network: from the options, else from the file, else its own.

    Raises:
        ConfigError: if the file cannot be read, names an unknown layer, or has a number outside [0, 1].
    """
    from neuro_engine.cost.synthetic import synthetic_trace

    sparsity = target.sparsity if sparsity_file is None else _read_sparsity(sparsity_file, target.shape)
    with translate_errors("--sparsity" if sparsity_file else "sparsity"):
        synthetic_trace(target.shape, sparsity)  # raises an error if a layer is not in the network
    given = {"spike_rate": spike_rate, "gradient_density": gradient_density}
    for name, value in given.items():
        if value is not None:
            with translate_errors(f"--{name.replace('_', '-')}"):
                sparsity = _override_sparsity(sparsity, name, value)
    return sparsity


def _override_sparsity(sparsity: Sparsity, name: str, value: float) -> Sparsity:
    """Set one number for all layers."""
    cleared = {name: None, "input_density": None} if name == "spike_rate" else {name: None}
    layers = {layer: replace(layer_sparsity, **cleared) for layer, layer_sparsity in sparsity.layers.items()}
    origin = f"given: {name} {value:g}; {sparsity.origin}"
    return replace(sparsity, **{name: value}, layers=layers, origin=origin)


def _set_steps(shape: NetworkShape, steps: int) -> NetworkShape:
    layers = {name: replace(geometry, steps=steps) for name, geometry in shape.layers.items()}
    return replace(shape, layers=layers, description=f"{shape.description}, but T={steps}")


def _load_network(name: str) -> NetworkShape:
    from neuro_engine.cost.networks.catalogue import NeedsTraceError, network

    try:
        return network(name)
    except NeedsTraceError:
        with translate_errors(name):
            return _trace_network(name)
    except ValueError as error:
        raise UnknownNameError(f"{error} (TARGET may also be {WORKLOAD_PREFIX}NAME, a run or a .nir file)") from None


def _find_run(text: str) -> Path | None:
    """The event log of the run with this name or folder. The name of a network stands for the network."""
    from neuro_engine.cost.networks import available
    from neuro_engine.models import backbone_names
    from neurofed.api.run_folder import find_event_log

    if text in available() or text in backbone_names():
        return None
    try:
        return find_event_log(Path(_RUNS_FOLDER), text)
    except (RunNotFoundError, OSError):
        return None


def _read_run(events: Path) -> tuple[Snapshot, dict[str, Any] | None]:
    """A run, and the step that it has stored."""
    from neurofed.events.log import fold_log
    from neurofed.report.step import summarize_step

    run = fold_log(events)
    return run, summarize_step(run)


def _load_run(events: Path) -> ProfileTarget:
    """The network of a run, with the densities of the newest round that has stored them."""
    from neurofed.report.step import read_step

    (run, stored), name = _read_run(events), events.parent.name
    if not (stored and stored["counts"]):
        raise ConfigError(f"the run {name!r} has not stored a training step: {_explain_missing_step(run, events)}")
    with translate_errors(f"the run {name!r}"):
        step = read_step(stored, name)
    description = (
        f"{run.spec.workload}, preset {run.spec.preset}; only the layers below count, without any frozen backbone"
    )
    shape = replace(step.shape, description=description, source="counted: the network that the run has trained")
    return ProfileTarget(shape, step.batch, step.sparsity, step.optimizer_moments)


def _explain_missing_step(run: Snapshot, events: Path) -> str:
    """The cause, and what to profile instead."""
    from neurofed.options.plan import read_plan
    from neurofed.report.data import report_data

    if read_plan(run).skips_rounds:
        return (
            "its backbone is frozen, and its head was fitted from feature statistics. Profile a run with --preset "
            "fine-tuned"
        )
    if not any(view.updates for view in run.rounds):
        return "it has trained no round. Wait for one, or resume the run"
    cause = "it is from before version 0.6, or its workers have disclosed no counts"
    if run.spec.data:  # its network depends on the private data
        return f"{cause}. Profile a new run with --rounds 1, and without --no-trace or secure aggregation"
    command = f"neurofed profile {WORKLOAD_PREFIX}{run.spec.workload} --preset {run.spec.preset}"
    if report_data(run)["final"]["spike_rates"]:
        command += f" --sparsity {events.with_name('report.json')}"
    return f"{cause}. Use `{command}`"


def _trace_network(name: str) -> NetworkShape:
    """Take the shape of a network that is not described as data from one forward pass."""
    import torch

    from neuro_engine.cost.networks import NetworkShape
    from neuro_engine.cost.networks.catalogue import CLASSES, STEPS, describe_shape
    from neuro_engine.models import build_classifier
    from neuro_engine.trace import Trace

    model, trace = build_classifier(name, CLASSES).eval(), Trace()
    spec = model.backbone.spec
    image = torch.zeros(1, spec.input.channels, spec.input.size, spec.input.size)
    with torch.no_grad(), model.recording(trace):
        model(image.expand(STEPS, *image.shape))
    return describe_shape(NetworkShape.of_trace(trace, name, _find_norm(model)), spec)


def _measure_workload(name: str, preset: str) -> ProfileTarget:
    """A workload's network, and its sparsity in one training step of a fresh model on its own data."""
    from neuro_engine.chip import Chip
    from neuro_engine.cost.networks import NetworkShape
    from neuro_engine.cost.sparsity import Sparsity
    from workloads import registry
    from workloads.traits import describe_settings

    workload = registry.load(name)
    settings = workload.settings(preset, {})
    if describe_settings(settings).data == registry.OWN:
        raise ConfigError(f"the preset {preset!r} of {name} needs your own data: train it, and profile that run")
    task = workload.prepare(settings, 0)

    from neuro_engine.core_group import CoreGroup  # imports torch, so only after the checks
    from neuro_engine.slow_layers import describe_slow_layers

    model = task.build_model()
    task.calibrate(model)
    group = CoreGroup(model, Chip.load("core20_28nm"), precision=task.precision)  # a trace is the same on any chip
    batch = next(iter(task.train_batches(0, 1, 1, 0)))
    trace = group.train_step(batch.inputs, batch.targets, task.loss, task.optimizer(model)).last_trace
    if trace is None:
        raise ConfigError(
            f"workload {name!r}: its model does not count operations; build it with the layers of neuro_engine"
        )
    shape = NetworkShape.of_trace(trace, f"{WORKLOAD_PREFIX}{name}", _find_norm(model))
    summary = f"preset {preset}: {workload.summary}{_describe_backbone(task)}"
    shape = replace(shape, description="; ".join([summary, *describe_slow_layers(model)]))
    measured = replace(Sparsity.measured(trace), origin="measured: one training step of a fresh model")
    return ProfileTarget(shape, batch.size, measured)


def _describe_backbone(task: FederatedTask) -> str:
    """What a frozen backbone adds to the training steps; empty if there is none."""
    from neuro_engine.chip import Chip
    from workloads.prediction.chip_cost import prediction_cost
    from workloads.task import as_task

    if not (trace := as_task(task).trace_backbone(0, 1)):
        return ""
    energy = units.energy(prediction_cost(trace, Chip.load(DEFAULT_CHIP)).energy_j / trace.samples)
    return f"; without the frozen backbone, whose one pass of each example takes {energy} on {DEFAULT_CHIP} (modelled)"


def _find_norm(model: Any) -> str:
    """The normalization: batch if any layer uses it, because it makes all gradients dense."""
    from neuro_engine.layers import BatchNorm

    norms = [layer.norm for _, layer in model.engine_layers() if hasattr(layer, "norm")]
    if any(isinstance(norm, BatchNorm) for norm in norms):
        return "batch"
    return "weight" if any(norm.has_gain for norm in norms) else "none"


def _load_nir(path: Path, steps: int) -> NetworkShape:
    from neuro_engine.cost.networks import read_nir, shape_from_nir

    if not path.is_file():
        raise ConfigError(f"{path}: no such NIR file; check the path")
    try:
        graph = read_nir(path)
    except ImportError:
        raise ConfigError(f"{path}: NIR files need the package h5py: {install_command('interop')}") from None
    except Exception as error:  # HDF5 raises many types
        reason = (str(error) or type(error).__name__).splitlines()[0]
        raise ConfigError(f"{path}: not a readable NIR file: {reason}") from None
    with translate_errors(str(path)):
        return shape_from_nir(graph, steps, name=path.stem)


def _read_sparsity(path: Path, shape: NetworkShape) -> Sparsity:
    """Read a file of `Sparsity.load`, or a run's report with measured values for each layer."""
    from neuro_engine.cost.networks.catalogue import match_trained_names
    from neuro_engine.cost.sparsity import LayerSparsity, Sparsity

    final = _read_final_round(path)
    if final is None:
        with translate_errors("--sparsity"):
            return Sparsity.load(path)
    rates, densities = (_get_layer_values(path, final, name) for name in ("spike_rates", "gradient_densities"))
    layers, published = {}, match_trained_names(shape.name)
    for name in {**rates, **densities}:
        with translate_errors(f"--sparsity: {path}: layer {name!r}"):
            layers[published.get(name, name)] = LayerSparsity(
                spike_rate=rates.get(name), gradient_density=densities.get(name)
            )
    return replace(Sparsity.assumed(shape), layers=layers, origin="measured: the last round of a run")


def _read_final_round(path: Path) -> Mapping[str, Any] | None:
    """The part of a run's report with the sparsity; None for any other file."""
    if path.suffix.lower() != ".json":
        return None
    try:
        table = read_json(path)
    except ConfigError:
        return None  # `Sparsity.load` reports the error
    final = table.get("final") if isinstance(table, dict) else None
    return final if isinstance(final, dict) else None


def _get_layer_values(path: Path, final: Mapping[str, Any], name: str) -> Mapping[str, float]:
    values = final.get(name)
    if not isinstance(values, dict) or not values:
        raise ConfigError(f"--sparsity: {path}: final.{name}: expected a number for each layer, got {values!r}")
    return values

"""The TARGET of the hardware commands: a named network, a workload's network, or a NIR file."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from neurofed.errors import ConfigError, UnknownChipError, UnknownNameError
from neurofed.storage.text_files import read_json

if TYPE_CHECKING:
    from neuro_engine.chip import Chip
    from neuro_engine.cost.networks import NetworkShape
    from neuro_engine.cost.sparsity import Sparsity

WORKLOAD: Final = "workload:"
_BATCH: Final = 16
_NIR_STEPS: Final = 4


@dataclass(frozen=True, slots=True)
class Target:
    """A network to profile.

    Attributes:
        shape: its layers.
        batch: default number of samples per training step.
        sparsity: its sparsity: measured if possible, else assumed.
    """

    shape: NetworkShape
    batch: int
    sparsity: Sparsity


@contextmanager
def in_one_line(what: str) -> Iterator[None]:
    """Turn errors of `neuro_engine` into a `NeuroFedError` whose message begins with `what`, the text that was read."""
    from neuro_engine.chip import ChipError

    try:
        yield
    except ChipError as error:
        raise UnknownChipError(f"{what}: {error}") from None
    except ValueError as error:
        raise ConfigError(f"{what}: {error}") from None


def load_chip(name: str, settings: tuple[str, ...] = (), what: str = "--chip") -> Chip:
    """Load a chip by name or file, and apply the values of `--set KEY=VALUE`. `what` is the option for errors.

    Raises:
        UnknownChipError: if the chip, the parameter or the value does not exist.
    """
    from neuro_engine.chip import Chip
    from neuro_engine.studies.sweep import setting

    with in_one_line(what):
        chip = Chip.load(name)
    with in_one_line("--set"):
        return chip.override(dict(setting(chip, text) for text in settings), "given: --set") if settings else chip


def load_target(text: str, preset: str, steps: int | None = None, norm: str = "") -> Target:
    """Load the network that TARGET names.

    Args:
        text: name of a network, `workload:NAME`, or a path that ends in `.nir`.
        preset: the workload's settings.
        steps: number of time steps; None means the network's.
        norm: normalization; empty means the network's. A workload allows no other, because its sparsity is measured.

    Raises:
        ConfigError: if there is no such network, or the file cannot be read.
    """
    from neuro_engine.cost.sparsity import Sparsity
    from neuro_engine.studies.claims import NETWORKS

    if text.startswith(WORKLOAD):
        if steps is not None or norm:
            raise ConfigError(
                f"--steps, --norm: expected neither for {WORKLOAD}NAME, got {steps or norm!r}: leave the option out"
            )
        return _workload(text.removeprefix(WORKLOAD), preset)
    if text.lower().endswith(".nir"):
        shape = _nir(Path(text), steps or _NIR_STEPS)
    else:
        shape = _load_network(text)
        shape = _with_steps(shape, steps) if steps else shape
    try:
        shape = replace(shape, norm=norm) if norm else shape
    except ValueError as error:
        raise UnknownNameError(f"--norm: {error}") from None
    return Target(shape, NETWORKS.get(text, _BATCH), Sparsity.assumed(shape))


def load_sparsity(target: Target, file: Path | None, rate: float | None, density: float | None) -> Sparsity:
    """The sparsity of a network: from the options, else from the file, else its own.

    Raises:
        ConfigError: if the file cannot be read, names an unknown layer, or has a number outside [0, 1].
    """
    from neuro_engine.cost.synthetic import synthetic_trace

    sparsity = target.sparsity if file is None else _read(file, target.shape)
    with in_one_line("--sparsity" if file else "sparsity"):
        synthetic_trace(target.shape, sparsity)  # raises an error if a layer is not in the network
    given = {"spike_rate": rate, "gradient_density": density}
    for name, value in given.items():
        if value is not None:
            with in_one_line(f"--{name.replace('_', '-')}"):
                sparsity = _given(sparsity, name, value)
    return sparsity


def _given(sparsity: Sparsity, name: str, value: float) -> Sparsity:
    """Set one number for all layers."""
    forget = {name: None, "input_density": None} if name == "spike_rate" else {name: None}
    layers = {layer: replace(known, **forget) for layer, known in sparsity.layers.items()}
    origin = f"given: {name} {value:g}; {sparsity.origin}"
    return replace(sparsity, **{name: value}, layers=layers, origin=origin)


def _with_steps(shape: NetworkShape, steps: int) -> NetworkShape:
    layers = {name: replace(geometry, steps=steps) for name, geometry in shape.layers.items()}
    return replace(shape, layers=layers, description=f"{shape.description}, but T={steps}")


def _load_network(name: str) -> NetworkShape:
    from neuro_engine.cost.networks.catalogue import NeedsTraceError, network

    try:
        return network(name)
    except NeedsTraceError:
        with in_one_line(name):
            return _trace_network(name)
    except ValueError as error:
        raise UnknownNameError(f"{error} (TARGET may also be {WORKLOAD}NAME or a .nir file)") from None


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
    return describe_shape(NetworkShape.of_trace(trace, name, _norm(model)), spec)


def _workload(name: str, preset: str) -> Target:
    """A workload's network, and its sparsity in one training step of a fresh model on its own data."""
    from neuro_engine.chip import Chip
    from neuro_engine.cost.networks import NetworkShape
    from neuro_engine.cost.sparsity import Sparsity
    from workloads import registry

    workload = registry.load(name)
    task = workload.prepare(workload.settings(preset, {}), 0)

    from neuro_engine.core_group import CoreGroup  # imports torch, so only after the checks

    model = task.build_model()
    task.calibrate(model)
    group = CoreGroup(model, Chip.load("core20_28nm"), precision=task.precision)  # a trace is the same on any chip
    batch = next(iter(task.train_batches(0, 1, 1, 0)))
    trace = group.train_step(batch.inputs, batch.targets, task.loss, task.optimizer(model)).trace
    if trace is None:
        raise ConfigError(
            f"workload {name!r}: expected a model that counts its operations, got one that does not: "
            "build it with the layers of neuro_engine"
        )
    shape = NetworkShape.of_trace(trace, f"{WORKLOAD}{name}", _norm(model))
    shape = replace(shape, description=f"preset {preset}: {workload.summary}")
    measured = replace(Sparsity.measured(trace), origin="measured: one training step of a fresh model")
    return Target(shape, batch.size, measured)


def _norm(model: Any) -> str:
    """The normalization: batch if any layer uses it, because it makes all gradients dense."""
    from neuro_engine.layers import BatchNorm

    norms = [layer.norm for _, layer in model.engine_layers() if hasattr(layer, "norm")]
    if any(isinstance(norm, BatchNorm) for norm in norms):
        return "batch"
    return "weight" if any(norm.has_gain for norm in norms) else "none"


def _nir(path: Path, steps: int) -> NetworkShape:
    from neuro_engine.cost.networks import read_nir, shape_from_nir

    if not path.is_file():
        raise ConfigError(f"{path}: expected a NIR file, but the file does not exist")
    try:
        graph = read_nir(path)
    except ImportError:
        raise ConfigError(f"{path}: NIR files need the package h5py: pip install 'neurofed[interop]'") from None
    except Exception as error:  # HDF5 raises many types
        raise ConfigError(f"{path}: expected a NIR file, got an error: {_first_line(error)}") from None
    with in_one_line(str(path)):
        return shape_from_nir(graph, steps, name=path.stem)


def _read(path: Path, shape: NetworkShape) -> Sparsity:
    """Read a file of `Sparsity.load`, or a run's report with measured figures for each layer."""
    from neuro_engine.cost.sparsity import LayerSparsity, Sparsity

    final = _final(path)
    if final is None:
        with in_one_line("--sparsity"):
            return Sparsity.load(path)
    rates, densities = (_by_layer(path, final, name) for name in ("spike_rates", "gradient_densities"))
    layers = {}
    for name in {**rates, **densities}:
        with in_one_line(f"--sparsity: {path}: layer {name!r}"):
            layers[name] = LayerSparsity(spike_rate=rates.get(name), gradient_density=densities.get(name))
    return replace(Sparsity.assumed(shape), layers=layers, origin="measured: the last round of a run")


def _final(path: Path) -> Mapping[str, Any] | None:
    """The part of a run's report with the sparsity; None for any other file."""
    if path.suffix.lower() != ".json":
        return None
    try:
        table = read_json(path)
    except ConfigError:
        return None  # `Sparsity.load` reports the error
    final = table.get("final") if isinstance(table, dict) else None
    return final if isinstance(final, dict) else None


def _by_layer(path: Path, final: Mapping[str, Any], name: str) -> Mapping[str, float]:
    found = final.get(name)
    if not isinstance(found, dict) or not found:
        raise ConfigError(f"--sparsity: {path}: final.{name}: expected a number for each layer, got {found!r}")
    return found


def _first_line(error: Exception) -> str:
    return (str(error) or type(error).__name__).splitlines()[0]

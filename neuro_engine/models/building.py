"""Builds modules from layers that are described as data."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import Any, Literal

from torch import Tensor, nn

from neuro_engine.built_in import mark_engine_module
from neuro_engine.layers import (
    BinaryResidual,
    Chain,
    Flatten,
    GlobalAvgPool2d,
    MaxPool2d,
    Readout,
    Residual,
    SpikingConv2d,
    SpikingLinear,
)
from neuro_engine.models import topology
from neuro_engine.models.topology import BuildOptions, Norm
from neuro_engine.network import SpikingNetwork
from neuro_engine.neuron import LIF
from neuro_engine.spike_units import rounding_neuron
from neuro_engine.surrogate import Surrogate
from neuro_engine.trace import Engine, EngineCount, values_written


def run_relu(layer: SpikingConv2d | SpikingLinear, x: Tensor, skip: Tensor | None = None) -> Tensor:
    """Run a layer with ReLUs in place of its neurons, and count the values that FP writes and BP reads."""
    current = layer.current(x)
    values = (current if skip is None else current + skip).relu()
    if (trace := layer.trace) is not None:
        written = values_written(values.numel())
        trace.record(layer.name, Engine.FP, written)
        if values.requires_grad:
            values.register_hook(lambda _: trace.record(layer.name, Engine.BP, EngineCount(reads=written.writes)))
    return values


@mark_engine_module
class RectifiedConv2d(SpikingConv2d):
    """A spiking convolution without neurons: the same parameters and current, followed by a ReLU."""

    def forward(self, x: Tensor) -> Tensor:
        """Map the input (T, B, C, H, W) to values (T, B, C', H', W'), frame by frame."""
        return run_relu(self, x)

    def fire_with_skip(self, x: Tensor, skip: Tensor) -> Tensor:
        """As `forward`, with the skip added before the ReLU."""
        return run_relu(self, x, skip)

    def follow(self, values: bool) -> bool:
        """See `PropagatesInputKind`. The output is values."""
        super().follow(values)
        return True


def assemble(
    layers: Sequence[topology.Layer],
    *,
    channels: int,
    side: int,
    norm: Norm = "weight",
    leak: float = 0.5,
    surrogate: Surrogate | None = None,
    analog_input: bool = True,
) -> SpikingNetwork:
    """Build a network from layers as data. Layers are named by kind and number: `conv1`, `block2`, `linear1`.

    Args:
        layers: the layers in order, with one readout at the end.
        channels: channels of the input.
        side: rows and columns of the input.
        norm: norm of the convolutions. With "batch", fully connected layers have none.
        leak: fraction of a membrane's potential that is left after one time step.
        surrogate: gradient of the spikes; None for `triangle()`.
        analog_input: whether the input is values, not spikes.

    Returns:
        A network from (T, B, C, H, W) to (B, classes).

    Raises:
        ValueError: if the input is too small for the pools.
    """
    options = BuildOptions(norm=norm, leak=leak, surrogate=surrogate, analog_input=analog_input)
    return SpikingNetwork(build_modules(layers, channels, side, options))


def build_modules(
    layers: Sequence[topology.Layer], channels: int, side: int, options: BuildOptions, readout_leak: float = 0.0
) -> dict[str, nn.Module]:
    """Build the modules of `assemble`, by name. The layers already have their width."""
    neuron = LIF(leak=options.leak, reset=options.reset, detach_reset=options.detach_reset)
    if options.max_spikes != 1:
        neuron = rounding_neuron(options.max_spikes)
    neurons: dict[str, Any] = {"neuron": neuron, "surrogate": options.surrogate}
    convolution = SpikingConv2d if options.neuron == "lif" else RectifiedConv2d
    modules: dict[str, nn.Module] = {}
    counts: Counter[str] = Counter()
    has_fixed_size = any(isinstance(layer, topology.Readout) for layer in layers)  # a backbone also takes larger inputs

    def build_conv(inputs: int, outputs: int, kernel: int = 3, stride: int = 1) -> SpikingConv2d:
        return convolution(inputs, outputs, kernel, stride, kernel // 2, norm=options.norm, **neurons)

    def build_block(inputs: int, outputs: int, stride: int) -> Residual:
        body = {"conv1": build_conv(inputs, outputs, stride=stride), "conv2": build_conv(outputs, outputs)}
        same_shape = inputs == outputs and stride == 1
        return Residual(body, None if same_shape else {"conv": build_conv(inputs, outputs, 1, stride)})

    def build_trimmed_conv(inputs: int, conv: topology.Conv, size: int) -> SpikingConv2d:
        # For an output of one pixel, most taps meet only padding. They have no effect, and never get a gradient
        if has_fixed_size and size <= conv.stride:
            kernel = min(size, conv.kernel // 2 + 1)
            return convolution(inputs, conv.channels, kernel, conv.stride, norm=options.norm, **neurons)
        return build_conv(inputs, conv.channels, conv.kernel, conv.stride)

    def build_binary_block(inputs: int, block: topology.BinaryBlock, size: int) -> BinaryResidual:
        body, features = [], inputs
        for conv in block.body:
            body.append(build_trimmed_conv(features, conv, size))
            features, size = topology.output_shape([conv], features, size)
        same_shape = inputs == block.channels and block.stride == 1
        return BinaryResidual(body, None if same_shape else build_conv(inputs, block.channels, 1, block.stride))

    def add(kind: str, module: nn.Module) -> None:
        counts[kind] += 1
        add_named(f"{kind}{counts[kind]}", module)

    def add_named(name: str, module: nn.Module) -> None:
        if name in modules:
            raise ValueError(f"two layers are named {name!r}; rename the one that a Custom layer builds")
        modules[name] = module

    for layer, inputs in topology.walk(layers, channels, side):
        match layer:
            case topology.Conv(outputs, kernel, stride):
                add("conv", build_conv(inputs, outputs, kernel, stride))
            case topology.BinaryBlock():
                add("block", build_binary_block(inputs, layer, side))
            case topology.Block(outputs, stride):
                add("block", build_block(inputs, outputs, stride))
            case topology.Custom():
                for name, module in layer.build(inputs, options).items():
                    add_named(name, module)
            case topology.Pool():
                add("pool", MaxPool2d(2))
            case topology.GlobalPool():
                add("mean", GlobalAvgPool2d())
            case topology.Flatten():
                add_named("flatten", Flatten())
            case topology.Linear(features):
                norm: Literal["weight", "none"] = "weight" if options.norm == "weight" else "none"
                add("linear", SpikingLinear(inputs, features, norm=norm, **neurons))
            case topology.Readout(classes):
                add_named("readout", Readout(inputs, classes, leak=readout_leak))
        _, side = topology.output_shape([layer], inputs, side)
    Chain(modules).follow(options.analog_input)
    return modules

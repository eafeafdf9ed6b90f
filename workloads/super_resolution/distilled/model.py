"""The spiking student: the teacher's architecture on the core group, for one step at t = T.

The input is a constant current at all time steps. Each layer is a convolution, weight standardisation and LIF neurons.
A skip connection is added as a current before the neurons, so that it is not rounded to spikes. The result is y plus
the current of the last convolution, averaged over time, so spikes encode only the residual. The network does not need
t, because t is always T.
"""

from __future__ import annotations

import functools
import math

import torch
import torch.nn.functional as F
from torch import Tensor, nn

from neuro_engine.built_in import mark_workload_module
from neuro_engine.engines.function import run_layer, run_synapse
from neuro_engine.layers import EngineLayer, SpikingConv2d
from neuro_engine.layers.base import check_input
from neuro_engine.network import SpikingNetwork
from neuro_engine.neuron import LIF
from neuro_engine.precision import FP32
from neuro_engine.surrogate import triangle
from neuro_engine.synapse import ConvSynapse
from workloads.super_resolution.distilled.discriminator import Discriminator
from workloads.super_resolution.photos.latent import CHANNELS, RESIDUAL_VARIANCE

_TRUNK_STD, _BRANCH_STD = 0.6, 0.2
"""Standard deviation to which calibration sets currents: those that neurons get alone, and those added to a skip."""


def student_input(noise: Tensor, y: Tensor, steps: int) -> Tensor:
    """The student's input: the noise of x_T and y, (T, B, 96, h, w). All time steps share the same memory."""
    return torch.cat([noise, y], dim=1).expand(steps, -1, -1, -1, -1)


def average_steps(x: Tensor) -> Tensor:
    """The mean of (T, B, ...) over time."""
    if x.requires_grad:  # with `mean`, torch would store the gradient for each time step, although it is the same
        return x.sum(0) / len(x)
    return functools.reduce(torch.add, x.unbind()) / len(x)  # `sum` is slow on the engines' channels-last maps


@mark_workload_module
class CurrentReadout(EngineLayer):
    """A convolution whose current, averaged over time, is the output: (T, B, C, H, W) to (B, C', H, W).

    Args:
        in_channels: C.
        out_channels: C'.
        kernel_size: side of the kernel, an odd number.
        analog_input: True if the input is values, not spikes.
    """

    def __init__(self, in_channels: int, out_channels: int, kernel_size: int = 3, analog_input: bool = False) -> None:
        super().__init__(ConvSynapse(1, kernel_size // 2, 1), LIF(leak=0.0, reset="none"), None, analog_input)
        bound = 1.0 / math.sqrt(kernel_size**2 * in_channels)
        self.weight = nn.Parameter(
            torch.empty(out_channels, in_channels, kernel_size, kernel_size).uniform_(-bound, bound)
        )
        self.bias = nn.Parameter(torch.zeros(out_channels))

    def forward(self, x: Tensor) -> Tensor:
        """Return the mean current for the input spikes.

        Raises:
            ValueError: if the input has the wrong shape.
        """
        check_input(self.name, x, self.weight.shape[1], "H", "W")
        spec = self.spec
        # Without a leak, the membrane is the current. The neurons matter only to counts, rounding and gradients.
        needs_neurons = torch.is_grad_enabled() or spec.trace is not None or spec.precision != FP32
        return average_steps((run_layer if needs_neurons else run_synapse)(x, self.weight, self.bias, spec))


@mark_workload_module
class SpikingBody(nn.Module):
    """The part of a student that runs on the core group.

    Attributes:
        spikes: spikes of all layers in the last call, if it was with gradients.
        currents: currents of the first and the third level in the last call, (T, B, C or 2 C, ...).
    """

    def __init__(self) -> None:
        super().__init__()
        self.spikes: list[Tensor] = []
        self.currents: tuple[Tensor, Tensor] | None = None
        self._calibrating = False

    @torch.no_grad()
    def calibrate(self, x: Tensor) -> None:
        """Set the gains layer by layer, so that the currents for the input x have the right standard deviation."""
        self._calibrating = True
        try:
            self(x)
        finally:
            self._calibrating = False

    def follow(self, values: bool) -> bool:
        """See `PropagatesInputKind`. The input of each layer is already set. The output is values."""
        return True

    def _block(self, a: SpikingConv2d, b: SpikingConv2d, spikes: Tensor, skip: Tensor) -> tuple[Tensor, Tensor]:
        """A residual block: spikes and current of b, whose neurons also get the current `skip` that made `spikes`."""
        return self._run(b, self._run(a, spikes)[0], skip)

    def _run(self, layer: SpikingConv2d, x: Tensor, skip: Tensor | None = None) -> tuple[Tensor, Tensor]:
        """Spikes and current of a layer."""
        if self._calibrating and layer.gain is not None:
            target_std = _TRUNK_STD if skip is None else _BRANCH_STD
            layer.gain.mul_(target_std / layer.current(x).float().std().clamp_min(1e-6))
        spikes, current = layer.residual(x, skip)
        if torch.is_grad_enabled():  # only a loss reads them, and they would be most of the memory of a tile
            self.spikes.append(spikes)
        return spikes, current


@mark_workload_module
class SpikingUNet(SpikingBody):
    """Computes residuals of images: (T, B, 96, H, W) with even H and W to (B, 48, H, W).

    Args:
        width: channels C of the first level. The second level has 2 C.
    """

    def __init__(self, width: int) -> None:
        super().__init__()
        wide = 2 * width

        def conv(inputs: int, outputs: int, *, stride: int = 1, analog: bool = False) -> SpikingConv2d:
            return SpikingConv2d(inputs, outputs, 3, stride, 1, neuron=LIF(), surrogate=triangle(), analog_input=analog)

        self.entry = conv(2 * CHANNELS, width, analog=True)
        self.down1a = conv(width, width)
        self.down1b = conv(width, width)
        self.shrink = conv(width, wide, stride=2)
        self.down2a = conv(wide, wide)
        self.down2b = conv(wide, wide)
        self.middle_a = conv(wide, wide)
        self.middle_b = conv(wide, wide)
        self.grow = conv(wide, width)
        self.up1a = conv(width, width)
        self.up1b = conv(width, width)
        self.exit = CurrentReadout(width, CHANNELS)

    def forward(self, x: Tensor) -> Tensor:
        """Compute the residual, scaled to a variance of 1."""
        self.spikes = []
        spikes, first = self._block(self.down1a, self.down1b, *self._run(self.entry, x))
        spikes, second = self._block(self.down2a, self.down2b, *self._run(self.shrink, spikes))
        spikes, third = self._block(self.middle_a, self.middle_b, spikes, second)
        grown = F.interpolate(spikes.flatten(0, 1), scale_factor=2.0).unflatten(0, spikes.shape[:2])
        spikes, _ = self._block(self.up1a, self.up1b, *self._run(self.grow, grown, first))
        self.currents = first, third
        residual: Tensor = self.exit(spikes)
        return residual


@mark_workload_module
class Student(SpikingNetwork):
    """The student with additional parts for training. They are federated with it but not used for inference.

    Args:
        width: channels of the student's first level.
        discriminator: heads on the teacher's encoder, or None.
        hint_channels: channels of the teacher's first and third feature map; None for no hints.
        body: another network than the U-Net.
    """

    def __init__(
        self,
        width: int,
        discriminator: Discriminator | None,
        hint_channels: tuple[int, int] | None,
        body: SpikingBody | None = None,
    ) -> None:
        super().__init__({"unet": body or SpikingUNet(width)})
        self.discriminator = discriminator
        self.hints = None
        if hint_channels is not None:
            student_channels = (width, 2 * width)
            self.hints = nn.ModuleList(nn.Conv2d(c, h, 1) for c, h in zip(student_channels, hint_channels, strict=True))

    def forward(self, x: Tensor) -> Tensor:
        """Map `student_input` (T, B, 96, H, W) to the enlarged image in the latent (B, 48, H, W)."""
        inputs, unit = self.encode_input(x)
        result: Tensor = x[0, :, CHANNELS:] + unit * self.layers(inputs)
        return result

    def encode_input(self, x: Tensor) -> tuple[Tensor, Tensor | float]:
        """The input of the core group, and the factor on its output."""
        return x, math.sqrt(RESIDUAL_VARIANCE)

    @property
    def unet(self) -> SpikingBody:
        """The part that runs on the core group."""
        unet = self.layers["unet"]
        assert isinstance(unet, SpikingBody)
        return unet

    def hint_error(self, teacher_features: tuple[Tensor, Tensor]) -> Tensor:
        """Distance of the currents, after 1x1 convolutions, from the teacher's features, divided by their variance."""
        assert self.hints is not None
        currents = self.unet.currents
        assert currents is not None
        errors = []
        for layer, current, target in zip(self.hints, currents, teacher_features, strict=True):
            error = F.mse_loss(layer(current.float().mean(0).to(target.device)), target)
            errors.append(error / target.var().clamp_min(1e-6))
        return torch.stack(errors).mean()

"""Networks and data for the simulator's benchmark. The data cost little time, so that the training loops are compared.

large    1.63 M parameters: two convolutions of 32 and 64 channels, a layer of 128, ten classes. The same shape as the
         CNN of pfl's CIFAR-10 benchmark, but with spiking neurons.
small    5354 parameters: one convolution of 8 channels with stride 4, ten classes.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from types import MappingProxyType
from typing import TYPE_CHECKING, Annotated, Literal

from workloads.base import Batch, FederatedTask, Workload, evaluate_classifier
from workloads.registry import GROUP
from workloads.settings import Range, from_preset

if TYPE_CHECKING:
    import torch

    from neuro_engine.network import SpikingNetwork

NAME = "simulated"
STEPS, BATCH, CLASSES, SIDE, EXAMPLES, LR = 2, 10, 10, 32, 50, 0.1
_BLOCKS = 64
"""Number of different data sets. Clients share them in turn, so that all data fit into memory."""


@dataclass(frozen=True, slots=True)
class Settings:
    """Settings for `--set workload.KEY=VALUE`."""

    rounds: Annotated[int, Range(1)] = 5
    """Number of federated rounds, unless the run sets another."""
    net: Literal["large", "small"] = "large"
    """Name of the network."""


PRESETS: Mapping[str, Settings] = MappingProxyType({"small": Settings(net="small"), "large": Settings()})


@cache
def block(index: int) -> tuple[torch.Tensor, torch.Tensor]:
    """The data of a client: (T, N, C, H, W) inputs, the same in each time step, and (N,) classes."""
    import numpy as np
    import torch

    rng = np.random.default_rng([7, index % _BLOCKS])
    frames = torch.from_numpy(rng.random((1, EXAMPLES, 3, SIDE, SIDE), np.float32))
    return frames.expand(STEPS, -1, -1, -1, -1), torch.from_numpy(rng.integers(0, CLASSES, EXAMPLES))


def build(net: str) -> SpikingNetwork:
    """Build a network, the same at every call."""
    import torch

    from neuro_engine.layers import Flatten, MaxPool2d, Readout, SpikingConv2d, SpikingLinear
    from neuro_engine.network import SpikingNetwork

    with torch.random.fork_rng(devices=[]):
        torch.manual_seed(0)
        if net == "small":
            conv = SpikingConv2d(3, 8, 3, stride=4, analog_input=True)
            return SpikingNetwork({"conv": conv, "flatten": Flatten(), "readout": Readout(8 * 8 * 8, CLASSES)})
        return SpikingNetwork(
            {
                "conv1": SpikingConv2d(3, 32, 3, analog_input=True),
                "conv2": SpikingConv2d(32, 64, 3),
                "pool": MaxPool2d(2),
                "flatten": Flatten(),
                "hidden": SpikingLinear(64 * 14 * 14, 128),
                "readout": Readout(128, CLASSES),
            }
        )


class SimulatedTask:
    """The task of the simulator's benchmark. Has the methods of `workloads.base.FederatedTask`."""

    epochs, precision = 1, "fp32"

    def __init__(self, settings: Settings) -> None:
        self._net = settings.net

    def build_model(self) -> SpikingNetwork:
        """Build the network."""
        return build(self._net)

    def calibrate(self, model: SpikingNetwork) -> None:
        """Do nothing: the network does not need calibration."""

    def partition_sizes(self, partitions: int) -> list[int]:
        """The same size for all partitions."""
        return [EXAMPLES] * partitions

    def train_batches(self, partition: int, partitions: int, round_number: int, epoch: int) -> Iterator[Batch]:
        """The client's data, always in the same order."""
        inputs, targets = block(partition)
        for start in range(0, EXAMPLES, BATCH):
            yield Batch(inputs[:, start : start + BATCH], targets[start : start + BATCH])

    def test_batches(self) -> Iterator[Batch]:
        """One batch. The benchmark does not compare scores."""
        inputs, targets = block(0)
        yield Batch(inputs[:, :BATCH], targets[:BATCH])

    def loss(self, outputs: torch.Tensor, targets: torch.Tensor) -> torch.Tensor:
        """Cross-entropy."""
        import torch

        return torch.nn.functional.cross_entropy(outputs, targets)

    def optimizer(self, model: torch.nn.Module) -> torch.optim.Optimizer:
        """Plain gradient descent."""
        import torch

        return torch.optim.SGD(model.parameters(), lr=LR)

    def evaluate(self, model: torch.nn.Module) -> dict[str, float]:
        """Scores on the one batch."""
        return evaluate_classifier(model, self.test_batches(), self.loss)


@dataclass(frozen=True)
class SimulatedWorkload:
    """The workload of the simulator's benchmark. Has the methods of `workloads.base.Workload`."""

    name: str = NAME
    summary: str = "random pictures: for benchmarks of the simulator"

    @property
    def presets(self) -> Mapping[str, Settings]:
        """One preset for each network."""
        return PRESETS

    def settings(self, preset: str, overrides: Mapping[str, str]) -> Settings:
        """The settings of a preset with some values replaced. Errors are those of `workloads.base.Workload`."""
        return from_preset(PRESETS, preset, overrides)

    def prepare(self, settings: Settings, seed: int) -> FederatedTask:
        """Make the task. The seed has no effect."""
        return SimulatedTask(settings)


WORKLOAD: Workload[Settings] = SimulatedWorkload()
"""The object that the entry point names."""


def install(folder: Path) -> None:
    """Write the metadata of a package with this workload. Processes with `folder` on their path find it."""
    metadata = folder / f"neurofed_{NAME}-0.dist-info"
    metadata.mkdir(parents=True)
    (metadata / "METADATA").write_text(f"Metadata-Version: 2.1\nName: neurofed-{NAME}\nVersion: 0\n")
    (metadata / "entry_points.txt").write_text(f"[{GROUP}]\n{NAME} = {__name__}:WORKLOAD\n")

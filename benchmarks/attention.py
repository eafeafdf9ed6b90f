"""A training step of SpikingJelly's Spikformer block, and of ours with the same weights, neurons and batch norms.

python -m benchmarks.attention --json benchmarks/results/attention.json
"""

from __future__ import annotations

from functools import partial
from typing import Any

import torch
from spikingjelly.activation_based import functional
from spikingjelly.activation_based.model.spikformer import SpikformerBlock
from torch import Tensor, nn

from benchmarks.support import common
from benchmarks.support.snn import timing
from neuro_engine.chip import Chip
from neuro_engine.core_group import CoreGroup
from neuro_engine.layers import SpikingTransformerBlock
from neuro_engine.network import SpikingNetwork
from neuro_engine.neuron import lif_node
from neuro_engine.surrogate import sigmoid

STEPS, SIDE, RATE = 4, 8, 0.15


def equal_blocks(channels: int, heads: int) -> tuple[Any, Any]:
    """SpikingJelly's block and ours."""
    theirs = SpikformerBlock(channels, heads)
    neuron = lif_node(detach_reset=True)
    ours: Any = SpikingTransformerBlock(channels, heads, norm="batch", neuron=neuron, surrogate=sigmoid())
    attention, mlp = ours.attention.body, ours.mlp.body
    weights = [part[0].weight for part in (theirs.attn.proj_conv_bn, theirs.mlp.fc1, theirs.mlp.fc2)]
    layers = attention.query, attention.key, attention.value, attention.project, mlp.up, mlp.down
    with torch.no_grad():
        for layer, weight in zip(layers, (*theirs.attn.qkv_conv_bn[0].weight.chunk(3), *weights), strict=True):
            layer.weight.copy_(weight.unsqueeze(3))
        for part in (*theirs.modules(), *ours.modules()):
            if "BatchNorm" in type(part).__name__:
                part.bias.fill_(0.5)  # new norms would leave the attention almost silent, which favours ours
    return theirs, ours


def _loss(outputs: Tensor, targets: Tensor) -> Tensor:
    return nn.functional.cross_entropy(outputs.float().mean(0).mean((2, 3)), targets)


class _PeerBlockTrainer:
    def __init__(self, block: nn.Module) -> None:
        self.model, self._optimizer = block, torch.optim.SGD(block.parameters(), 1e-3)

    def step(self, inputs: Tensor, targets: Tensor) -> float:
        self._optimizer.zero_grad()
        loss = _loss(self.model(inputs.clone().requires_grad_()), targets)
        torch.autograd.backward(loss)
        self._optimizer.step()
        functional.reset_net(self.model)
        return loss.item()


class _OurBlockTrainer:
    def __init__(self, block: nn.Module, precision: str) -> None:
        self.model: Any = SpikingNetwork({"block": block})
        self._optimizer = torch.optim.SGD(block.parameters(), 1e-3)
        self._group = CoreGroup(self.model, Chip.load("core20_28nm"), precision=precision)

    def step(self, inputs: Tensor, targets: Tensor) -> float:
        """The input gets the type and the layout in which a layer before the block would return it."""
        maps = inputs.flatten(0, 1).to(self._group.precision.storage, memory_format=torch.channels_last)
        x = maps.view(inputs.shape).requires_grad_()
        return self._group.train_step(x, targets, _loss, self._optimizer).loss


def measure(channels: int, batch: int, rounds: int) -> list[dict[str, Any]]:
    """A row for each contestant. All compute the gradient of the input, and ours also count their operations."""

    def blocks() -> tuple[Any, Any]:
        torch.manual_seed(0)
        return equal_blocks(channels, channels // 32)

    trainers: dict[str, Any] = {"SpikingJelly": _PeerBlockTrainer(blocks()[0])}
    trainers |= {precision: _OurBlockTrainer(blocks()[1], precision) for precision in ("fp32", "fp16")}
    inputs = (torch.rand(STEPS, batch, channels, SIDE, SIDE) < RATE).float()
    steps = {name: partial(trainer.step, inputs, torch.arange(batch)) for name, trainer in trainers.items()}
    found = timing.time_in_turns(steps, rounds=rounds, passes=1)
    case = {"channels": channels, "batch": batch}
    return [
        {**case, "contestant": name, **time.row(), "times_as_fast": timing.ratio(found["SpikingJelly"], time)}
        for name, time in found.items()
    ]


def main() -> None:
    """Measure a small block and that of Spikformer for CIFAR-10, with SpikingJelly's default surrogate."""
    options = common.parse_arguments(__doc__)
    torch.set_num_threads(1)
    sizes, rounds = ((128,), 2) if options.quick else ((128, 384), 11)
    rows = [row for channels in sizes for row in measure(channels, 16, rounds)]
    least = min(row["times_as_fast"] for row in rows if row["contestant"] != "SpikingJelly")
    musts = [common.must("times as fast as SpikingJelly's block, least of all rows", least, ">=", 1.5)]
    common.finish("attention", options, [0], rows, musts, packages=("spikingjelly",))


if __name__ == "__main__":
    main()

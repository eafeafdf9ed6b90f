"""A ReLU network in torch, in each form that its best user would try."""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cache, partial
from typing import Any, NamedTuple

import torch
import torch.nn.functional as F
from support.results import Row
from torch import Tensor, nn
from torch.nn.utils import fuse_conv_bn_eval
from torch.optim import Optimizer

from neuro_engine.models.pretrained.relu_resnet import ReluResNet
from workloads.training.device import get_device

Step = Callable[[], object]
FLOAT32, BFLOAT16 = "torch, float32", "torch, bfloat16"
GRAPHED = "torch, bfloat16, CUDA graph"
LR = 1e-5
"""So low that the firing rates stay as they are."""
MAX_LOSS_ERROR, MIN_GRADIENT_COSINE = 0.05, 0.5
"""A peer within these limits keeps its quality. They are wide, so that a doubt counts for the peer."""


class Contestant(NamedTuple):
    """A step, a function that compares its loss and gradient with those in float32, and the weights of a peer."""

    step: Step
    measure_quality: Callable[[], Row] = dict
    parameters: Sequence[Tensor] = ()


@dataclass(frozen=True)
class Peer:
    """A network with its batches.

    Attributes:
        compute_loss: takes a batch, and whether the network computes in bfloat16.
        optimizers: those of a step.
        bfloat16_optimizers: other choices that need bfloat16, by name.
    """

    compute_loss: Callable[[Sequence[Tensor], bool], Tensor]
    parameters: Sequence[Tensor]
    batches: Sequence[Sequence[Tensor]]
    optimizers: Sequence[Optimizer]
    bfloat16_optimizers: Mapping[str, Sequence[Optimizer]] = field(default_factory=dict)

    def iter_forms(self, suffix: str = "") -> Iterator[tuple[str, Contestant]]:
        """Each form that this processor runs well, with its name."""
        form = partial(Contestant, parameters=self.parameters)
        if not self.parameters[0].is_cpu:
            yield BFLOAT16 + suffix, form(self._make_gpu_step(is_graphed=False))
            yield GRAPHED + suffix, form(self._make_gpu_step(is_graphed=True))
            return
        yield FLOAT32 + suffix, form(self._make_step(self.optimizers, in_bfloat16=False))
        if has_bfloat16():
            others = {f", {name}": optimizers for name, optimizers in self.bfloat16_optimizers.items()}
            for name, optimizers in {"": self.optimizers, **others}.items():
                step = self._make_step(optimizers, in_bfloat16=True)
                yield BFLOAT16 + name + suffix, form(step, self._measure_bfloat16)

    def _make_step(self, optimizers: Sequence[Optimizer], *, in_bfloat16: bool) -> Step:
        upcoming = itertools.cycle(self.batches)

        return lambda: self._train(optimizers, next(upcoming), in_bfloat16)

    def _train(self, optimizers: Sequence[Optimizer], batch: Sequence[Tensor], in_bfloat16: bool) -> None:
        for optimizer in optimizers:
            optimizer.zero_grad()
        self.compute_loss(batch, in_bfloat16).backward()
        for optimizer in optimizers:
            optimizer.step()

    def _make_gpu_step(self, *, is_graphed: bool) -> Step:
        """The batches come from pinned memory, and the host never waits. A graph has the optimizer, too."""
        upcoming = itertools.cycle([[x.clone().pin_memory() for x in batch] for batch in self.batches])
        there = [x.to(self.parameters[0].device) for x in next(upcoming)]
        train = partial(self._train, self.optimizers, there, True)
        capture = cache(partial(_capture_graph, train))  # at the first step, when torch is set up for the peers

        def step() -> None:
            for kept, x in zip(there, next(upcoming), strict=True):
                kept.copy_(x, non_blocking=True)
            (capture() if is_graphed else train)()

        return step

    def _measure_bfloat16(self) -> Row:
        exact, rounded = (self.compute_loss(self.batches[0], in_bfloat16) for in_bfloat16 in (False, True))
        gradients = [torch.autograd.grad(loss, self.parameters, materialize_grads=True) for loss in (exact, rounded)]
        first, second = (torch.cat([x.flatten() for x in gradient]).double() for gradient in gradients)
        return {
            "loss_error": abs(rounded.item() / exact.item() - 1),
            "gradient_cosine": float(first @ second / (first.norm() * second.norm())),
        }


def _capture_graph(step: Step) -> Step:
    stream, graph = torch.cuda.Stream(), torch.cuda.CUDAGraph()
    torch.cuda.synchronize()
    with torch.cuda.stream(stream):
        step()
    with torch.cuda.graph(graph, stream=stream):
        step()
    return graph.replay


def keeps_quality(row: Row) -> bool:
    """Whether a peer's loss and gradient are near enough to those in float32."""
    return bool(row.get("loss_error", 0) <= MAX_LOSS_ERROR and row.get("gradient_cosine", 1) >= MIN_GRADIENT_COSINE)


def has_bfloat16() -> bool:
    """Whether torch may use instructions for bfloat16."""
    is_limited = torch.backends.cpu.get_cpu_capability() == "AVX2"
    return not is_limited and any(has for name, has in torch.cpu.get_capabilities().items() if name.endswith("bf16"))


def run_network(network: Callable[[Tensor], Tensor], x: Tensor, in_bfloat16: bool) -> Tensor:
    """The output in float32."""
    with torch.autocast(x.device.type, torch.bfloat16, enabled=in_bfloat16, cache_enabled=x.is_cpu):
        return network(put_channels_last(x)).float()


def make_classifier_peer(model: nn.Module, batches: Sequence[tuple[Tensor, Tensor]]) -> Peer:
    """A network that learns from images and labels."""
    model.to(get_device(), memory_format=torch.channels_last)  # type: ignore[call-overload]
    parameters = list(model.parameters())
    return Peer(
        lambda batch, in_bfloat16: F.cross_entropy(run_network(model, batch[0], in_bfloat16), batch[1]),
        parameters,
        [(put_channels_last(images), labels) for images, labels in batches],
        [torch.optim.Adam(parameters, LR, fused=True, capturable=not parameters[0].is_cpu)],
    )


def fold_norms(network: ReluResNet) -> None:
    """Fold the batch norms into the convolutions, which is the fastest way to freeze them."""
    network.eval()
    for conv in network.layout.convs():
        both: Any = network.get_submodule(conv.name), network.get_submodule(conv.norm_name)
        network.set_submodule(conv.name, fuse_conv_bn_eval(*both).requires_grad_())
        network.set_submodule(conv.norm_name, nn.Identity())


def put_channels_last(x: Tensor) -> Tensor:
    """Maps and filters in the layout that is fastest in torch. Other tensors stay."""
    return x.contiguous(memory_format=torch.channels_last) if x.dim() == 4 else x

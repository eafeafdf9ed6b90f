"""The peers of super-resolution: the networks with ReLUs from which ours were made, with the same loss."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pathlib import Path

import torch
import torch.nn.functional as F
from torch import Tensor

from benchmarks.preset_step.peers import Peer, run_network
from workloads.base import Batch
from workloads.super_resolution.common.muon import Muon
from workloads.super_resolution.esrgan.conversion import iter_source_outputs
from workloads.super_resolution.esrgan.source import average_files, read_files
from workloads.super_resolution.integer.conversion import iter_source_currents
from workloads.super_resolution.integer.fast import INPUT_GAIN, FastUpscaler
from workloads.super_resolution.integer.model import enlarge_bicubically
from workloads.super_resolution.integer.source import load_tensors
from workloads.super_resolution.photos.latent import BLOCK
from workloads.task import Loss
from workloads.training.device import get_device

LR = 1e-6
Tensors = Mapping[str, Tensor]
Enlarge = Callable[[Tensors, Tensor, bool], Tensor]
"""Takes the weights, pixels from -1 to 1, and whether to compute in bfloat16. Returns the blocks of the result."""


def read_imdn(path: Path) -> tuple[Tensors, Enlarge]:
    """The source of the preset `pretrained`."""

    def enlarge(weights: Tensors, low: Tensor, in_bfloat16: bool) -> Tensor:
        def network(x: Tensor) -> Tensor:
            return deque(iter_source_currents(weights, x), 1).pop()[1]

        return 2 * run_network(network, (low + 1) / 2, in_bfloat16) - 1

    return load_tensors(path.read_bytes(), path.name), enlarge


def read_esrgan(path: Path) -> tuple[Tensors, Enlarge]:
    """The source of the preset `perceptual`."""

    def enlarge(weights: Tensors, low: Tensor, in_bfloat16: bool) -> Tensor:
        added = run_network(lambda x: deque(iter_source_outputs(weights, x), 1).pop(), (low + 1) / 2, in_bfloat16)
        return low.repeat_interleave(BLOCK**2, 1).add(added, alpha=2)

    return average_files(read_files(path)), enlarge


def read_fast(model: FastUpscaler) -> tuple[Tensors, Enlarge]:
    """The network of the preset `fast` with ReLUs, and with the same filters before and after it."""

    def enlarge(weights: Tensors, low: Tensor, in_bfloat16: bool) -> Tensor:
        whole, contrast = model.encode_input(low)
        detail = run_network(partial(_run_blocks, weights, model.shape["blocks"]), whole / INPUT_GAIN, in_bfloat16)
        return enlarge_bicubically(low, model.scale).addcmul_(detail, contrast)

    return model.graph.state_dict(), enlarge


def _run_blocks(weights: Tensors, blocks: int, x: Tensor) -> Tensor:
    def convolve(name: str, x: Tensor) -> Tensor:
        weight = weights[f"{name}.weight"]
        return F.conv2d(x, weight, weights[f"{name}.bias"], padding=weight.shape[-1] // 2)

    trunk = convolve("entry", x).relu_()
    for block in range(1, blocks + 1):
        trunk = convolve(f"block{block}b", convolve(f"block{block}a", trunk).relu_()).add_(trunk).relu_()
    return convolve("exit", trunk)


def make_upscaler_peer(source: Tensors, enlarge: Enlarge, loss: Loss, batches: Sequence[Batch]) -> Peer:
    """Its filters are kept as matrices with the channels last. So both Muons take them without a copy."""
    source = {name: x.to(get_device()) for name, x in source.items()}
    filters = {name: x.movedim(1, 3) for name, x in source.items() if x.dim() == 4}
    matrices = {name: x.flatten(1).clone().requires_grad_() for name, x in filters.items()}
    vectors = {name: x.clone().requires_grad_() for name, x in source.items() if name not in filters}

    def compute_loss(batch: Sequence[Tensor], in_bfloat16: bool) -> Tensor:
        views = {name: matrices[name].view(x.shape).movedim(3, 1) for name, x in filters.items()}
        return loss(enlarge(views | vectors, batch[0], in_bfloat16), batch[1])

    parameters = [*matrices.values(), *vectors.values()]
    of_torch = [
        torch.optim.Muon(matrices.values(), LR, weight_decay=0.0, adjust_lr_fn="match_rms_adamw"),
        torch.optim.Adam(vectors.values(), LR, fused=True),
    ]
    muon = Muon(parameters, LR, 0.0)
    muon.graph.enabled = False  # the peer's own graph has it
    pairs = [(batch.inputs[0], batch.targets) for batch in batches]
    return Peer(compute_loss, parameters, pairs, [muon], {"torch's Muon": of_torch})

"""Converts the neurons of snnTorch and SpikingJelly that are no LIF neurons: gated and parallel ones."""

from __future__ import annotations

import copy
import warnings
from collections.abc import Sequence
from typing import Any

import torch
from torch import Tensor, nn

from neuro_engine.interop.weight_links import link_weights
from neuro_engine.layers import Chain, Dropout, ParallelNeurons, SpikingGRU, SpikingLSTM, ThresholdLSTM
from neuro_engine.surrogate import Surrogate


@torch.no_grad()
def _set_parameters(layer: nn.Module, sources: Sequence[Tensor | None]) -> nn.Module:
    """The layer with these parameters, in their order. None stands for a bias that stays 0."""
    for parameter, source in zip(layer.to(sources[0]).parameters(), sources, strict=True):
        parameter.copy_(torch.zeros(()) if source is None else source.view_as(parameter))
        parameter.requires_grad_(source is not None and source.requires_grad)
        if source is not None:
            link_weights(parameter, source)
    return layer


def convert_parallel(module: Any, surrogate: Surrogate) -> nn.Module:
    """The layer for PSN and SlidingPSN."""
    layer = ParallelNeurons(len(module.weight), sliding=module.weight.dim() == 1, surrogate=surrogate)
    return _set_parameters(layer, (module.weight, module.bias))


def convert_gated(module: Any, surrogate: Surrogate) -> nn.Module:
    """The layers for SpikingLSTM and SpikingGRU."""
    kind = SpikingLSTM if type(module).__name__ == "SpikingLSTM" else SpikingGRU
    layers: dict[str, nn.Module] = {}
    for n, cell in enumerate(module.cells):
        if n and module.dropout_p:
            layers[f"dropout{n}"] = Dropout(module.dropout_p)
        input_linear, recurrent_linear = cell.linear_ih, cell.linear_hh
        layer = kind(cell.input_size, cell.hidden_size, surrogate=surrogate)
        layers[str(n)] = _set_parameters(
            layer, (input_linear.weight, input_linear.bias, recurrent_linear.weight, recurrent_linear.bias)
        )
    return Chain(layers) if len(layers) > 1 else layers["0"]


def convert_slstm(module: Any, threshold: float, surrogate: Surrogate) -> nn.Module:
    """The layer for SLSTM."""
    cell = module.lstm_cell
    layer = ThresholdLSTM(cell.input_size, cell.hidden_size, threshold=threshold, surrogate=surrogate)
    if not _keeps_state(module):
        layer.remembers = False
        warnings.warn(
            "this snnTorch clears the state of an SLSTM at each step if input_size is not hidden_size. The converted "
            "layer does the same: set its attribute `remembers` to True to keep the state",
            stacklevel=2,
        )
    return _set_parameters(layer, (cell.weight_ih, cell.bias_ih, cell.weight_hh, cell.bias_hh))


@torch.no_grad()
def _keeps_state(module: Any) -> bool:
    """Whether the same input gives another state at the second step."""
    states = [x for x in (*module.buffers(), *vars(module).values()) if isinstance(x, Tensor)]
    probe = copy.deepcopy(module, {id(x): x.detach().clone() for x in states}).float()
    probe.__dict__.pop("forward", None)  # that of a recorded run
    probe.reset_mem()
    x = probe.lstm_cell.weight_ih.new_ones(1, probe.input_size)
    probe(x)
    first = probe.mem
    probe(x)
    return not torch.equal(first, probe.mem)

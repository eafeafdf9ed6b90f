"""Parallel spiking neurons (PSN, Fang et al. 2023): learned weights over time replace leak and reset."""

from __future__ import annotations

from dataclasses import replace

import torch
from torch import Tensor, nn

from neuro_engine.built_in import mark_engine_module
from neuro_engine.engines.function import run_neuron, run_synapse
from neuro_engine.engines.no_compile import exclude_from_compile
from neuro_engine.kernels.choice import is_exporting
from neuro_engine.layers.base import EngineLayer, apply_mask, check_sequence
from neuro_engine.layers.stepping import fire_once
from neuro_engine.neuron import LIF
from neuro_engine.padded_synapse import conv_synapse
from neuro_engine.surrogate import Surrogate, triangle
from neuro_engine.synapse import ConvSynapse


@mark_engine_module
class ParallelNeurons(EngineLayer):
    """Neurons that fire where a weighted sum over time, plus a bias, reaches 0: a current (T, B, ...) to spikes.

    The sum is a synapse that all neurons share. A trace counts it as one time step.

    `state_dict`: `weight` (T, T) and `bias` (T,); with `sliding`, (steps,) and (1,).

    Args:
        steps: T; with `sliding`, the number of time steps in the sum.
        sliding: False: each step has its own weights for all steps, also later ones. True: all steps have the same
            weights for the latest steps, and T is free.
        surrogate: the surrogate gradient of the spike; None for a triangle.

    Raises:
        ValueError: if `steps` is below 1.
    """

    def __init__(self, steps: int, *, sliding: bool = False, surrogate: Surrogate | None = None) -> None:
        if steps < 1:
            raise ValueError(f"expected at least one time step, got {steps}")
        super().__init__(ConvSynapse(), LIF(0.0, threshold=0.0, reset="none"), surrogate or triangle(), True)
        self.steps, self.sliding = steps, sliding
        bound = steps**-0.5
        fresh = 2.0 ** torch.arange(1 - steps, 1) if sliding else torch.empty(steps, steps).uniform_(-bound, bound)
        self.weight, self.bias = nn.Parameter(fresh), nn.Parameter(-torch.ones(1 if sliding else steps))

    @exclude_from_compile
    def forward(self, current: Tensor) -> Tensor:
        """Run the neurons.

        Raises:
            ValueError: without `sliding`, if the input has another number of steps or the state is kept.
        """
        check_sequence(self.name, current)
        rows = apply_mask(current, self._mask).flatten(2).transpose(0, 1)
        membrane = self._slide(rows, current) if self.sliding else self._mix(rows)

        def by_step(x: Tensor) -> Tensor:
            return x.reshape(rows.shape).transpose(0, 1).reshape(current.shape)

        if self._membranes is not None:
            self._record(by_step(membrane))
        spikes = fire_once(membrane, 0.0, self.spec)[0] if is_exporting() else run_neuron(membrane, self.spec)
        return apply_mask(by_step(spikes), self._mask)

    def _mix(self, rows: Tensor) -> Tensor:
        """The time steps of (B, T, F) are the channels of a 1x1 convolution."""
        if rows.shape[1] != self.steps or self._kept is not None:
            raise ValueError(
                f"{self.name}: expected all {self.steps} time steps in one call, without keep_state, got "
                f"{rows.shape[1]}: use sliding=True"
            )
        return run_synapse(rows[None, :, :, None], self.weight[:, :, None, None], self.bias, self.spec)

    def _slide(self, rows: Tensor, current: Tensor) -> Tensor:
        """The time steps of (B, T, F) are the rows of a map."""
        state, past = self._variables(current), self.steps - 1
        rows = torch.cat([state["rows"], rows], 1) if state else rows
        state["rows"] = rows[:, max(0, rows.shape[1] - past) :]
        spec = replace(self.spec, synapse=conv_synapse(1, (0, 0, past + len(current) - rows.shape[1], 0)))
        return run_synapse(rows[None, :, None], self.weight.view(1, 1, -1, 1), self.bias, spec)

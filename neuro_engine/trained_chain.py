"""Trains a chain of layers, residual blocks and forks with one kernel call for each direction and one autograd node.

Python's share of each layer would take longer than its kernels. The equations and the counts are those of the layers.
The last bits differ where those would let torch compute, and where a batch norm has the statistics of each step.

A fork is a `Graph` that concatenates a branch of layers with the means of that branch's input. The last weights of a
chain must be fully connected, and the host runs what follows them, such as a sum over time. The layers run one by one
if a module has a hook, or if the chain is so large that Python's time hardly matters. A step keeps what it has read
from the modules until an attribute, a tensor or a hook of a module is replaced.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import pairwise
from typing import Any

import torch
from torch import Tensor
from torch.autograd.function import once_differentiable

from neuro_engine import layers
from neuro_engine.chain_modules import DROPOUTS, RowPool, divide_chain, is_changed, run_on_host
from neuro_engine.engines.no_compile import exclude_from_compile
from neuro_engine.engines.operand import is_constant
from neuro_engine.engines.prediction_plan import GlobalPoolSettings
from neuro_engine.engines.prepared import forget_weights
from neuro_engine.engines.storage import round_steps
from neuro_engine.kernels.crossover import read_setting
from neuro_engine.kernels.native import training
from neuro_engine.kernels.native.chain import StageKind
from neuro_engine.kernels.native.training import ForwardPass
from neuro_engine.layers.base import LEAK_KEYS
from neuro_engine.layers.norms import Norm, WeightNorm
from neuro_engine.layers.shaping import JoinSteps
from neuro_engine.layers.step_norm import BATCH_NORMS, StepBatchNorm
from neuro_engine.module_snapshot import read_once
from neuro_engine.plain_chain import INPUT_AXES, can_skip_call
from neuro_engine.precision import Precision
from neuro_engine.trace import Trace
from neuro_engine.training_plan import (
    BlockSettings,
    ForkSettings,
    LayerSettings,
    NormSettings,
    Reshaping,
    Settings,
    TrainingPlan,
    plan_training,
)

_POOLS = {layers.MaxPool2d: StageKind.POOL, layers.AvgPool2d: StageKind.MEAN_POOL}
_RESHAPINGS: dict[type, StageKind] = {
    layers.Flatten: StageKind.FLATTEN,
    JoinSteps: StageKind.JOIN_STEPS,
    **dict.fromkeys(DROPOUTS, StageKind.DROPOUT),
}
_NORMS: dict[type, int] = {
    Norm: training.NO_NORM,
    WeightNorm: training.WEIGHT_NORM,
    **dict.fromkeys(BATCH_NORMS, training.BATCH_NORM),
}
_BLOCK_LAYERS = (layers.SpikingConv2d, layers.SpikingLinear)


def train_at_once(chain: layers.Chain, x: Tensor) -> Tensor | None:
    """The differentiable output for an input (T, B, ...); None if the layers must run one by one."""
    if not can_skip_call(chain, x) or x.requires_grad:
        return None
    prepared = read_once(chain, _PreparedChain)
    output = prepared.run(x)
    if output is None and not prepared.has_same_shapes():
        prepared.read(chain)
        return prepared.run(x)
    return output


class _PreparedChain:
    """What a step needs of a chain's modules. It serves all steps until one of them changes."""

    def __init__(self, chain: layers.Chain) -> None:
        self.read(chain)

    def read(self, chain: layers.Chain) -> None:
        """Read the settings and tensors of all modules."""
        self._weighted: list[Any] = []
        self._learned: list[Tensor] = []
        self._weights: list[Tensor] = []  # BP and WG are counted for each of them, so none may be frozen
        self._leaks: dict[int, Any] = {}  # by the place in `_learned`, the layer that computes its leak from it
        self._added_biases: dict[int, Tensor] = {}
        self._buffers: list[Tensor] = []
        self._dropouts: list[layers.Dropout] = []
        body, self._ending = divide_chain(list(chain._modules.values()))
        self._start = [body.pop(0)] if body and type(body[0]) is layers.Flatten and not is_changed(body[0]) else []
        settings = [part if isinstance(part, RowPool) else self._read_module(part) for part in body]
        self._settings = () if None in settings else tuple(filter(None, settings))
        self._shapes = self._list_shapes()
        self._input_form: object = None
        self._plan: TrainingPlan | None = None

    def has_same_shapes(self) -> bool:
        """False if a tensor's `data` was replaced with another shape, which no module notices."""
        return not self._settings or self._list_shapes() == self._shapes

    def _list_shapes(self) -> list[torch.Size]:
        return [x.shape for x in self._learned + self._buffers]

    def run(self, x: Tensor) -> Tensor | None:
        """See `train_at_once`."""
        x = run_on_host(self._start, x)
        constant = is_constant(x)
        if not (plan := self._find_plan(x.shape, constant)) or not self._can_run():
            return None
        learned, last = self._learned.copy(), self._weighted[-1]
        for place, layer in self._leaks.items():
            learned[place] = layer.leak
        for place, bias in self._added_biases.items():
            learned[place] = learned[place] + bias
        masks = [_draw_factors(*pair, last.precision) for pair in zip(self._dropouts, plan.dropped_shapes, strict=True)]
        done = plan.kernels.forward(_fold_steps(x, constant, last.precision), learned + self._buffers + masks)
        if done is None:  # the layers take other types, and say which weights are not finite
            return None
        for layer in self._weighted:
            forget_weights(layer)
        if last.trace is not None:
            last.trace.record_later(plan.count_forward, done.numbers)
        step = plan, done, last.trace, vars(last).get("mean", False)
        return run_on_host(self._ending, _ChainFunction.apply(step, *learned))  # type: ignore[no-untyped-call]

    def _find_plan(self, input_shape: torch.Size, constant: bool) -> TrainingPlan | None:
        form = input_shape, constant, read_setting()
        if form != self._input_form:
            self._input_form, self._plan = form, plan_training(self._settings, *form)
        return self._plan

    def _can_run(self) -> bool:
        """Checks what can change without a change of a module."""
        trace = self._weighted[-1].trace
        return all([layer.trace is trace for layer in self._weighted] + [x.requires_grad for x in self._weights])

    def _read_module(self, module: Any) -> Settings | None:
        """None for a module that is not plain; subclasses are not."""
        kind = type(module)
        if module is None or is_changed(module):
            return None
        if kind in DROPOUTS:
            self._dropouts.append(module)
        if kind in _RESHAPINGS:
            return Reshaping(_RESHAPINGS[kind])
        if kind in _POOLS:
            side = module.kernel_size
            return Reshaping(_POOLS[kind], side) if (module.stride, module.padding) == (side, 0) else None
        if kind is layers.GlobalAvgPool2d:
            return GlobalPoolSettings(module.keepdim)
        readers: dict[type, Callable[[Any], Settings | None]]
        readers = {layers.BinaryResidual: self._read_block, layers.Graph: self._read_fork}
        return readers.get(kind, self._read_layer)(module)

    def _read_fork(self, graph: layers.Graph) -> ForkSettings | None:
        """None unless the graph has two chains from its input, one after the other, and concatenates their outputs."""
        *names, last = graph.layers
        join, ends = graph.layers[last], graph.sources[last]
        if type(join) is not layers.Concatenate or join.dim != 2 or is_changed(join) or ends[0] not in names[:-1]:
            return None
        count = names.index(ends[0]) + 1
        main, side = names[:count], names[count:]
        wiring = {name: (source,) for chain in (main, side) for source, name in pairwise(["", *chain])}
        if graph.sources != {**wiring, last: (main[-1], side[-1])}:
            return None
        settings = [found for name in names if (found := self._read_module(graph.layers[name]))]
        return ForkSettings(tuple(settings[:count]), tuple(settings[count:])) if len(settings) == len(names) else None

    def _read_block(self, block: layers.BinaryResidual) -> BlockSettings | None:
        body = list(block.body.values())
        in_order = [*body[:-1], *([] if block.shortcut is None else [block.shortcut]), *body[-1:]]
        if not body or any(type(layer) not in _BLOCK_LAYERS or is_changed(layer) for layer in in_order):
            return None
        settings = [found for layer in in_order if (found := self._read_layer(layer))]
        if len(settings) < len(in_order):
            return None
        shortcut = None if block.shortcut is None else settings.pop(-2)
        return BlockSettings(tuple(settings), shortcut)

    def _read_layer(self, layer: Any) -> LayerSettings | None:
        """The layer's tensors are added to the lists."""
        if type(layer) not in INPUT_AXES or layer._watched or layer._mask is not None:
            return None
        find, norm = (layer._buffers | layer._parameters).get, layer._modules.get("norm")
        gain, bias = find("gain"), find("bias")  # a converted layer without a bias has zeros as a buffer
        statistics: tuple[Any, Any] = None, None
        described = NormSettings()
        if norm is not None:
            if type(norm) not in _NORMS or is_changed(norm):
                return None
            described = NormSettings(_NORMS[type(norm)])
        if type(norm) in BATCH_NORMS:
            if not norm.training or bias is not None:
                return None
            by_step = (True, norm.averages_steps) if type(norm) is StepBatchNorm else (False, False)
            gain, bias = norm.weight, norm.bias
            described = NormSettings(training.BATCH_NORM, norm.factor, norm.momentum, *by_step)
            self._buffers += (statistics := (norm.running_mean, norm.running_var))
        leak = next((x for x in map(find, LEAK_KEYS) if x is not None), None)
        tensors = find("weight"), gain, bias, leak, find("threshold"), find("recurrent_weight")
        for name, x in zip(training.TENSORS, tensors, strict=False):
            if x is None:
                continue
            if name in ("weight", "recurrent"):
                self._weights.append(x)
            if name == "leak":
                self._leaks[len(self._learned)] = layer
            if x is bias and (added := find("recurrent_bias")) is not None:
                self._added_biases[len(self._learned)] = added
            self._learned.append(x)
        self._weighted.append(layer)
        shapes = tuple([None if x is None else x.shape for x in (*tensors, *statistics)])
        return LayerSettings(layer.describe(), INPUT_AXES[type(layer)], described, shapes)


def _fold_steps(x: Tensor, constant: bool, precision: Precision) -> Tensor:
    """The input (T, B, ...) as the maps (N, C, ...) of its distinct steps."""
    folded = round_steps(x[:1] if constant else x, precision.storage).flatten(0, 1)
    return folded.unsqueeze(2) if x.dim() == 4 else folded


def _draw_factors(dropout: layers.Dropout, shape: torch.Size, precision: Precision) -> Tensor:
    """What a dropout multiplies each value of a map (T, B, C, ...) with, in the kernels' order."""
    return dropout._draw_factors(shape, precision.storage).float().flatten(1).expand(shape[0], -1).flatten()


class _ChainFunction(torch.autograd.Function):
    """Connects the result of a forward pass with the parameters."""

    @staticmethod
    def forward(ctx: Any, step: tuple[TrainingPlan, ForwardPass, Trace | None, bool], *learned: Tensor) -> Tensor:
        ctx.plan, done, ctx.trace, is_mean = step
        ctx.numbers = done.numbers
        ctx.save_for_backward(done.input, done.record, *learned)
        return done.output.mean(0) if is_mean else done.output

    @staticmethod
    @once_differentiable
    @exclude_from_compile
    def backward(ctx: Any, grad: Tensor) -> tuple[Tensor | None, ...]:
        x, record, *learned = ctx.saved_tensors
        done = ForwardPass(grad, x, record, ctx.numbers)
        grads, numbers = ctx.plan.kernels.backward(grad, done, learned, counting=ctx.trace is not None)
        if ctx.trace is not None:
            ctx.trace.record_later(ctx.plan.count_backward, numbers)
        return None, *grads

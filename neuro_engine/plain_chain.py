"""Predicts with a plain chain of layers in one kernel call, if there are few examples.

Python's share of each layer would take longer than its kernels. The equations and the counts are those of the layers.
The last bits can differ from theirs. They depend on no crossover, because torch computes nothing.

A plain chain has convolutions, linear and recurrent layers, and pools. Its last weights are fully connected. With a
residual block, a hook, a subclass or a state that is kept between calls, the layers run one by one.
"""

from __future__ import annotations

import weakref
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any

import torch
from torch import Tensor
from torch.nn.modules import module as torch_module

from neuro_engine import layers
from neuro_engine.chain_modules import DividedChain, RowPool, divide_chain, is_changed, run_on_host
from neuro_engine.engines.operand import is_constant
from neuro_engine.engines.prediction_plan import (
    FlattenSettings,
    GlobalPoolSettings,
    LayerSettings,
    PoolSettings,
    PredictionPlan,
    Settings,
    plan_prediction,
)
from neuro_engine.engines.prepared import FixedWeights, get_fixed_weights, hash_memory, view_memory
from neuro_engine.engines.storage import round_weights
from neuro_engine.kernels import native
from neuro_engine.kernels.choice import is_exporting, kernels_of
from neuro_engine.kernels.native.chain import BoundWeights, StageTensors, arrange_depthwise, arrange_recurrent
from neuro_engine.layers.norms import BatchNorm, FrozenAffine, Norm, WeightNorm
from neuro_engine.layers.step_norm import BATCH_NORMS

MAX_EXAMPLES = 4
may_split_batches = ContextVar("may_split_batches", default=False)
"""Whether a larger batch of maps may be predicted in parts, see `neuro_engine.batch_prediction`."""
_CACHED_WEIGHTS = 1 << 17
"""Each part reads all weights again. So they must stay in a cache, or be few against the neurons' updates."""
INPUT_AXES = {
    layers.SpikingLinear: 1,
    layers.SpikingRecurrent: 1,
    layers.Readout: 1,
    layers.SpikingConv1d: 2,
    layers.SpikingConv2d: 3,
}
"""The layers with weights, and the axes of their input after time and batch."""
_NORMS = (Norm, WeightNorm, FrozenAffine, *BATCH_NORMS)
_GLOBAL_HOOKS = (
    torch_module._global_forward_hooks,
    torch_module._global_forward_pre_hooks,
    torch_module._global_backward_hooks,
    torch_module._global_backward_pre_hooks,
)


@dataclass(frozen=True, slots=True)
class _ReadyChain:
    """A chain's kernels and weights.

    Attributes:
        settings: of its modules.
        input_form: the shape, strides and type of the input.
        plan: for these two.
        weighted: the layers with weights.
        ending: the modules after them.
        version: of their tensors, from `_read_version`.
        weights: those tensors as the kernels read them.
        hooks: the tables of all hooks that a prediction would call.
        fixed: the promise under which all this was checked.
    """

    settings: tuple[Settings, ...]
    input_form: object
    plan: PredictionPlan
    weighted: list[Any]
    ending: list[Any]
    version: object
    weights: BoundWeights
    hooks: list[object]
    fixed: FixedWeights | None

    def is_promised(self, x: Tensor) -> bool:
        """Whether it serves this input without a look at settings and weights. Watchers may still come and go."""
        if self.fixed is None or self.fixed is not get_fixed_weights() or type(x) is not Tensor:
            return False
        if _read_form(x) != self.input_form or any(self.hooks):
            return False
        return _are_unwatched(self.weighted)

    def predict(self, x: Tensor) -> Tensor:
        """Run the kernels, and count if the layers have a trace."""
        last = self.weighted[-1]
        output, numbers = self.plan.kernels.run(x, self.weights, mean=bool(vars(last).get("mean")))
        if last.trace is not None:
            last.trace.record_later(self.plan.record, numbers)
        return output


_ready: weakref.WeakKeyDictionary[layers.Chain, _ReadyChain] = weakref.WeakKeyDictionary()


def predict_at_once(chain: layers.Chain, x: Tensor) -> Tensor | None:
    """The output for an input (T, B, ...); None if the layers must run one by one, or need gradients."""
    if torch.compiler.is_compiling():  # before the table, which it would trace
        return None
    if torch.is_grad_enabled():
        _ready.pop(chain, None)  # training needs the memory
        return None
    if may_split_batches.get() and _gains_by_parts(chain, x):
        return (get_fixed_weights() or FixedWeights()).run(_predict_parts, chain, x)
    ready = _find_ready(chain, x)
    return None if ready is None else run_on_host(ready.ending, ready.predict(x))


def _gains_by_parts(chain: layers.Chain, x: Tensor) -> bool:
    if type(x) is not Tensor or x.dim() < 4 or x.shape[1] <= MAX_EXAMPLES:
        return False
    body, part = _divide_plain_chain(chain, x).body, x[:, :MAX_EXAMPLES]
    weighted = [module for module in body if type(module) in INPUT_AXES]
    plan = plan_prediction(_read_settings(body), part.shape, is_constant(part))
    if plan is None or weighted[-1].trace is not None:  # each part would count the weights
        return False
    weights: int = sum(layer.weight.numel() for layer in weighted)
    return weights <= max(_CACHED_WEIGHTS, plan.neuron_updates // 2)


def _predict_parts(chain: layers.Chain, x: Tensor) -> Tensor | None:
    outputs = []
    for part in x.split(MAX_EXAMPLES, 1):
        if (ready := _find_ready(chain, part)) is None:
            return None
        outputs.append(ready.predict(part))
    return run_on_host(_ready[chain].ending, torch.cat(outputs, -2))  # they are (B, O) or (T, B, O)


def _find_ready(chain: layers.Chain, x: Tensor) -> _ReadyChain | None:
    ready = _ready.get(chain)
    if ready is None or not ready.is_promised(x):
        ready = _make_ready(chain, x, _ready.pop(chain, None))
        if ready is not None:
            _ready[chain] = ready
    return ready


def _make_ready(chain: layers.Chain, x: Tensor, before: _ReadyChain | None) -> _ReadyChain | None:
    """Plan and prepare what has changed since the call before. None if the chain is not plain."""
    modules, ending = _divide_plain_chain(chain, x)
    weighted = [module for module in modules if type(module) in INPUT_AXES]
    if not weighted or x.shape[1] > MAX_EXAMPLES or not _are_unwatched(weighted):
        return None
    settings = _read_settings(modules)
    if before and before.settings != settings:
        before = None
    form = _read_form(x)
    plan = before.plan if before and before.input_form == form else plan_prediction(settings, x.shape, is_constant(x))
    if plan is None:
        return None
    fixed = get_fixed_weights()
    version = before.version if before and fixed and fixed is before.fixed else _read_version(weighted)
    if before and version == before.version:
        weights = before.weights if plan is before.plan else plan.kernels.bind(before.weights.tensors)
    elif version and all(map(_learns_by_channel, weighted)):
        weights = plan.kernels.bind(list(map(_prepare_tensors, weighted)))
    else:
        return None
    hooks = _list_hooks(chain) if fixed else []
    return _ReadyChain(settings, form, plan, weighted, ending, version, weights, hooks, fixed)


def _read_form(x: Tensor) -> object:
    return x.shape, x.stride(), x.dtype


def _list_hooks(chain: layers.Chain) -> list[object]:
    own = [table for module in chain.modules() for table in (module._forward_hooks, module._forward_pre_hooks)]
    return [*_GLOBAL_HOOKS, *own]


def _are_unwatched(weighted: list[Any]) -> bool:
    """Whether all layers count into one trace, and none has a mask, keeps a state or records its membranes."""
    trace = weighted[-1].trace
    return not [layer for layer in weighted if layer.trace is not trace or layer._watched or layer._mask is not None]


def can_skip_call(chain: layers.Chain, x: Tensor) -> bool:
    """Whether nothing watches the call of the chain itself, and the kernels can take this input."""
    if torch.compiler.is_compiling() or is_exporting() or type(chain) is not layers.Chain or any(_GLOBAL_HOOKS):
        return False
    if not isinstance(x, Tensor) or x.dim() < 3 or not x.numel() or x.dtype == torch.float64:
        return False
    return kernels_of(x) is native and not is_changed(chain) and chain._gpu is None


def _divide_plain_chain(chain: layers.Chain, x: Tensor) -> DividedChain:
    """Empty if something watches the calls of the modules, or if the kernels cannot take this input."""
    modules = list(chain._modules.values()) if can_skip_call(chain, x) else []
    return divide_chain([] if any(map(is_changed, modules)) else modules)


def _read_settings(modules: list[Any]) -> tuple[Settings, ...]:
    """Empty if a module is not plain; subclasses are not."""
    settings: list[Settings] = []
    for module in modules:
        kind = type(module)
        if kind in INPUT_AXES and _is_plain_layer(module):
            settings.append(
                LayerSettings(
                    module.name, module.synapse, module.neuron, module.surrogate, module.analog_input, module.precision,
                    module.input_spikes, module._parameters["weight"].shape, INPUT_AXES[kind],
                    kind is layers.SpikingRecurrent,
                )
            )  # fmt: skip
        elif kind is layers.Flatten:
            settings.append(FlattenSettings())
        elif kind in (layers.MaxPool2d, layers.AvgPool2d, layers.SumPool2d):
            divisors = {layers.MaxPool2d: 0, layers.SumPool2d: 1, layers.AvgPool2d: module.kernel_size**2}
            settings.append(PoolSettings(module.kernel_size, module.stride, module.padding, divisors[kind]))
        elif kind is layers.GlobalAvgPool2d:
            settings.append(GlobalPoolSettings(module.keepdim))
        elif kind is RowPool:
            settings.append(PoolSettings(module.window, module.window, 0, 0 if module.is_max else module.window, 1))
        else:
            return ()
    return tuple(settings)


def _is_plain_layer(layer: Any) -> bool:
    norm = layer._modules.get("norm")  # a module's attributes are slow
    if "weight" not in layer._parameters or not ("bias" in layer._parameters or "bias" in layer._buffers):
        return False
    if norm is None:
        return True
    return type(norm) in _NORMS and not is_changed(norm) and not (norm.on_current and norm.training)


def _read_version(weighted: list[Any]) -> object | None:
    """A value that changes with anything that `_prepare_tensors` reads. None if a tensor cannot be hashed."""
    version: list[object] = []
    for layer in weighted:
        tensors = [*layer._parameters.values(), *layer._buffers.values()]
        if (norm := layer._modules.get("norm")) is not None:
            tensors += [*norm._parameters.values(), *norm._buffers.values()]
            version.append((type(norm), vars(norm).get("factor")))
        tensors = [x for x in tensors if x is not None]
        if not all(map(_is_hashable, tensors)):
            return None
        version += [(x.data_ptr(), x.shape, x.stride()) for x in tensors]
        version += hash_memory(list(map(view_memory, tensors)))
    return version


def _is_hashable(x: Tensor) -> bool:
    is_packed = x.is_contiguous() or x.is_contiguous(memory_format=torch.channels_last)
    return is_packed and x.is_cpu and x.dtype == torch.float32


def _learns_by_channel(layer: Any) -> bool:
    """Whether a layer has the leak and threshold that its neuron learns, and at most one of each for a channel."""
    by_channel = (len(layer.weight), *[1] * (layer.weight.dim() - 2))
    leak, threshold = getattr(layer, "leak", None), layer._parameters.get("threshold")
    for x, is_learned in ((leak, layer.neuron.learn_leak), (threshold, layer.neuron.learn_threshold)):
        if (x is not None) != is_learned or (x is not None and x.numel() > 1 and x.shape != by_channel):
            return False
    return True


def _prepare_tensors(layer: Any) -> StageTensors:
    def copy_by_channel(x: Tensor | None) -> Tensor | None:
        return None if x is None else x.flatten().expand(len(layer.weight)).clone()

    weights, bias = layer._prepare_weights()
    scale = recurrent = None
    if isinstance(norm := getattr(layer, "norm", None), BatchNorm):
        affine = norm.frozen()
        scale = affine.scale
        bias = affine.shift if bias is None else affine.shift + scale * bias
    if isinstance(layer, layers.SpikingRecurrent):
        recurrent = arrange_recurrent(round_weights(layer.recurrent_weight, layer.precision))
        if layer.recurrent_bias is not None:
            bias = bias + layer.recurrent_bias
    return StageTensors(
        rows=weights.rows if layer.synapse.plain else arrange_depthwise(weights.values),
        bias=copy_by_channel(bias),
        scale=scale,
        leak=copy_by_channel(getattr(layer, "leak", None)),
        threshold=copy_by_channel(getattr(layer, "threshold", None)),
        recurrent=recurrent,
    )

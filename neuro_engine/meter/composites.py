"""Torch's functions that hide several products, written again with single ones.

Torch computes the result that the module gets. These functions only run beside it, so that each product is counted with
its zeros. They leave out dropout. Each returns the first results of its original, in the same order.
"""

from __future__ import annotations

import inspect
import math
import string
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any, TypeAlias

import torch
import torch.nn.functional as F
from torch import Tensor

from neuro_engine.meter.functions import Function
from neuro_engine.meter.products import Labels, label_einsum, list_einsum_operands

_State: TypeAlias = tuple[Tensor, ...]
_Cell: TypeAlias = Callable[[Tensor, Tensor, _State], _State]
"""The next state, from the currents of the input and of the last output."""


def _step_rnn(activate: Function, forward: Tensor, recurrent: Tensor, _state: _State) -> _State:
    return (activate(forward + recurrent),)


def _step_gru(forward: Tensor, recurrent: Tensor, state: _State) -> _State:
    reset, update, _ = (forward + recurrent).sigmoid().chunk(3, -1)
    new = (forward.chunk(3, -1)[2] + reset * recurrent.chunk(3, -1)[2]).tanh()
    return (new + update * (state[0] - new),)


def _step_lstm(forward: Tensor, recurrent: Tensor, state: _State) -> _State:
    enter, forget, new, leave = (forward + recurrent).chunk(4, -1)
    memory = forget.sigmoid() * state[1] + enter.sigmoid() * new.tanh()
    return leave.sigmoid() * memory.tanh(), memory


def _run_cell(cell: _Cell, x: Tensor, state: Tensor | Sequence[Tensor], *weights: Tensor | None) -> _State:
    state = (state,) if isinstance(state, Tensor) else tuple(state)
    forward_weight, recurrent_weight, forward_bias, recurrent_bias = (*weights, None, None)[:4]
    assert forward_weight is not None
    assert recurrent_weight is not None
    forward = F.linear(x, forward_weight, forward_bias)
    return cell(forward, F.linear(state[0], recurrent_weight, recurrent_bias), state)


def _run_direction(cell: _Cell, frames: Sequence[Tensor], state: _State, weights: Sequence[Tensor]) -> list[_State]:
    """The output of each frame, and then the last state. A frame of packed sequences has only the first examples."""
    has_projection = len(weights) % 2 == 1
    results = []
    for frame in frames:
        old = tuple(x[: len(frame)] for x in state)
        new = _run_cell(cell, frame, old, *weights[: len(weights) - has_projection])
        if has_projection:
            new = F.linear(new[0], weights[-1]), *new[1:]
        state = tuple(torch.cat([x, before[len(frame) :]]) for x, before in zip(new, state, strict=True))
        results.append(new[:1])
    return [*results, state]


def _run_layers(cell: _Cell, x: Tensor, *arguments: Any) -> _State:
    is_packed = isinstance(arguments[2], list | tuple)
    first, weights, _, layers, _, _, bidirectional, *batch_first = arguments[is_packed:]
    time_axis = int(any(batch_first))
    frames = list(x.split(arguments[0].tolist()) if is_packed else x.unbind(time_axis))
    first = [first] if isinstance(first, Tensor) else first
    directions = 1 + bidirectional
    size = len(weights) // (layers * directions)
    states = []
    for layer in range(layers):
        outputs = []
        for direction, order in enumerate((1, -1)[:directions]):
            place = layer * directions + direction
            own = weights[place * size : (place + 1) * size]
            *results, last = _run_direction(cell, frames[::order], tuple(part[place] for part in first), own)
            outputs.append([output for (output,) in results[::order]])
            states.append(last)
        frames = [torch.cat(parts, -1) for parts in zip(*outputs, strict=True)]
    output = torch.cat(frames) if is_packed else torch.stack(frames, time_axis)
    return output, *(torch.stack(parts) for parts in zip(*states, strict=True))


def _attend(
    query: Tensor,
    key: Tensor,
    value: Tensor,
    attn_mask: Tensor | None = None,
    dropout_p: float = 0.0,
    is_causal: bool = False,
    *,
    scale: float | None = None,
    enable_gqa: bool = False,
) -> _State:
    if enable_gqa:
        key, value = (x.repeat_interleave(query.shape[-3] // x.shape[-3], -3) for x in (key, value))
    scores = query @ key.mT * (scale or query.shape[-1] ** -0.5)
    if is_causal:
        attn_mask = torch.ones(scores.shape[-2:], dtype=torch.bool, device=scores.device).tril()
    if attn_mask is not None:
        scores = scores + (attn_mask if attn_mask.is_floating_point() else attn_mask.to(scores.dtype).log())
    return (scores.softmax(-1).nan_to_num() @ value,)


_ATTENTION = inspect.signature(F.multi_head_attention_forward)


def _attend_with_heads(*args: Any, **kwargs: Any) -> _State:
    """Without the one key that `add_bias_kv` or `add_zero_attn` appends."""
    given = _ATTENTION.bind(*args, **kwargs).arguments
    heads, query = given["num_heads"], given["query"]
    if given.get("use_separate_proj_weight"):
        weights = [given[f"{part}_proj_weight"] for part in "qkv"]
    else:
        weights = given["in_proj_weight"].chunk(3)
    biases = [None] * 3 if given["in_proj_bias"] is None else given["in_proj_bias"].chunk(3)
    projected = map(F.linear, (query, given["key"], given["value"]), weights, biases)
    q, k, v = (x.reshape(len(x), -1, heads, x.shape[-1] // heads).permute(1, 2, 0, 3) for x in projected)
    mask = torch.zeros((), dtype=q.dtype, device=q.device)
    if (pairs := given.get("attn_mask")) is not None:
        mask = mask + _make_additive(pairs).view(-1, heads if pairs.dim() == 3 else 1, *pairs.shape[-2:])
    if (padding := given.get("key_padding_mask")) is not None:
        mask = mask + _make_additive(padding).view(-1, 1, 1, padding.shape[-1])
    (attended,) = _attend(q, k, v, mask)
    joined = attended.permute(2, 0, 1, 3).reshape(query.shape)
    return (F.linear(joined, given["out_proj_weight"], given["out_proj_bias"]),)


def _make_additive(mask: Tensor) -> Tensor:
    return mask if mask.is_floating_point() else torch.where(mask, -math.inf, 0.0)


def _contract_in_pairs(*args: Any) -> _State:
    """An einsum from left to right."""
    operands = list_einsum_operands(args)
    terms, output = label_einsum(args[0], tuple(x.dim() for x in operands))
    letters = dict(zip({label for term in terms for label in term}, string.ascii_letters, strict=False))

    def contract(parts: list[tuple[Tensor, Labels]], needed: Sequence[Labels]) -> tuple[Tensor, Labels]:
        present = dict.fromkeys(label for _, term in parts for label in term)
        kept = tuple(label for label in present if any(label in term for term in needed))
        *given, wanted = ("".join(letters[label] for label in term) for term in (*(t for _, t in parts), kept))
        return torch.einsum(f"{','.join(given)}->{wanted}", *(x for x, _ in parts)), kept

    reduced = [contract([(x, terms[n])], [*terms[:n], *terms[n + 1 :], output]) for n, x in enumerate(operands)]
    result, labels = reduced[0]
    for place in range(1, len(reduced)):
        result, labels = contract([(result, labels), reduced[place]], [*terms[place + 1 :], output])
    return (result.permute([labels.index(label) for label in output]),)


def _run_bilinear(input1: Tensor, input2: Tensor, weight: Tensor, bias: Tensor | None = None) -> _State:
    matrices = torch.einsum("...i,oij->...oj", input1, weight)
    output = (matrices @ input2.unsqueeze(-1)).squeeze(-1)
    return (output if bias is None else output + bias,)


_CELLS: Mapping[str, _Cell] = {
    "rnn_tanh": partial(_step_rnn, torch.tanh),
    "rnn_relu": partial(_step_rnn, torch.relu),
    "gru": _step_gru,
    "lstm": _step_lstm,
}
REWRITTEN: Mapping[Function, Callable[..., _State]] = {
    F.scaled_dot_product_attention: _attend,
    F.multi_head_attention_forward: _attend_with_heads,
    F.bilinear: _run_bilinear,
    torch.einsum: _contract_in_pairs,
    **{getattr(torch, name): partial(_run_layers, cell) for name, cell in _CELLS.items()},
    **{getattr(torch, f"{name}_cell"): partial(_run_cell, cell) for name, cell in _CELLS.items()},
}

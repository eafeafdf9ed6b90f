"""Turns the reason why a module is not converted into one sentence that names a line of the user's source.

A refusal of the converter begins with the name of a layer, if there is one, and ends with what to write instead.
"""

from __future__ import annotations

import inspect
import linecache
import traceback
from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path
from types import FrameType
from typing import Any

import torch
from torch import nn

from neuro_engine.interop.arguments import Inputs
from neuro_engine.interop.module_call import ModuleCall, arrange_batch
from neuro_engine.interop.module_copy import copy_module

_LIBRARIES = ("neuro_engine", "torch", "snntorch", "spikingjelly", "contextlib")
_ACTIVATIONS = ("elu", "ilu", "mish", "hardswish", "hardsigmoid", "hardtanh", "softplus", "relu6")
_IN_LINE = " in line "
_Stack = Iterable[tuple[FrameType, int]]
"""Frames with their line numbers, from the innermost to the outermost."""


def source_line() -> str:
    """Where in the network's source the running operation is, as ` in line 3 of net.py: code`.

    An `nn.Sequential` has no such line, so the result then names the class of the running layer.
    """
    stack = list(_within_network(traceback.walk_stack(inspect.currentframe())))
    owners = (frame.f_locals.get("self") for frame, _ in stack if frame.f_code.co_name == "forward")
    return _find_users_line(stack) or next((f" in {type(owner).__name__}" for owner in owners), "")


def suggest_operations(name: str, error: KeyError | TypeError) -> str:
    """What to write in place of a torch function that has no rule (KeyError), or none for its arguments."""
    if isinstance(error, TypeError):
        return "call it without further arguments, and with tensors that layers have computed"
    if name.endswith(_ACTIVATIONS):
        return "use relu, sigmoid or tanh"
    return "write it with sums, products, matrix products and reshaping, or move it into the Dataset or the loss"


def explain_refusal(error: Exception, call: ModuleCall, probe: Inputs) -> str:
    """The sentence for an error of the conversion."""
    reason = " ".join(str(error).split())
    if not isinstance(error, ValueError):  # the recorded run executes the user's code
        reason = (
            f"it fails while it is recorded ({type(error).__name__}: {reason[:200]}); let the forward method use only "
            "the outputs of its layers, and none of their attributes"
        )
    if _IN_LINE in reason:
        return reason
    stack = _within_network(reversed(list(traceback.walk_tb(error.__traceback__))))
    line = _find_users_line(stack) or _find_call(call, probe, reason.partition(" ")[0]) or _find_forward(call.module)
    return f"{reason} (see{line.removeprefix(' in')})" if line else reason


def _within_network(stack: _Stack) -> Iterator[tuple[FrameType, int]]:
    """The frames that the converter has called. The program that calls the converter is no part of the network."""
    frames = list(stack)
    ends = [n for n, (frame, _) in enumerate(frames) if frame.f_globals.get("__package__") == __package__]
    return iter(frames[: ends[-1]] if ends else [])


def _find_users_line(stack: _Stack) -> str:
    for frame, number in stack:
        if not _is_library(frame.f_globals.get("__name__")):
            return _describe_line(frame.f_code.co_filename, number)
    return ""


def _is_library(module_name: object) -> bool:
    return str(module_name).partition(".")[0] in _LIBRARIES


def _describe_line(file: str, number: int) -> str:
    code = linecache.getline(file, number).strip()
    return f"{_IN_LINE}{number} of {Path(file).name}{f': {code}' if code else ''}"


def _find_call(call: ModuleCall, probe: Inputs, name: str) -> str:
    """The line that first calls a layer. The name may also be that of its tensor, or have _ in place of dots."""
    scratch, lines = copy_module(call).eval(), list[str]()
    wanted = f"{name.removesuffix(':').removeprefix('graph.layers.')}_".replace(".", "_")
    for path, layer in scratch.module.named_modules():
        if path and wanted.startswith(f"{path}_".replace(".", "_")):
            layer.register_forward_pre_hook(partial(_note_line, lines))
    with suppress(Exception), torch.no_grad():
        scratch(arrange_batch(probe, call.layout))
    return next(filter(None, lines), "")


def _note_line(lines: list[str], _layer: nn.Module, _inputs: Any) -> None:
    lines.append(_find_users_line(_within_network(traceback.walk_stack(inspect.currentframe()))))


def _find_forward(module: nn.Module) -> str:
    """The last line of the user's forward method, which usually returns the output."""
    forward = inspect.unwrap(type(module).forward)
    if _is_library(forward.__module__) or not inspect.isfunction(forward):
        return ""
    return _describe_line(forward.__code__.co_filename, max(n or 0 for _, _, n in forward.__code__.co_lines()))

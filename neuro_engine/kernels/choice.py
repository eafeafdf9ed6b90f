"""Chooses the kernels for a tensor by its device.

Triton supports compute capability 8.0 and later. Its cache, TRITON_CACHE_DIR, must not be mounted `noexec`.
"""

from __future__ import annotations

import functools
import importlib
import importlib.util
import logging
import os
import sysconfig
from pathlib import Path
from types import ModuleType

import torch
from torch import Tensor

from neuro_engine.kernels import build, native
from neuro_engine.neuron import LIF
from neuro_engine.surrogate import triangle

_LOG = logging.getLogger(__name__)
_TRITON_KERNELS = "neuro_engine.kernels.fused"


def kernels_of(x: Tensor) -> ModuleType | None:
    """The kernels that can compute where `x` is; None: plain torch does it.

    The C kernels (`native`) serve the CPU, on machines that have them. The Triton kernels (`fused`) serve GPUs.

    Raises:
        RuntimeError: during an export, which would store the result of a kernel as a constant.
    """
    if is_exporting():
        raise RuntimeError("the engines' kernels cannot be traced for an export; use the layers of neuro_engine.layers")
    if x.is_cpu and not _uses_interpreter():
        return native if native.library() is not None else None
    return _load_triton_kernels(x.device) if as_on_gpu(x) else None


def is_exporting() -> bool:
    """True while `torch.onnx.export`, `torch.export` or `torch.jit.trace` records what a network computes."""
    return torch.jit.is_tracing() or torch.compiler.is_exporting()  # type: ignore[attr-defined, no-untyped-call]


def as_on_gpu(x: Tensor) -> bool:
    """True if the engines compute with `x` as on a GPU: dense, and in the type in which values are stored."""
    return x.is_cuda or (x.is_cpu and _uses_interpreter())


@functools.cache
def _uses_interpreter() -> bool:
    """True if Triton's interpreter runs the kernels for GPUs on the CPU. It is slow, and for tests only."""
    if os.environ.get("NEUROFED_KERNELS") != "fused":
        return False
    if os.environ.get("TRITON_INTERPRET") != "1" or _missing_for_triton():
        raise RuntimeError(
            f"NEUROFED_KERNELS=fused needs Triton's interpreter: {_missing_for_triton() or 'set TRITON_INTERPRET=1'}"
        )
    return True


@functools.cache
def _load_triton_kernels(device: torch.device) -> ModuleType | None:
    """The Triton kernels, if one of them starts on this device. Otherwise None, with one warning."""
    if os.environ.get("NEUROFED_KERNELS") == "reference":
        return None
    if problem := try_triton(device):
        _LOG.warning("the GPU trains slower, with torch's own operations for the neurons: %s", problem)
        return None
    return importlib.import_module(_TRITON_KERNELS)


def try_triton(device: torch.device) -> str:
    """Start one of the Triton kernels on a GPU. Returns why that has failed; empty if it works."""
    if problem := _missing_for_triton():
        return problem
    try:
        fused = importlib.import_module(_TRITON_KERNELS)
        fused.neuron_forward(torch.zeros(2, 8, device=device), 2, LIF(), triangle(), torch.float32)
    except torch.OutOfMemoryError:
        raise  # no fault of Triton, and it may pass
    except Exception as error:  # Triton passes on the errors of its compilers, the loader and the driver
        reason = str(error).strip().partition("\n")[0]
        return f"triton cannot start a kernel on {device}: {type(error).__name__}: {reason}"
    return ""


def _missing_for_triton() -> str:
    """What Triton needs and this machine lacks; empty if nothing is missing."""
    if importlib.util.find_spec("triton") is None:
        return "triton is not installed: install a torch for CUDA, which brings it"
    if build.compiler() is None:
        return "triton needs a C compiler: install gcc or clang, or set CC"
    if not Path(sysconfig.get_path("include"), "Python.h").is_file():
        return "triton needs Python.h: install the headers of Python, such as python3-dev"
    return ""

"""Choose the device that computes: the CPU, or a CUDA GPU.

The engines compute where their tensors are, so `model.to("cuda")` is enough to use a GPU. Call `make_deterministic`
before, if equal work must give equal results. A GPU adds in another order than a CPU, so the weights differ in their
last bits. In `fp16`, it also rounds the weight gradients of convolutions to binary16, which the CPU keeps in binary32.

In a run, the GPU computes the layers, their operation counts and the optimizer, and a `PureLoss`. Data, other losses,
random numbers, aggregation and compression stay on the CPU.

`python -m neuro_engine.device` lists the GPUs that torch can use, or says why there are none. It starts a Triton
kernel on each. If that fails, the reason follows the GPU's name after a tab. With names as arguments, it only
finds these devices.
"""

from __future__ import annotations

import functools
import os
import re
import sys
from collections.abc import Callable, Hashable

import torch
from torch import Tensor

_NAME = re.compile(r"(auto|cpu|cuda|cuda:(\d+))")


class DeviceError(ValueError):
    """There is no device of this name, or torch cannot use it."""


def choose_device(name: str = "auto") -> torch.device:
    """Find a device.

    Args:
        name: `cpu`; `cuda:N` for GPU number N; `cuda` for GPU 0; `auto` for GPU 0, or for the CPU if there is no GPU.

    Returns:
        The device. A GPU has run an operation.

    Raises:
        DeviceError: if there is no such device. The CPU never takes the place of a missing GPU.
    """
    match = _NAME.fullmatch(name)
    if match is None:
        raise DeviceError(f"unknown device {name!r}; use auto, cpu, cuda or cuda:N")
    count = 0 if name == "cpu" else torch.cuda.device_count()
    if name == "cpu" or (name == "auto" and not count):
        return torch.device("cpu")
    index = int(match[2] or 0)
    if index >= count:
        raise DeviceError(f"there is no GPU cuda:{index}: {_describe_available_gpus(count)}, or use cpu")
    device = torch.device("cuda", index)
    try:
        _run_operation(device)
    except (AssertionError, RuntimeError) as error:
        reason = str(error).partition("\n")[0]
        raise DeviceError(
            f"torch cannot compute on the GPU {device}: {reason.rstrip('.')}; check the driver, and that this torch "
            f"supports the card"
        ) from None
    return device


def _run_operation(device: torch.device) -> None:
    """Start a kernel and wait for it. Torch also lists cards for which it has no code."""
    torch.ones(1, device=device).add_(1).item()


def describe_device(device: torch.device) -> str:
    """The name of a device for display, such as `cpu` or `cuda:0 (NVIDIA H200)`."""
    return f"{device} ({torch.cuda.get_device_name(device)})" if device.type == "cuda" else str(device)


def make_deterministic() -> None:
    """Make GPUs give the same bits for the same work, and compute in full float32, from now on in this process.

    By default, torch lets GPUs add in any order, choose algorithms by their speed, and round float32 values to TF32.
    Torch prints a warning for an operation that has no algorithm with a fixed order.
    """
    os.environ.setdefault("CUBLAS_WORKSPACE_CONFIG", ":4096:8")  # read when the GPU does its first matrix product
    torch.backends.cudnn.benchmark = False
    # Torch has an old flag and two new ones for cuDNN. If they differ, reading them raises, as in `torch.export`
    torch.backends.cudnn.allow_tf32 = False
    torch.backends.cudnn.conv.fp32_precision = "ieee"  # type: ignore[attr-defined]
    torch.backends.cudnn.rnn.fp32_precision = "ieee"  # type: ignore[attr-defined]
    torch.backends.cuda.matmul.fp32_precision = "ieee"
    torch.use_deterministic_algorithms(True, warn_only=True)
    # The engines never read memory before they write it, so it need not be filled
    torch.utils.deterministic.fill_uninitialized_memory = False  # type: ignore[attr-defined]


def build_like(x: Tensor, build: Callable[..., Tensor], *arguments: Hashable) -> Tensor:
    """The constant `build(*arguments)` in the type of `x` and on its device. A GPU keeps it for its CUDA graphs."""
    return build(*arguments).to(x) if x.is_cpu else _keep_constant(x.device, x.dtype, build, *arguments)


@functools.cache
@torch.inference_mode(False)
def _keep_constant(
    device: torch.device, dtype: torch.dtype, build: Callable[..., Tensor], *arguments: Hashable
) -> Tensor:
    return build(*arguments).to(device, dtype)


def _describe_available_gpus(count: int) -> str:
    """The GPUs that torch finds, and what to do if that is too few."""
    if count:
        return f"choose one of {', '.join(f'cuda:{index}' for index in range(count))}"
    if not (torch.version.cuda or torch.version.hip):
        return f"torch {torch.__version__} is for CPUs only; install a torch for CUDA"
    return "torch finds none; check the driver, for example with nvidia-smi"


def _main() -> None:
    from neuro_engine.kernels.choice import try_triton

    for name in sys.argv[1:] or [f"cuda:{index}" for index in range(max(1, torch.cuda.device_count()))]:
        try:
            device = choose_device(name)
        except DeviceError as error:
            sys.exit(str(error))
        problem = "" if sys.argv[1:] else try_triton(device)
        sys.stdout.write(f"{describe_device(device)}\t{problem}\n" if problem else f"{describe_device(device)}\n")


if __name__ == "__main__":
    _main()

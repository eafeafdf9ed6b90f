"""The device on which this process trains and evaluates.

Like the number of threads, the device belongs to the process, and is no setting of a run.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from neurofed.errors import UnfitError

if TYPE_CHECKING:
    import torch

    from neuro_engine.network import SpikingNetwork

_SHARED_MEMORY_FRACTION = 0.9
"""Part of a GPU's memory that processes divide among them. CUDA itself needs the rest, for each process."""
_gpu: list[torch.device] = []
"""The GPU of this process; empty: it uses the CPU."""


def use(name: str, sharers: int = 1) -> str:
    """Choose the device of this process, see `neuro_engine.device.choose_device`.

    Args:
        name: the device.
        sharers: number of processes that use the same GPU, this one included. Each gets an equal part of its memory, so
            none of them can fill it.

    Returns:
        Its name for display.

    Raises:
        UnfitError: if this machine does not have the device.
    """
    if name == "cpu":
        _gpu.clear()
        return name
    from neuro_engine import device

    try:
        chosen = device.choose_device(name)
    except device.DeviceError as error:
        raise UnfitError(f"--device: {error}") from None
    if chosen.type == "cpu":
        return use("cpu")
    device.make_deterministic()
    if sharers > 1:
        import torch

        torch.cuda.set_per_process_memory_fraction(_SHARED_MEMORY_FRACTION / sharers, chosen)
    _gpu[:] = [chosen]
    return device.describe_device(chosen)


def is_cpu() -> bool:
    """Whether this process computes on the CPU."""
    return not _gpu


def get_device() -> torch.device | str:
    """The device of this process, as torch takes it."""
    return _gpu[0] if _gpu else "cpu"


def place(model: SpikingNetwork) -> None:
    """Move the layers of a network to the device of this process.

    They still take their input from the CPU, and return their output there. So tasks need not know the device. What a
    model computes besides its layers, such as attention over their output, stays on the CPU. Only a training step with
    a `PureLoss` runs all of one of our networks on the GPU.
    """
    if _gpu:
        from neuro_engine.layers.blocks import move_layers

        move_layers(model.layers, _gpu[0])

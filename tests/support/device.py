"""A second device for tests on machines without a GPU.

Its tensors refuse to be mixed with those on the CPU, as those of a GPU do, but torch's CPU operations do the work. Code
that looks for the CPU's memory behind such a tensor finds none. The device takes the name of torch's device `meta`,
which every version of torch has.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from functools import partial
from typing import Any

import torch
from torch import Tensor
from torch.utils import _pytree as pytree
from torch.utils._python_dispatch import TorchDispatchMode, _disable_current_modes

DEVICE = torch.device("meta")
_MIXING = ("_to_copy", "copy_", "index", "index_put", "index_put_", "_index_put_impl_")
"""Operations that take tensors on two devices, also on a GPU."""


host_reads: list[str] = []
"""The operations that made the host wait for the device: each one brought values to it."""


class Pretended(Tensor):
    """A tensor on the device. `held` has its values."""

    held: Tensor
    __torch_function__ = torch._C._disabled_torch_function_impl

    @staticmethod
    def __new__(cls, held: Tensor) -> Pretended:
        made = Tensor._make_wrapper_subclass(
            cls,
            held.shape,
            strides=held.stride(),
            storage_offset=held.storage_offset(),
            dtype=held.dtype,
            device=DEVICE,
        )
        made.held = held
        return made

    @property
    def data(self) -> Tensor:
        """The tensor without its history. A new value replaces the memory of the tensor."""
        return self.detach()

    @data.setter
    def data(self, other: Pretended) -> None:
        Tensor.data.__set__(self, other)
        self.held = other.held

    def tolist(self) -> Any:
        """Torch itself refuses this for subclasses of its tensors."""
        host_reads.append("tolist")
        return self.held.tolist()

    def __repr__(self) -> str:
        return f"pretended {self.held}"

    @classmethod
    def __torch_dispatch__(cls, func: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        return _run(func, args, kwargs or {})


class _Mode(TorchDispatchMode):
    """Also sees operations that make the first tensor on the device."""

    def __torch_dispatch__(self, func: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        kwargs = kwargs or {}
        there = kwargs.get("device") == DEVICE or any(isinstance(x, Pretended) for x in pytree.tree_leaves(args))
        return _run(func, args, kwargs) if there else func(*args, **kwargs)


def _run(func: Any, args: Any, kwargs: dict[str, Any]) -> Any:
    """Run an operation on the CPU, and put its results where a real device would have them."""
    name = func._schema.name.partition("::")[2]
    tensors = [x for x in pytree.tree_leaves((args, kwargs)) if isinstance(x, Tensor)]
    strangers = [x for x in tensors if not isinstance(x, Pretended) and x.dim()]
    if strangers and len(strangers) < len(tensors) and name not in _MIXING:
        raise RuntimeError(f"{name}: expected all tensors on one device, got cpu and the pretended one")
    to_cpu = kwargs.get("device") == torch.device("cpu")
    plain = pytree.tree_map_only(Pretended, lambda x: x.held, (args, kwargs))
    plain = pytree.tree_map_only(torch.device, lambda _: torch.device("cpu"), plain)
    if _captures and (to_cpu or strangers or name == "_local_scalar_dense"):
        raise RuntimeError(f"{name}: operation not permitted when stream is capturing")
    work = partial(func, *plain[0], **plain[1])
    if _captures and name == "native_batch_norm":  # it changes the running statistics, which only a replay may do
        work = _spare_first_call(work, plain[0][3:5])
    writes = name.endswith("_") or "out" in kwargs
    result = _capture(work, writes, plain) if _captures else work()
    if to_cpu or name == "_local_scalar_dense":
        if name != "empty_like":
            host_reads.append(name)
        return result
    if name.endswith("_"):  # in place
        return args[0] if func._schema.returns else None
    return kwargs["out"] if "out" in kwargs else pytree.tree_map_only(Tensor, Pretended, result)


_captures: list[list[Any]] = []
"""The work of the graph that is being captured."""


def _spare_first_call(work: Any, tensors: Any) -> Any:
    copies = [(x, x.clone()) for x in tensors if x is not None]

    def call() -> Any:
        result = work()
        while copies:
            Tensor.copy_(*copies.pop())
        return result

    return call


def _capture(work: Any, in_place: bool, operands: Any) -> Any:
    """Add an operation to the graph. As on a GPU, its results have memory, but no values before a replay."""
    if in_place:
        _captures[-1].append(work)
        return None
    result = work()
    old = {x.untyped_storage().data_ptr() for x in pytree.tree_leaves(operands) if isinstance(x, Tensor)}
    leaves = enumerate(pytree.tree_leaves(result))
    new = {n: x.zero_() for n, x in leaves if isinstance(x, Tensor) and x.untyped_storage().data_ptr() not in old}

    def again() -> None:
        found = pytree.tree_leaves(work())
        for n, x in new.items():
            x.copy_(found[n])

    _captures[-1].append(again)
    return result


class Capturer:
    """CUDA's graphs on this device: operations are repeated on the same memory, with the same arguments."""

    def __init__(self, device: torch.device) -> None:
        self.warming_up = nullcontext

    @contextmanager
    def capturing(self) -> Iterator[Any]:
        graph: list[Any] = []

        def replay() -> None:
            with _disable_current_modes():
                for work in graph:
                    work()

        _captures.append(graph)
        try:
            yield replay
        finally:
            _captures.pop()


@contextmanager
def pretend() -> Iterator[torch.device]:
    """Context manager: the device exists."""
    with _Mode():
        yield DEVICE


def use_gpu_kernels(monkeypatch: Any, *, idle: bool = False) -> None:
    """Let the engines treat the device as a GPU. Triton's interpreter runs the kernels, which refuse other tensors.

    If they are `idle`, all their results are 0. The interpreter would take minutes for a deep network.
    """
    from neuro_engine.engines import dispatch, forward, function, operand
    from neuro_engine.kernels import choice
    from neuro_engine.kernels.fused import bits, counts, launch, maps, neuron, norm, weights

    start, empty = (lambda *_, **__: None) if idle else launch.run, launch.empty
    monkeypatch.setattr("neuro_engine.replay.cuda.Capturer", Capturer)
    # Views share their storage, as on a GPU. The bits of spikes are kept with it
    monkeypatch.setattr(Pretended, "untyped_storage", lambda x: x.held.untyped_storage())

    def run(kernel: Any, grid: Any, *arguments: Any, **constants: Any) -> None:
        strangers = [x for x in arguments if isinstance(x, Tensor) and not isinstance(x, Pretended)]
        assert not strangers, f"{kernel}: expected tensors on the device, got {len(strangers)} on the CPU"
        work = partial(
            start, kernel, grid, *(x.held if isinstance(x, Pretended) else x for x in arguments), **constants
        )
        if _captures:
            _captures[-1].append(work)
            return
        with _disable_current_modes():
            work()

    for module in (bits, counts, maps, neuron, norm, weights):
        monkeypatch.setattr(module, "run", run)
        if idle:
            monkeypatch.setattr(module, "empty", lambda *given: empty(*given).zero_(), raising=False)
    for module in (choice, dispatch, forward, function, operand):
        monkeypatch.setattr(module, "as_on_gpu", lambda x: x.device == DEVICE)

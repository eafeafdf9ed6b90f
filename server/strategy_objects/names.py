"""The tensors of a run, named as in the user's script."""

from __future__ import annotations

import hashlib
from collections import defaultdict
from collections.abc import Mapping
from typing import Any

import numpy as np
import torch
from torch import Tensor

from neurofed.errors import RunFailedError
from neurofed.transport.tensors import select_float_tensors
from server.aggregation.base import Array, Model
from workloads.task import AnyTask


class ModuleNames:
    """Renames the tensors of a task's network to those of the module from which it was made, and back.

    A conversion may store a value in another form, such as with the other sign. Such a tensor keeps the network's
    name, because that form is trained and averaged. Whole numbers are left out, because no rule averages them.
    """

    def __init__(self, task: AnyTask) -> None:
        network, generator = task.build_model(), torch.Generator().manual_seed(0)
        state = {name: x for name, x in network.state_dict().items() if x.is_floating_point() and x.numel()}
        for x in state.values():  # random values show where each tensor goes, and whether it changes on its way
            x.uniform_(0.25, 0.75, generator=generator)
        copies = defaultdict(list)
        for name, x in task.restore_state(network).items():
            copies[_compute_digest(x)].append((name, tuple(x.shape)))
        self._in_module = {name: found.pop(0) for name, x in state.items() if (found := copies[_compute_digest(x)])}

    def to_module(self, model: Model) -> dict[str, Array]:
        """Copies of a model's floating-point tensors, with the module's names and shapes."""
        shown = {}
        for name, array in select_float_tensors(model).items():
            own_name, shape = self._in_module.get(name, (name, array.shape))
            shown[own_name] = np.array(array).reshape(shape)
        return shown

    def to_network(self, returned: Mapping[str, Any], model: Model, source: str) -> dict[str, Array]:
        """The inverse of `to_module`.

        Args:
            returned: arrays or tensors by the module's names.
            model: has the network's names and types, and the tensors that the user does not see.
            source: the user's method that has returned them, for the error message.

        Raises:
            RunFailedError: if a tensor is missing, unknown, not finite, or has another shape.
        """
        left, result = dict(returned), dict(model)
        for name, like in select_float_tensors(model).items():
            own_name, shape = self._in_module.get(name, (name, like.shape))
            if (values := left.pop(own_name, None)) is None:
                raise RunFailedError(f"{source} returned no tensor {own_name!r}: return all tensors of the model")
            with np.errstate(over="ignore"):
                array = np.asarray(values.numpy(force=True) if isinstance(values, Tensor) else values).astype(
                    like.dtype
                )
            if array.shape != shape:
                raise RunFailedError(f"{source}: expected {own_name!r} of the shape {shape}, got {array.shape}")
            if not np.isfinite(array).all():
                raise RunFailedError(f"{source} returned NaN or infinity in {own_name!r}")
            result[name] = array.reshape(like.shape)
        if left:
            raise RunFailedError(f"{source} returned the tensor {next(iter(left))!r}, which the model does not have")
        return result


def _compute_digest(x: Tensor) -> bytes:
    return hashlib.sha256(x.detach().float().numpy(force=True).tobytes()).digest()

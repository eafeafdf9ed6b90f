"""The trained weights of a user's module, under the module's own names."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

from neurofed.api.run_folder import load_latest_checkpoint
from neurofed.errors import CheckpointError, ConfigError
from neurofed.storage import state_file
from neurofed.storage.run_folder import MODULE_FILE

if TYPE_CHECKING:
    from torch import Tensor, nn

    from neuro_engine.interop.adapted_module import FirstCall

_NAMES_SHOWN = 3


def write_module_state(folder: Path, state: Mapping[str, Tensor], first_call: FirstCall | None = None) -> None:
    """Store the `state_dict` of a run's newest model. Raises `StorageError` if the file cannot be written."""
    arrays = {name: x.numpy(force=True).copy() for name, x in state.items()}
    facts: dict[str, Any] = {"round": load_latest_checkpoint(folder).model_round}
    if first_call is not None:
        facts["first_call"] = first_call._asdict()
    state_file.write(folder / MODULE_FILE, arrays, facts)


def read_first_call(folder: Path) -> FirstCall | None:
    """What gave the stored tensors their shapes, if the module's first call did."""
    from neuro_engine.interop.adapted_module import FirstCall

    path = folder / MODULE_FILE
    stored = state_file.read(path)[1].get("first_call") if path.is_file() else None
    return FirstCall(**stored) if stored else None


def _give_shapes(module: nn.Module, state: Mapping[str, Tensor], first_call: FirstCall) -> None:
    """Call a module that has not run yet. Otherwise its first call would replace the weights that are loaded.

    Raises:
        CheckpointError: if it then has other tensors than the state. It does not change.
    """
    import torch

    from neuro_engine.interop.module_call import ModuleCall, arrange_batch
    from neuro_engine.interop.module_copy import copy_module

    current = module.state_dict()
    if not any(name in current and list(current[name].shape) == shape for name, shape in first_call.shapes.items()):
        return
    advice = f"{min(first_call.shapes)} gets its shape in the first call: call the module once, and then load it"
    if not first_call.input_shape:
        raise CheckpointError(advice)

    def call_once(called: nn.Module) -> nn.Module:
        modes = {part: part.training for part in called.modules()}
        zeros = next(called.parameters()).new_zeros(tuple(first_call.input_shape))
        call = ModuleCall(called, first_call.layout).eval()
        with torch.no_grad(), torch.random.fork_rng(devices=[]):
            call(arrange_batch(zeros, call.layout))
        call.reset()
        for part, is_training in modes.items():
            part.training = is_training
        return called

    try:
        trial = call_once(copy_module(module))
    except Exception as error:  # another module may raise anything
        raise CheckpointError(f"{advice}; a trial has failed with {error!r}") from error
    load_module_state(trial, state)
    call_once(module)


def read_module_state(folder: Path) -> dict[str, Tensor]:
    """The `state_dict` in a run's folder.

    Raises:
        CheckpointError: if it is not that of the newest model.
        DataError: if the file is damaged.
    """
    import torch

    arrays, facts = state_file.read(folder / MODULE_FILE)
    if facts.get("round") != (newest := load_latest_checkpoint(folder).model_round):
        raise CheckpointError(
            f"{folder / MODULE_FILE} is of round {facts.get('round')}, but the run's model is of round {newest}: call "
            f"neurofed.federate with the module, the data and resume={str(folder)!r}"
        )
    return {name: torch.tensor(array) for name, array in arrays.items()}


def load_module_state(
    module: nn.Module, state: Mapping[str, Tensor], first_call: FirstCall | None = None, kept: Collection[str] = ()
) -> None:
    """Load all of a `state_dict`, or nothing. An empty tensor stands for the state of neurons, which stays as it is.

    So do the tensors that `kept` names.

    Raises:
        CheckpointError: if the module has other tensors.
    """
    from torch import nn

    if not isinstance(module, nn.Module):
        raise ConfigError(f"load_into: expected a torch module, got {type(module).__name__}")
    if first_call is not None:
        _give_shapes(module, state, first_call)
    current = module.state_dict()
    states = {name for name, _ in module.named_buffers() if name in state and not state[name].numel()}
    state = {name: current.get(name, x) if name in states else x for name, x in state.items()}
    problems = [f"the run has no {name}" for name in current if name not in state]
    problems += [f"the module has no {name}" for name in state if name not in current]
    problems += [
        f"{name} is {tuple(x.shape)} in the module and {tuple(state[name].shape)} in the run"
        for name, x in current.items()
        if name in state and not nn.parameter.is_lazy(x) and x.shape != state[name].shape
    ]
    if problems:
        more = f", and {len(problems) - _NAMES_SHOWN} more" if len(problems) > _NAMES_SHOWN else ""
        raise CheckpointError(
            f"the run has trained another network than this {type(module).__name__}: "
            f"{'; '.join(problems[:_NAMES_SHOWN])}{more}. The module has not changed"
        )
    module.load_state_dict({name: x for name, x in state.items() if name not in kept}, strict=not kept)

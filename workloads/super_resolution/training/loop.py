"""The loop that trains a network. It can be stopped and continued.

The random numbers of step n depend only on the seed and n, so a training that was stopped gives the same network.
"""

from __future__ import annotations

import json
import time
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

import numpy as np
import torch
from safetensors import SafetensorError, safe_open
from safetensors.torch import save
from torch import Tensor, nn

from neuro_engine.nesting import parse_json
from neurofed.errors import DataError
from neurofed.storage.files import write_atomically
from workloads.settings import require
from workloads.super_resolution.common.muon import Muon

Progress = Callable[[int, float], None]
"""Function that is called with (finished steps, mean loss of the last steps)."""
_WARM_UP_STEPS, _WEIGHT_DECAY = 50, 0.03


class TrainingLoop:
    """Trains convolutions by Muon and all else by Adam. The learning rate rises, and then falls linearly to 0.

    Args:
        network: it is changed in place.
        loss: gives the loss of a step from its number.
        steps: number of steps.
        lr: highest learning rate.
        muon: False trains everything by Adam.

    Attributes:
        cpu_s: CPU time of all finished steps.
    """

    def __init__(self, network: nn.Module, loss: Callable[[int], Tensor], steps: int, lr: float, muon: bool) -> None:
        self._network = network
        self._loss = loss
        self._steps = steps
        self._lr = lr
        self._steps_done = 0
        self.cpu_s = 0.0
        others = [p for p in network.parameters() if p.ndim != 4 or not muon]
        self._optimizers: list[torch.optim.Optimizer] = [torch.optim.Adam(others, lr, (0.9, 0.99), fused=True)]
        if muon:
            self._optimizers.append(Muon([p for p in network.parameters() if p.ndim == 4], lr, _WEIGHT_DECAY))

    def run(self, path: Path, config: Mapping[str, Any], progress: Progress, every: int = 500) -> None:
        """Train until the last step. Continue from the state in `path`, and save the state there regularly.

        Raises:
            ConfigError: if the state was saved with another `config`, or the loss is not finite.
            DataError: if the state is damaged.
        """
        if path.is_file():
            self._load(path, config)
        recent_losses: list[float] = []
        while self._steps_done < self._steps:
            recent_losses.append(self._step())
            require(bool(np.isfinite(recent_losses[-1])), f"the loss is {recent_losses[-1]}; lower the learning rate")
            if self._steps_done % every == 0 or self._steps_done == self._steps:
                self._save(path, config)
                progress(self._steps_done, float(np.mean(recent_losses)))
                recent_losses.clear()

    def _step(self) -> float:
        start_s = time.process_time()
        self._network.zero_grad()
        loss = self._loss(self._steps_done)
        loss.backward()
        nn.utils.clip_grad_norm_(self._network.parameters(), 1.0)
        rate = min(1.0, (self._steps_done + 1) / _WARM_UP_STEPS) * (1 - self._steps_done / self._steps)
        for optimizer in self._optimizers:
            optimizer.param_groups[0]["lr"] = self._lr * rate
            optimizer.step()
        self._steps_done += 1
        self.cpu_s += time.process_time() - start_s
        return loss.item()

    def _save(self, path: Path, config: Mapping[str, Any]) -> None:
        tensors = {f"net.{name}": tensor for name, tensor in self._network.state_dict().items()}
        for optimizer_index, optimizer in enumerate(self._optimizers):
            for index, state in optimizer.state_dict()["state"].items():
                tensors |= {f"{optimizer_index}.{index}.{key}": tensor for key, tensor in state.items()}
        stored = {name: tensor.cpu().contiguous() for name, tensor in tensors.items()}
        metadata = {
            "format": "1",
            "done": str(self._steps_done),
            "cpu_s": str(self.cpu_s),
            "about": json.dumps(dict(config)),
        }
        write_atomically(path, save(stored, metadata))

    def _load(self, path: Path, config: Mapping[str, Any]) -> None:
        try:
            with safe_open(path, framework="pt") as file:
                metadata = file.metadata()
                self._steps_done = int(metadata["done"])
                self.cpu_s = float(metadata["cpu_s"])
                saved_config = parse_json(metadata["about"])
                tensors = {name: file.get_tensor(name) for name in file.keys()}  # noqa: SIM118
        except (SafetensorError, KeyError, TypeError, ValueError) as error:
            raise DataError(f"{path}: cannot be read as a training state ({error}); use another folder") from None
        for key, value in config.items():
            old = saved_config.get(key)
            require(value == old, f"{path}: this training began with {key}={old}, got {value}: use another folder")
        self._network.load_state_dict(_select_prefix(tensors, "net."))
        for optimizer_index, optimizer in enumerate(self._optimizers):
            (group,) = optimizer.state_dict()["param_groups"]
            moments = {index: _select_prefix(tensors, f"{optimizer_index}.{index}.") for index in group["params"]}
            state = {index: saved for index, saved in moments.items() if saved}
            optimizer.load_state_dict({"state": state, "param_groups": [group]})


def _select_prefix(tensors: Mapping[str, Tensor], prefix: str) -> dict[str, Tensor]:
    return {name.removeprefix(prefix): tensor for name, tensor in tensors.items() if name.startswith(prefix)}

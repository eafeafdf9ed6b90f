"""Runs a NIR file in snnTorch and SpikingJelly, as their users would. It uses nothing of NeuroFed.

    python nir_readers.py FILE.nir INPUTS.npy ANSWERS.json

The inputs are (T, B, ...). The answers have each library's mean output over time (B, classes), or its error.
"""

from __future__ import annotations

import json
import sys
from pathlib import Path
from typing import Any

import nir
import numpy as np
import torch
from torch import Tensor


def run_snntorch(file: str, inputs: Tensor, *, subtracts: bool = False) -> Tensor:
    """Flatten gets NIR's axes in snnTorch, so it must be told of the batch. NIR has no field for snnTorch's reset."""
    from snntorch.import_nir import import_from_nir

    network = import_from_nir(nir.read(file))
    for module in network.modules():
        if isinstance(module, torch.nn.Flatten):
            module.start_dim = 1
        if subtracts and hasattr(module, "reset_mechanism"):
            vars(module).update(reset_delay=True, state_function=module._base_sub)
            setattr(module, "reset_mechanism", "subtract")  # noqa: B010
    return _average_steps(network, inputs)


def run_spikingjelly(file: str, inputs: Tensor) -> Tensor:
    """It needs no change."""
    from spikingjelly.activation_based.nir_exchange import import_from_nir

    return _average_steps(import_from_nir(file), inputs)


def _average_steps(network: Any, steps: Tensor) -> Tensor:
    state, outputs = None, []
    for step in steps:
        output, state = network(step, state)
        outputs.append(output)
    return torch.stack(outputs).mean(0)


@torch.no_grad()
def main(file: str, inputs: str, target: str) -> None:
    """Write the answers."""
    answers: dict[str, Any] = {}
    for library, run in (("snnTorch", run_snntorch), ("SpikingJelly", run_spikingjelly)):
        try:
            answers[library] = run(file, torch.from_numpy(np.load(inputs))).tolist()
        except Exception as error:  # each library refuses in its own way
            answers[library] = f"{type(error).__name__}: {error}".partition("\n")[0][:200]
    Path(target).write_text(json.dumps(answers))


if __name__ == "__main__":
    main(*sys.argv[1:])

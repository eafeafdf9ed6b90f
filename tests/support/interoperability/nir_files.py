"""Runs the trained files of the NIR paper (Pedersen et al. 2024) with the defaults of `from_nir`."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import nir
import numpy as np
import torch
from torch import Tensor

from neuro_engine.nir_io import from_nir

_SOURCE = "NIR's paper, real"


@torch.no_grad()
def compare_recordings(folder: Path) -> Iterator[dict[str, Any]]:
    """For each file with recorded spikes: the places where ours differ from those of the library that is named."""
    inputs, _, spikes = torch.tensor(np.loadtxt(folder / "lif_norse.csv", delimiter=",")).float().T
    yield _compare("lif_norse", "Norse", from_nir(nir.read(folder / "lif_norse.nir"))(inputs.view(-1, 1, 1)), spikes)
    sample = np.load(folder / "braille_first_sample.npz")
    for name, library in (("noDelay_bias_zero", "snnTorch"), ("noDelay_noBias_subtract", "Norse")):
        hidden = next(iter(from_nir(nir.read(folder / f"braille_{name}.nir")).layers.values()))
        recorded = torch.tensor(sample[f"{library.lower()}_{name}"])
        yield _compare(f"braille_{name}", library, hidden(torch.tensor(sample["input"]).float()[:, None]), recorded)


def _compare(file: str, library: str, ours: Tensor, recorded: Tensor) -> dict[str, Any]:
    counts = {"spikes": int(recorded.sum()), "different_spikes": int((ours.flatten() != recorded.flatten()).sum())}
    return {"source": _SOURCE, "network": file, "recorded_by": library, **counts}

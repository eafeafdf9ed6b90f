"""Writes the digits as five sites' private files, parts/worker-K/data.npz. Your own files replace them."""

from pathlib import Path

import numpy as np
from my_workload.data import load_train

SITES = 5

images, labels = load_train()
for site in range(SITES):
    folder = Path("parts") / f"worker-{site}"
    folder.mkdir(parents=True, exist_ok=True)
    with (folder / "data.npz").open("xb") as file:  # it never overwrites your data
        np.savez(file, x=images[site::SITES], y=labels[site::SITES])

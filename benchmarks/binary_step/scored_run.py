"""A program that trains `resnet18` and prints its scores as JSON. It runs with this checkout's code, or with 0.8's.

Its arguments are the folder of CIFAR-10, the workers' folders, a folder for the run, the rounds, the distance between
the test images that are used, and the seeds.
"""

from __future__ import annotations

import json
import sys
from pathlib import Path

# Only names that version 0.8 has, too
import neurofed
from benchmarks.binary_resnet.runs import BINARY, Federation
from benchmarks.fine_tuning.runs import score_model
from benchmarks.pretrained.photos import Photos, PhotoSet


def main() -> None:
    """Train and score."""
    photos, parts, work = map(Path, sys.argv[1:4])
    rounds, stride, *seeds = map(int, sys.argv[4:])
    work.mkdir(exist_ok=True)
    files, labels = PhotoSet(photos).list_test()
    accuracies, energies_j = [], []
    for seed in seeds:
        federation = Federation(BINARY, {"rounds": str(rounds)}, parts, work, seed=seed)
        energies_j.append(federation.validate()["training_j_modelled"])
        run = neurofed.open_run(federation._folder)
        accuracies.append(score_model(run.task(), run.model(), Photos(files[::stride], labels[::stride])))
        print(f"seed {seed}: accuracy {accuracies[-1]:.3f}", file=sys.stderr, flush=True)
    print(json.dumps({"accuracies": accuracies, "training_j_modelled": energies_j}))


if __name__ == "__main__":
    main()

"""A program that trains `resnet18` and prints its scores as JSON. It runs with this checkout's code, or with 0.8's.

Its arguments are the folder of CIFAR-10, the workers' folders, a folder for the run, the seed, the rounds, and the
distance between the test images that are used.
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
    seed, rounds, stride = map(int, sys.argv[4:])
    work.mkdir(exist_ok=True)
    federation = Federation(BINARY, {"rounds": str(rounds)}, parts, work, seed=seed)
    trained = federation.validate()
    run, test = neurofed.open_run(federation._folder), PhotoSet(photos).list_test()
    accuracy = score_model(run.task(), run.model(), Photos(test.files[::stride], test.labels[::stride]))
    print(json.dumps({"accuracy": accuracy, **{key: trained[key] for key in ("training_j_modelled", "run_cpu_s")}}))


if __name__ == "__main__":
    main()

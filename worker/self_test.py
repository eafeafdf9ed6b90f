"""The self-test of `neurofed doctor`, in a process that is set up like a worker's."""

from __future__ import annotations

import sys

import torch

from neuro_engine.self_test import train_and_predict
from workloads.training.optimizers import spare_compiler

if __name__ == "__main__":
    torch.set_num_threads(1)
    spare_compiler()  # torch's compiler cannot be imported with Python 3.11.0rc1, which Ubuntu 22.04 has
    sys.stdout.write(train_and_predict())

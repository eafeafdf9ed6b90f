"""Recordings of N-MNIST and N-Caltech101 (Orchard et al. 2015): 40 bits per event, without a header."""

from __future__ import annotations

from pathlib import Path

from workloads.data.events.common import ReaderResult, Sensor
from workloads.data.events.recordings import NMNIST_SENSOR, read_nmnist

ENDINGS = (".bin", ".bs2")


def read(path: Path, sensor: Sensor | None) -> ReaderResult:
    """Read a recording. The sensor is that of N-MNIST unless another one is given."""
    if sensor is None:
        return read_nmnist(path), Sensor(NMNIST_SENSOR, NMNIST_SENSOR)
    return read_nmnist(path, max(sensor)), sensor

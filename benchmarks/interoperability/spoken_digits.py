"""Federates the Free Spoken Digit Dataset through `neurofed.federate`, with a client for each of its six speakers.

Takes 0 to 4 of each speaker and digit are the test set, as the data set defines it. The settings were chosen on takes 5
to 9, with the later takes for training:

python -m benchmarks.interoperability.spoken_digits --validate lr=0.01 local_epochs=1
"""

from __future__ import annotations

import argparse
import io
import tarfile
import tempfile
import time
import wave
from collections import Counter, defaultdict
from collections.abc import Mapping
from pathlib import Path
from statistics import fmean
from typing import Any

import numpy as np
import torch
from torch import Tensor

import neurofed
from benchmarks.support import common
from neuro_engine.layers import Readout, SpikingLinear
from neuro_engine.network import SpikingNetwork
from neuro_engine.neuron import LIF

SETTINGS: Mapping[str, object] = {"rounds": 30, "lr": 0.01, "lr_schedule": "cosine"}
_TARGET = "accuracy on spoken digits through federate, a client for each speaker, mean of three seeds"
_STEPS, _BANDS, _HOP = 32, 32, 200
"""Time steps and mel bands of a recording, and the samples between two steps: 25 ms."""
_NYQUIST_HZ, _RANGE_DB, _HELD_OUT_TAKES = 4000, 50, 5
Examples = list[tuple[Tensor, int]]
Row = dict[str, Any]


def measure(quick: bool, *, validate: bool = False, **changes: object) -> tuple[list[Row], list[Row]]:
    """The rows and the target. With `quick`, it trains one round with one seed. `changes` replace some settings."""
    if not _find_archive().is_file():
        return [], [common.must(_TARGET, None, ">=", 0.92)]
    clients, test = load_speakers(validate=validate)
    majority = max(Counter(label for _, label in test).values()) / len(test)
    rows: list[Row] = []
    for seed in range(1 if quick or validate else 3):
        options = {**SETTINGS, **({"rounds": 1} if quick else {}), **changes, "seed": seed, "progress": False}
        torch.manual_seed(seed)
        network, began_s = build_network(), time.process_time()
        with tempfile.TemporaryDirectory() as out:
            run = neurofed.federate(network, clients=clients, test=test, out=out, **options)
            run.load_into(network)
        row = {"source": "spoken digits, real", "seed": seed, "accuracy": _score(network, test)}
        row |= {"accuracy_of_run": run.accuracy, "majority_baseline": majority, "cpu_s": time.process_time() - began_s}
        rows.append({**row, "energy_j_modelled": run.report["final"]["energy_j"]})
    return rows, [common.must(_TARGET, fmean(row["accuracy"] for row in rows), ">=", 0.92)]


def build_network() -> SpikingNetwork:
    """Two layers of 128 LIF neurons."""
    layers = {
        "first": SpikingLinear(_BANDS, 128, neuron=LIF(leak=0.7)),
        "second": SpikingLinear(128, 128, neuron=LIF(leak=0.9)),
        "readout": Readout(128, 10),
    }
    return SpikingNetwork(layers)


def load_speakers(*, validate: bool) -> tuple[list[Examples], Examples]:
    """The training examples of each speaker, and the test or validation examples of all."""
    speakers: dict[str, Examples] = defaultdict(list)
    held_out: Examples = []
    filters, first_held_out = _build_mel_filters(), _HELD_OUT_TAKES * validate
    with tarfile.open(_find_archive(), "r|bz2") as archive:
        for member in archive:
            if (file := archive.extractfile(member)) is None:
                continue
            speaker, digit, take = member.name.removesuffix(".wav").split("/")[-3:]
            if (position := int(take) - first_held_out) >= 0:
                with wave.open(io.BytesIO(file.read())) as recording:
                    sound = torch.tensor(np.frombuffer(recording.readframes(recording.getnframes()), np.int16)).float()
                examples = held_out if position < _HELD_OUT_TAKES else speakers[speaker]
                examples.append((_compute_spectrogram(sound, filters), int(digit)))
    return [speakers[name] for name in sorted(speakers)], held_out


def _find_archive() -> Path:
    return common.data_folder() / "audio/fsdd.tar.bz2"


def _build_mel_filters() -> Tensor:
    """Triangles (frequencies, bands) at equal distances on the mel scale."""
    mels = torch.log1p(torch.linspace(0, _NYQUIST_HZ, _HOP + 1) / 700)
    positions = mels / mels[-1] * (_BANDS + 1)
    return (1 - (positions[:, None] - torch.arange(1, _BANDS + 1)).abs()).clamp_min(0)


def _compute_spectrogram(sound: Tensor, filters: Tensor) -> Tensor:
    """(steps, bands) of the first 0.8 s: 1 for the loudest value, and 0 for those `_RANGE_DB` below it."""
    sound = torch.nn.functional.pad(sound, (0, (_STEPS + 1) * _HOP - len(sound)))
    spectra = torch.stft(sound, 2 * _HOP, _HOP, window=torch.hann_window(2 * _HOP), center=False, return_complex=True)
    decibels = 10 * (spectra.abs().square().T @ filters).log10()
    return (1 + (decibels - decibels.max()) / _RANGE_DB).clamp_min(0)


@torch.no_grad()
def _score(network: SpikingNetwork, examples: Examples) -> float:
    """The accuracy with the network's own forward method."""
    inputs, labels = zip(*examples, strict=True)
    return float(np.mean(network.eval()(torch.stack(inputs, 1)).argmax(1).numpy() == labels))


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--validate", action="store_true", help="score one seed on the validation takes")
    parser.add_argument("changes", nargs="*", metavar="SETTING=VALUE")
    arguments = parser.parse_args()
    print(*measure(False, validate=arguments.validate, **dict(text.split("=", 1) for text in arguments.changes)))

"""Classifies WAV files with a spiking network. It makes up rising and falling whistles for two sites, and trains.

python examples/sounds.py

For your own recordings, give each site a folder with a subfolder for each class, and name these in CLASSES.
"""

from pathlib import Path

import numpy as np
from scipy import signal
from scipy.io import wavfile
from torch import nn

import neurofed
from neuro_engine.layers import Readout, SpikingLinear

CLASSES = ["falling", "rising"]
STEPS, BANDS, RATE_HZ = 16, 32, 8000


def read(path):
    """The first second of a recording as (STEPS, BANDS): the loudest 40 dB of its spectrogram, from 0 to 1."""
    rate_hz, samples = wavfile.read(path)
    mono = samples[:rate_hz].reshape(min(rate_hz, len(samples)), -1).mean(1)
    resampled = signal.resample_poly(mono - mono.mean(), RATE_HZ, rate_hz)
    frames = np.pad(resampled, (0, RATE_HZ - len(resampled))).reshape(STEPS, -1)
    power = signal.welch(frames, nperseg=2 * BANDS)[1][:, 1:] + 1e-20
    return (1 + np.log10(power / power.max()) / 4).clip(0, 1)


def load(folder):
    """The inputs and the classes of a site's recordings."""
    files = sorted(folder.glob("*/*.wav"))
    return [read(file) for file in files], [file.parent.name for file in files]


def create_model(hidden=64):
    """One layer of spiking neurons, which gets a column of the spectrogram at each time step."""
    return nn.Sequential(SpikingLinear(BANDS, hidden), Readout(hidden, len(CLASSES)))


WORKLOAD = neurofed.define_workload(
    create_model, load=load, read=read, files=".wav", input_shape=(STEPS, BANDS), classes=CLASSES, name="sounds"
)


def write_whistles(folder, count, rng):
    """Each whistle glides for half a second, and then holds its pitch."""
    time_s = np.arange(RATE_HZ) / RATE_HZ
    for number in range(count):
        name, pitches_hz = CLASSES[number % 2], (rng.uniform(2000, 3500), rng.uniform(300, 1500))
        pitch_hz = np.interp(time_s, (0, 0.5), pitches_hz if name == "falling" else pitches_hz[::-1])
        samples = np.sin(2 * np.pi * pitch_hz.cumsum() / RATE_HZ) + rng.normal(0, 0.1, RATE_HZ)
        (folder / name).mkdir(parents=True, exist_ok=True)
        wavfile.write(folder / name / f"{number}.wav", RATE_HZ, (10_000 * samples).astype(np.int16))


if __name__ == "__main__":
    rng = np.random.default_rng(0)
    for folder, count in (("sites/worker-0", 60), ("sites/worker-1", 60), ("new", 4)):
        write_whistles(Path("whistles", folder), count, rng)
    data = {"site": "whistles/sites"}
    run = neurofed.run(WORKLOAD, workers=2, rounds=5, data=data, settings={"workload.lr": 0.02}, progress=False)
    for answer in neurofed.predict("whistles/new", run=run):
        print(f"{answer.file}: {answer.label}, {answer.confidence:.0%}")

"""What the preset `events` is compared with: a ReLU network with time as channels, and kernel ridge regression."""

from __future__ import annotations

from pathlib import Path

import cv2
import numpy as np
from sklearn.kernel_ridge import KernelRidge
from torch import Tensor

from benchmarks.support.ledger import Row
from neuro_engine.models import BuildOptions
from neuro_engine.models.building import build_modules
from neuro_engine.models.topology import Readout
from neuro_engine.network import SpikingNetwork
from workloads.own_data import Array, OwnData, list_examples
from workloads.plugin import Plugin
from workloads.readers.events.steps import POLARITIES
from workloads.tclsta import WORKLOAD
from workloads.tclsta.event_camera.task import EventClassifier
from workloads.tclsta.settings import PRESETS

_RIDGE = 0.01


class TimeAsChannels(EventClassifier):
    """The same data and training, for ReLU convolutions that see all steps at once."""

    def encode(self, arrays: Array | Tensor, rng: np.random.Generator | None = None) -> Tensor:
        return super().encode(arrays.reshape(len(arrays), 1, -1, *arrays.shape[3:]))

    def create_model(self) -> SpikingNetwork:
        s, options = self.settings, BuildOptions(analog_input=False, neuron="relu")
        layers = (*s.event_layers, Readout(len(self.classes)))
        return SpikingNetwork(build_modules(layers, s.frames * POLARITIES, s.size, options))


TIME_AS_CHANNELS = Plugin(
    "time-as-channels",
    "a ReLU network for event recordings, for a comparison",
    dict.fromkeys(("small", "events"), PRESETS["events"]),
    f"{__name__}:TimeAsChannels",
    chips=WORKLOAD.chips,  # type: ignore[attr-defined]
)


def measure_kernel_ridge(folder: Path, sensor: str) -> Row:
    """Fit a Gaussian kernel to the blurred spikes of all training recordings, in one place."""
    classes = sorted(path.name for path in (folder / "test").iterdir())
    task = EventClassifier(WORKLOAD.settings("events", {"sensor": sensor, "classes": ",".join(classes)}), 0)

    def read(part: str) -> tuple[Array, Array]:
        listed = [example._replace(held_out=False) for example in list_examples(folder / part, task.settings.takes)]
        task.use_own_data(OwnData(folder / part, listed))
        spikes, labels = zip(*task.data.train.read(range(len(listed))), strict=True)
        return np.stack([_describe(one) for one in spikes]), np.array(labels)

    (train, train_labels), (test, test_labels) = read("train"), read("test")
    mean_square_distance = 2 * float(train.var(0).sum())
    model = KernelRidge(_RIDGE, kernel="rbf", gamma=1 / mean_square_distance)
    model.fit(train, np.eye(len(classes))[train_labels])
    return {"accuracy": float((model.predict(test).argmax(1) == test_labels).mean())}


def _describe(spikes: Array) -> Array:
    """Blur spikes (T, 2, S, S) in space and time, and scale their roots to the length 1."""
    planes = spikes.reshape(-1, *spikes.shape[2:]).astype(np.float32)
    steps = np.stack([cv2.GaussianBlur(plane, (0, 0), 1)[::2, ::2] for plane in planes]).reshape(len(spikes), -1)
    roots: Array = np.sqrt(cv2.GaussianBlur(steps, (1, 5), 0.7)).ravel()
    return roots / float(np.linalg.norm(roots))

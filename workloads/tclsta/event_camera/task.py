"""The task of `streams=events`: one small network of binary spikes classifies event recordings, all on the chip."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import cached_property
from pathlib import Path

import numpy as np
from torch import Tensor

from neuro_engine.calibration import calibrate
from neuro_engine.layers import Readout
from neuro_engine.layers.shaping import JoinSteps
from neuro_engine.models import BuildOptions
from neuro_engine.models.building import build_modules
from neuro_engine.models.topology import output_shape
from neuro_engine.network import SpikingNetwork
from workloads.data.dataset import Dataset, Indices, Labelled, Splits, file_splits
from workloads.data.event_sets import FORMATS
from workloads.data.transforms import as_tensor
from workloads.dataset_task import ClassificationTask, parse_classes
from workloads.own_data import KINDS, Array, OwnData, format_class_names
from workloads.prediction import FileInput, TensorInput, put_time_first
from workloads.readers.events import Sensor
from workloads.readers.events.frames import Events, Floats
from workloads.readers.events.steps import (
    POLARITIES,
    EventSampler,
    count_in_steps,
    counts_to_spikes,
    sample_events,
    vary_sample,
)
from workloads.readers.exported.inputs import EventInput
from workloads.settings import data_folder
from workloads.task import Loss, RoundContext
from workloads.tclsta.data.datasets import GeneratedClips, Recordings
from workloads.tclsta.settings import Settings
from workloads.training.balancing import create_cross_entropy

_CALIBRATION_CLIPS, _CALIBRATION_RATE = 12, 0.02
_LABEL_SMOOTHING = 0.1


class SampledRecordings(Recordings):
    """A published data set, each recording as a sample of its events."""

    def _convert(self, events: Events, side: int) -> Floats:
        count = EventSampler.from_settings(self._settings).count
        return sample_events(events, Sensor(side, side), count).astype(np.float32)


def load_samples(settings: Settings, own: OwnData | None) -> Splits[Labelled]:
    """A worker's private recordings, or those of a published data set, as an `EventSampler` reads them."""
    is_private = own is not None or settings.data == "own"
    folder = data_folder(settings.folder, settings.data, used=not is_private)
    if is_private:
        return file_splits(own, parse_classes(settings.classes), EventSampler.from_settings(settings))
    return SampledRecordings.load_splits(settings, folder)


class SteppedRecordings(Dataset[Labelled]):
    """Makes the network's input of each sample of events in another data set. A variation changes the sample first."""

    def __init__(self, samples: Dataset[Labelled], to_input: Callable[[Floats], Array]) -> None:
        self._samples = samples
        self._to_input = to_input

    @cached_property
    def labels(self) -> Indices:  # type: ignore[override]
        return self._samples.labels

    @cached_property
    def groups(self) -> Sequence[str] | None:  # type: ignore[override]
        return self._samples.groups

    def read(self, indices: Sequence[int], variation: int = 0) -> list[Labelled]:
        examples: list[Labelled] = []
        for index in indices:
            for stored, label in self._samples.read([index]):
                sample = stored.astype(np.float32)
                if variation:
                    sample = vary_sample(sample, np.random.default_rng((index, variation)))
                examples.append((self._to_input(sample), label))
        return examples


class EventClassifier(ClassificationTask[Settings, SpikingNetwork]):
    """Trains two convolutions and a readout from random weights."""

    test_batch_size = 32

    def datasets(self, own: OwnData | None) -> Splits[Labelled]:
        samples = load_samples(self.settings, own)
        train, test = (SteppedRecordings(part, self.to_input) for part in (samples.train, samples.test))
        return replace(samples, train=train, test=test)

    def to_input(self, sample: Floats) -> Array:
        """The spikes (T, 2, S, S) of a sample of events."""
        return counts_to_spikes(count_in_steps(sample, self.settings.frames, self.settings.size))

    def encode(self, arrays: Array | Tensor, rng: np.random.Generator | None = None) -> Tensor:
        """Put time first in examples (B, T, 2, S, S)."""
        return put_time_first(as_tensor(arrays)).float()

    def create_model(self) -> SpikingNetwork:
        """The readout has weights for each time step. A mean over time would forget the order of the movements."""
        s = self.settings
        options = BuildOptions(leak=s.leak if s.carry_state else 0.0, analog_input=False, neuron=s.neuron)
        features, _ = output_shape(s.event_layers, POLARITIES, s.size)
        layers = build_modules(s.event_layers, POLARITIES, s.size, options)
        readout = Readout(s.frames * features, len(self.classes), leak=0.0)
        return SpikingNetwork({**layers, "steps": JoinSteps(), "readout": readout})

    def calibrate(self, model: SpikingNetwork) -> None:
        """Set the gains on the events of generated clips."""
        clips = GeneratedClips(Settings(frames=self.settings.frames, size=self.settings.size), self.seed, "calibration")
        events = np.stack([clip[:, -POLARITIES:] for clip, _ in clips.read(range(_CALIBRATION_CLIPS))])
        calibrate(model, self.encode(events), _CALIBRATION_RATE)

    def create_loss(self, model: SpikingNetwork, context: RoundContext) -> Loss:
        """Labels are smoothed, unless the loss is balanced. Smoothing would then favour rare and missing classes."""
        if self.settings.balance_classes or self._class_sizes:
            return super().create_loss(model, context)
        return create_cross_entropy(_LABEL_SMOOTHING)

    def file_input(self) -> FileInput:
        s = self.settings
        sensor = "{0}x{0}".format(FORMATS[s.data].sensor) if s.data in FORMATS else s.sensor
        own = replace(s, data="own", folder="", sensor=sensor, classes=format_class_names(self.classes))
        reader = EventInput(EventSampler.from_settings(own), s.frames, s.size)

        def read(path: Path) -> Tensor:
            return self.encode(reader.read(path)[None])

        description = "(N, steps, 2, rows, columns): ON and OFF spikes as 0 or 1, from steps of equal event counts"
        tensor = TensorInput(
            "spikes", (s.frames, POLARITIES, s.size, s.size), description, encode=self.encode, reader=reader
        )
        return FileInput(self.classes, KINDS["recordings"], read, own, tensor=tensor)

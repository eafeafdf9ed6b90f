"""`federate` reads the classes and the PIL images of all Datasets alike."""

import itertools
from types import SimpleNamespace

import numpy as np
import pytest
import torch
from PIL import Image
from torch import nn
from torch.utils.data import ConcatDataset, Subset, default_collate

import neurofed
from neurofed.errors import ConfigError

NAMES = ("bird", "cat", "dog", "fox")
SIZES = itertools.count(1, 0.01)


class Folder:
    """Numbers only its own classes. An input shows its true class."""

    def __init__(self, classes, targets=None):
        self.classes = self.shown = list(classes)
        self.targets = targets or range(len(classes))
        self.size = next(SIZES)  # no two folders share an example

    def __len__(self):
        return len(self.targets)

    def __getitem__(self, index):
        return self.size * torch.eye(4)[NAMES.index(self.shown[index])], self.targets[index]


class Table(Folder):
    """As a data set of Hugging Face."""

    def __init__(self, classes):
        super().__init__(classes)
        self.features = {"x": None, "label": SimpleNamespace(names=vars(self).pop("classes"))}

    def __getitem__(self, index):
        return dict(zip(self.features, super().__getitem__(index), strict=True))


class Reversing(Subset):
    def __getitem__(self, index):
        x, target = self.dataset[index]
        return x, 3 - target

    __getitems__ = None


def prepare(clients, test, net=None, **options):
    workload = neurofed.define_workload(net or nn.Linear(4, 4), clients, test, **options)
    task = workload.create_task(workload.presets["small"], 0)
    task.check(len(clients))
    return task


def read_all(task):
    examples = [x for data in (task.data.train, task.data.test) for x in data.read(range(len(data)))]
    return task.prepared.collator(examples)


def assert_true_classes(task):
    inputs, targets = read_all(task)
    assert [task.classes[n] for n in targets] == [NAMES[n] for n in inputs.argmax(1)]


@pytest.mark.slow
@pytest.mark.parametrize("collate", [None, default_collate])
@pytest.mark.parametrize(
    ("clients", "test"),
    [
        ([Folder(NAMES[:3]), Folder(NAMES[1:])], Folder(NAMES)),
        ([Table(NAMES[:3]), Table(NAMES[1:])], Table(NAMES[::2])),
        ([Folder(NAMES[::-1])], Folder(NAMES[1:])),
        ([Folder(NAMES[:2]), Folder(NAMES[1:])], [Folder(NAMES[:2]), Folder(NAMES[2:])]),
        ([Subset(ConcatDataset([Folder(NAMES[:2]), Folder(NAMES[2:])]), [3, 0, 2])], Folder(NAMES)),
    ],
)
def test_classes_are_matched_by_name(clients, test, collate):
    task = prepare(clients, test, collate=collate)
    assert_true_classes(task)
    assert f"the 4 outputs are {', '.join(task.classes)}" in str(task.list_notes())


def test_targets_that_agree_stay_as_they_are():
    stated = Folder(NAMES[::-1], [3, 2, 1, 0])
    stated.class_to_idx = {name: number for number, name in enumerate(NAMES)}
    task = prepare([Folder(NAMES[:2]), Folder(NAMES[2:], [2, 3]), stated], Folder(NAMES))
    assert_true_classes(task)
    assert not task.list_notes()


@pytest.mark.slow
def test_classes_that_cannot_be_matched_are_refused_until_the_datasets_name_them():
    translated = Folder(NAMES)
    translated.classes = ["Vogel", "Katze", "Hund", "Fuchs"]
    for client in (translated, Reversing(Folder(NAMES[::-1]), range(4))):
        with pytest.raises(ConfigError, match=r"in clients\[1\], so the Datasets may contradict.*`classes`"):
            prepare([Folder(NAMES), client], Folder(NAMES))
        client.classes = list(NAMES)
        assert_true_classes(prepare([Folder(NAMES), client], Folder(NAMES)))


@pytest.mark.slow
def test_outputs_and_setting_must_fit_the_matched_classes():
    data = [Folder(NAMES[:3]), Folder(NAMES[1:])], Folder(NAMES[:3])
    assert prepare(*data, lambda classes: nn.Linear(4, classes)).classes == NAMES
    with pytest.raises(ConfigError, match="has only 3 outputs"):
        prepare(*data, nn.Linear(4, 3))
    with pytest.raises(ConfigError, match="has another order"):
        prepare(*data, classes=NAMES[::-1])


def build_convolution(channels):
    return nn.Sequential(nn.Conv2d(channels, 2, (4, 5)), nn.Flatten())


@pytest.mark.slow
@pytest.mark.parametrize("channels", [1, 3])
@pytest.mark.parametrize(
    ("dtype", "white"),
    [("?", 1), ("u1", 255), ("<u2", 65535), (">u2", 4095), ("i4", 255), ("i4", 10**6), ("f4", 1), ("f4", 255)],
)
def test_images_of_any_depth_have_one_scale(dtype, white, channels):
    bright = np.linspace(0, white, 20).reshape(4, 5)
    pixels = np.stack([bright, bright[::-1] / 300]).astype(dtype)
    client, test = ([(Image.fromarray(x), 0)] for x in pixels)
    task = prepare([client], test, build_convolution(channels))
    expected = torch.tensor(pixels.astype("f4") / white)[:, None].expand(-1, channels, -1, -1)
    torch.testing.assert_close(read_all(task)[0], expected)
    assert (f"divided by {white:g}" in str(task.list_notes())) == (white > 1 and dtype != "u1")


@pytest.mark.slow
def test_grey_images_among_colour_ones_get_three_channels():
    client = [(Image.new("L", (5, 4), 51), 0), (Image.new("I;16", (5, 4), 13107), 1)]
    task = prepare([client], [(Image.new("RGB", (5, 4), (51, 51, 51)), 0)], build_convolution(3))
    torch.testing.assert_close(read_all(task)[0], torch.full((3, 3, 4, 5), 0.2))

"""Where the manual lists the presets that have a property, it lists those of the code."""

import re

import pytest
from support.manual import DOCS

from workloads.image_classification import WORKLOAD as IMAGES
from workloads.tclsta import WORKLOAD as VIDEOS
from workloads.video_captioning import WORKLOAD as CAPTIONS


def find_presets(workloads, has_property):
    return {name for workload in workloads for name, settings in workload.presets.items() if has_property(settings)}


WITH_RESNET = find_presets([IMAGES, VIDEOS, CAPTIONS], lambda settings: "resnet" in settings.backbone)
LISTS = [
    ("engine", "convert a ResNet to spikes", WITH_RESNET),
    ("predict", "can do two more things", find_presets([IMAGES, VIDEOS], lambda settings: settings.backbone)),
    ("algorithms", "use `int8`", {name for name, codec in (IMAGES.codecs | VIDEOS.codecs).items() if codec == "int8"}),
    ("algorithms", "The fine-tuned classifiers,", find_presets([IMAGES], lambda settings: settings.last_sums)),
]


def read_presets(page, phrase):
    """The presets in the one sentence or table cell that has the phrase."""
    text = " ".join((DOCS / f"{page}.md").read_text().split())
    (sentence,) = (sentence for sentence in re.split(r"[.:|] ", text) if phrase in sentence)
    return set(re.findall(r"`([\w-]+)`", sentence)) & {*IMAGES.presets, *VIDEOS.presets, *CAPTIONS.presets}


@pytest.mark.parametrize(("page", "phrase", "presets"), LISTS, ids=[phrase for _, phrase, _ in LISTS])
def test_a_list_has_the_presets_of_the_code(page, phrase, presets):
    assert read_presets(page, phrase) == presets


def test_each_video_preset_with_a_backbone_has_its_onnx_input():
    rows = re.findall(r"^\| `tclsta`, presets? (.*?) \|", (DOCS / "engine.md").read_text(), re.MULTILINE)
    assert find_presets([VIDEOS], lambda settings: settings.backbone) <= set(re.findall(r"`([\w-]+)`", "".join(rows)))


def test_the_steps_for_compose_without_internet_cover_each_preset_with_only_resnet18():
    presets = find_presets([VIDEOS], lambda settings: "resnet18" in settings.backbone and not settings.frozen_backbone)
    assert read_presets("compose", "only the first setting") == presets

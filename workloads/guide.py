"""Which built-in preset suits which data, for `neurofed workloads`. It imports no workload."""

from __future__ import annotations

from typing import Final, NamedTuple


class Recommendation(NamedTuple):
    """A kind of real data, and the options that train on it."""

    data: str
    workload: str
    preset: str


RECOMMENDATIONS: Final = (
    Recommendation("Gestures and movements before a fixed camera.", "videos", "fine-tuned"),
    Recommendation("Videos whose classes also differ in objects and scenes.", "videos", "fused"),
    Recommendation("Human actions in colour, also from a few clips a class.", "videos", "kinetics"),
    Recommendation("Clips in which the action fills only a part, without its times.", "videos", "loose"),
    Recommendation("Recordings of an event camera.", "videos", "events"),
    Recommendation("Real photos that should look sharp. It invents texture.", "super-resolution", "perceptual"),
    Recommendation("Clean images, or pairs of small and large ones, to enlarge.", "super-resolution", "pretrained"),
    Recommendation("Noisy or compressed photos to enlarge.", "super-resolution", "fast"),
    Recommendation("Everyday photos, also few of them.", "image-classification", "pretrained"),
    Recommendation("A thousand or more images unlike photos, such as cells.", "image-classification", "fine-tuned"),
    Recommendation("Cropped traffic signs.", "image-classification", "traffic-signs"),
    Recommendation("Tens of thousands of small images, for a deep network.", "image-classification", "resnet18-counts"),
    Recommendation("Tens of thousands of small images, for a deep binary network.", "image-classification", "resnet18"),
    Recommendation("Videos with English captions.", "video-captioning", "clip"),
)
DEMOS: Final = frozenset({"changing-world", "video-classification"})
"""The workloads that are made for generated data."""

"""The baseline for TCLSTA: a frozen ReLU ResNet, histograms of flow and ridge regression, on all training clips."""

from __future__ import annotations

from pathlib import Path

import cv2
import numpy as np
import torch
from sklearn.linear_model import RidgeClassifierCV
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import StandardScaler

from benchmarks.pretrained.relu import scale_pixels
from benchmarks.support.ledger import Row
from neuro_engine.models.pretrained import load_relu_network
from workloads.readers.clips.pairs import compute_flow
from workloads.readers.events.frames import Floats
from workloads.readers.videos import Bytes, read_video

_FLOW_SIDE, _FLOW_PAIRS, _CELLS, _DIRECTIONS = 96, 12, 6, 8


@torch.no_grad()
def measure_baseline(folder: Path, backbone: str, frames: int, size: int) -> Row:
    """The accuracy of each stream, and of their mean. The static one has the means of the ResNet's stages 2 to 4."""
    network, means = load_relu_network(backbone), list[torch.Tensor]()
    for stage in (3, 4):  # their input is the output of the stage before
        first = network.get_submodule(next(iter(network.layout.blocks(stage))).body[0].name)
        first.register_forward_pre_hook(lambda _, maps: means.append(maps[0].mean((0, 2, 3))))

    def describe(file: Path) -> tuple[Floats, Floats]:
        video = read_video(file, size, colour=True).frames
        shown = video[((np.arange(frames) + 0.5) * len(video) / frames).astype(int)]
        means.clear()
        last = network(scale_pixels(torch.from_numpy(shown).movedim(3, 1))).mean((0, 2, 3))
        return torch.cat([*means, last]).numpy(), _describe_flow(video)

    files = [sorted((folder / part).rglob("*.mp4")) for part in ("train", "test")]
    known, truth = (np.array([file.relative_to(folder).parts[1] for file in part]) for part in files)
    train, test = (map(np.stack, zip(*map(describe, part), strict=True)) for part in files)
    scores = {}
    for name, known_features, features in zip(("static", "motion"), train, test, strict=True):
        head = make_pipeline(StandardScaler(), RidgeClassifierCV(np.logspace(0, 5, 11))).fit(known_features, known)
        scores[name] = head.decision_function(features)
    scores["accuracy"] = scores["static"] + scores["motion"]
    return {name: float((head.classes_[score.argmax(1)] == truth).mean()) for name, score in scores.items()}


def _describe_flow(video: Bytes) -> Floats:
    """The flow less its median, along eight directions, in a grid of cells."""
    grey = [cv2.resize(cv2.cvtColor(frame, cv2.COLOR_RGB2GRAY), (_FLOW_SIDE, _FLOW_SIDE)) for frame in video]
    starts = np.linspace(0, len(grey) - 2, _FLOW_PAIRS).astype(int)
    flow = np.stack([compute_flow(grey[start], grey[start + 1], "dis") for start in starts])
    flow -= np.median(flow, (2, 3), keepdims=True)
    turns = np.exp(2j * np.pi * np.arange(_DIRECTIONS) / _DIRECTIONS)
    lengths = np.einsum("tprc,pd->drct", flow, np.stack([turns.real, turns.imag]).astype(np.float32)).clip(0).mean(3)
    cells: Floats = lengths.reshape(_DIRECTIONS, _CELLS, _FLOW_SIDE // _CELLS, _CELLS, -1).mean((2, 4))
    return np.sqrt(cells).ravel()

"""Loads a network of any kind by the name that `upscale --model` takes."""

from __future__ import annotations

from collections.abc import Callable, Collection
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

from safetensors import SafetensorError, safe_open

from neurofed.errors import ConfigError
from workloads.super_resolution.common import published
from workloads.super_resolution.common.pretrained import IMDN, IMDN_CHECKPOINT, resolve_path
from workloads.super_resolution.common.weight_file import is_fast_network
from workloads.super_resolution.integer.fast import FastUpscaler, load_fast_network
from workloads.super_resolution.integer.model import IntegerUpscaler
from workloads.super_resolution.integer.pruning import remove_silent_block
from workloads.super_resolution.settings import FAST_NETWORKS, PRESETS, REAL_ESRGAN, Settings

if TYPE_CHECKING:
    from workloads.super_resolution.distilled.photo_student import PhotoStudent

_IMDN_BLOCK = "model.1.sub.0.conv1."
_SILENT_BLOCKS = {FAST_NETWORKS[4]: 2}
"""The files keep them, because stored runs and enlarged images know a network by its weights."""


def load_network(name: str) -> IntegerUpscaler | PhotoStudent:
    """The network that enlarges images. Names and errors are those of `read_network`."""
    return prune_network(name, read_network(name))


def prune_network(name: str, network: IntegerUpscaler | PhotoStudent) -> IntegerUpscaler | PhotoStudent:
    """The network that `read_network` gave for this name, without a block that is known to be silent."""
    if name in _SILENT_BLOCKS and isinstance(network, FastUpscaler):
        return remove_silent_block(network, _SILENT_BLOCKS[name])
    return network


def read_network(name: str) -> IntegerUpscaler | PhotoStudent:
    """A shipped network, the file of a training, or a published one, which is converted once.

    Only its own family is imported.

    Raises:
        ConfigError: if there is no such network, or it cannot be converted.
        DataError: if the file is damaged.
    """
    path = resolve_path(name, "student")
    if (path / IMDN_CHECKPOINT).is_file():
        return read_network(str(path / IMDN_CHECKPOINT))
    if is_fast_network(path):
        return load_fast_network(path)
    open_backbone: Callable[[Settings], IntegerUpscaler]
    preset, edge_padding = _find_preset(name, path), 0
    if preset == "perceptual":
        from workloads.super_resolution.esrgan.model import EDGE_PADDING
        from workloads.super_resolution.esrgan.source import open_backbone

        edge_padding = EDGE_PADDING
    elif preset == "pretrained":
        from workloads.super_resolution.integer.source import open_backbone
    else:
        from workloads.super_resolution.distilled.photo_student import load_student

        return load_student(path)
    try:
        network = open_backbone(replace(PRESETS[preset], backbone=name)).eval()
    except ConfigError as error:
        raise ConfigError(str(error).replace("setting 'backbone'", "model", 1)) from None
    network.edge_padding = edge_padding
    return network


def _find_preset(name: str, path: Path) -> str:
    """The preset that converts a published network; empty for one of our own. The tensors decide, not the name."""
    if name == IMDN:
        return "pretrained"
    if name == REAL_ESRGAN or path.is_dir():
        return "perceptual"
    if not path.is_file():
        return "pretrained" if path.suffix == ".pth" else ""  # its error says what to download
    keys = _list_tensors(path)
    if keys is None:
        return ""
    if "body.0.weight" in keys and "body.1.weight" in keys:
        return "perceptual"
    if any(key.startswith(_IMDN_BLOCK) for key in keys):
        return "pretrained"
    raise ConfigError(
        f"model: {path} is another kind of network, with tensors such as {min(keys, default='')[:60]!r}: NeuroFed "
        "converts only IMDN and Real-ESRGAN's compact kind (SRVGGNetCompact), for a factor of 4"
    )


def _list_tensors(path: Path) -> Collection[str] | None:
    """The names in a file of weights; None for the file of one of our trainings."""
    with suppress(SafetensorError, OSError), safe_open(path, framework="pt") as file:
        return None if "student" in (file.metadata() or {}) else file.keys()
    try:
        return published.load_tensors(published.read_file(path, ""), str(path), {}).keys()
    except ValueError as error:
        raise ConfigError(f"model: {error}") from None

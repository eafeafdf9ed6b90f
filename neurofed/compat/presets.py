"""The values that the built-in presets had up to version 0.9, whose runs store only the name of their preset.

The tables are closed. Later runs store all their settings, so a change of a preset or a default needs no entry here.
The exception is a preset that gets another network: an entry with `marks` lets it start from an earlier model.
"""

from __future__ import annotations

import functools
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from neuro_engine.nesting import parse_toml
from neurofed.compat.modules import OWN_FORWARD
from neurofed.compat.versions import is_older
from neurofed.options.settings import format_value, key_to_field
from neurofed.version import parse_minor


@dataclass(frozen=True, slots=True)
class _Difference:
    """The values in which some presets of earlier versions differ from those of 0.9, or from today's network.

    Attributes:
        workload: the name of the workload.
        presets: the names of the presets.
        minors: the versions, as 3 for 0.3.
        values: the settings that had another value.
        marks: if an `--initial` model has these earlier values, a new run takes all settings of `values` from it.
        inherited: the numbers that a new run takes one by one from such a model, if it has the earlier value.
    """

    workload: str
    presets: tuple[str, ...]
    minors: Collection[int]
    values: Mapping[str, str]
    marks: tuple[str, ...] = ()
    inherited: tuple[str, ...] = ()


_IMAGES, _CAPTIONS = "image-classification", "video-captioning"
_GAINS: Final = {"movement_gain": "1", "frames_gain": "0.1"}
# fmt: off
_DIFFERENCES: Final = (
    _Difference(_IMAGES, ("fine-tuned",), [4], {"recipe": "direct"}, marks=("recipe",)),
    _Difference(_IMAGES, ("fine-tuned",), [5], {"recipe": "gradual"}, marks=("recipe",)),
    _Difference(_IMAGES, ("resnet18", "resnet18-counts"), range(6, 8), {"measure_norms": "false"}),
    _Difference(_IMAGES, ("traffic-signs", "resnet18-counts"), range(3, 8), {"last_sums": "false"}),
    _Difference(_IMAGES, ("resnet18-counts",), range(6, 10), {"head": "last-stage"}, marks=("head",)),
    _Difference("super-resolution", ("photos",), [2], {
        "student": "shipped:photos", "bands": "false", "optimizer": "adam", "lr": "1e-4", "regression": "1",
        "truth": "1", "psnr": "0", "degradation": "clean", "augment": "true", "size": "64", "batch_size": "16",
        "patches": "64", "own_patches": "8", "rounds": "4",
    }),
    _Difference("tclsta", ("pretrained",), [3], {
        "features": "coarse", "frames": "8", "hidden": "32", "temporal": "lstm", "collaboration": "both",
        "local_epochs": "3", "lr_schedule": "constant",
    }, marks=("features",)),
    _Difference("tclsta", ("loose",), [7], {"span_s": "0"}),
    _Difference(_CAPTIONS, ("msvd", "msr-vtt"), range(1, 3), {"validation_clips": "60", "test_clips": "180"}),
    _Difference(_CAPTIONS, ("pretrained", "clip"), range(3, 7), {"min_count": "5"}),
    _Difference(_CAPTIONS, ("pretrained",), range(3, 9), {"movement_gain": "1"}, inherited=("movement_gain",)),
    _Difference(_CAPTIONS, ("clip",), range(3, 9), _GAINS, inherited=tuple(_GAINS)),
)
# fmt: on


def find_earlier_preset(workload: str, preset: str, version: str, changes: Mapping[str, str]) -> dict[str, str]:
    """All values of a built-in preset in a version up to 0.9, and else none. `changes` are the file's own settings."""
    if not is_older(version, (0, 10)) or preset not in _load_presets().get(workload, ()):
        return {}
    values, minor = _read_preset(workload, preset), parse_minor(version)[1]
    for difference in _list_differences(workload, preset):
        if minor in difference.minors:
            values |= difference.values
    if workload == _IMAGES and changes.get("folder"):
        values["tables"] = "0.4" if minor <= 4 else "0.9"
    return values


def find_inherited_values(workload: str, preset: str, initial: object, changes: Mapping[str, str]) -> dict[str, str]:
    """The settings that a new run takes from its `initial` model, whose weights fit only the earlier values."""
    given = set(map(key_to_field, changes))
    inherited = _inherit_network(workload, preset, initial, given)
    tables = getattr(initial, "tables", "current")
    if workload == _IMAGES and tables != "current" and changes.get("folder") and "tables" not in given:
        inherited["tables"] = tables  # today's held-out set may have examples that the model was trained on
    if getattr(initial, OWN_FORWARD, False) and OWN_FORWARD not in given:
        inherited[OWN_FORWARD] = "true"  # the converted network has other tensors
    return inherited


def _inherit_network(workload: str, preset: str, initial: object, given: set[str]) -> dict[str, str]:
    for difference in _list_differences(workload, preset):
        earlier, marks = difference.values, difference.marks
        if names := [name for name in difference.inherited if getattr(initial, name, None) == float(earlier[name])]:
            return {name: earlier[name] for name in names if name not in given}
        if marks and given.isdisjoint(marks) and all(getattr(initial, name, None) == earlier[name] for name in marks):
            return {name: format_value(getattr(initial, name)) for name in earlier if name not in given}
    return {}


def _list_differences(workload: str, preset: str) -> list[_Difference]:
    return [one for one in _DIFFERENCES if one.workload == workload and preset in one.presets]


def _read_preset(workload: str, preset: str) -> dict[str, str]:
    own = {name: format_value(value) for name, value in _load_presets()[workload][preset].items()}
    base = own.pop("_base", "")
    return (_read_preset(*base.split(".")) if base else {}) | own


@functools.cache
def _load_presets() -> dict[str, Any]:
    return parse_toml(Path(__file__).with_name("presets_0_9.toml").read_text())

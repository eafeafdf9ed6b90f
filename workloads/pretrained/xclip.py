"""X-CLIP as the frozen file of a setting. It reads whole clips, so it is no `Family`. Only functions import torch."""

from __future__ import annotations

import weakref
from typing import TYPE_CHECKING, Any

from neuro_engine.models.pretrained.source import find_xclip_source, is_xclip_name
from neuro_engine.models.pretrained.xclip.layout import VERSION
from workloads.backbones import blame_setting
from workloads.pretrained import frozen

if TYPE_CHECKING:
    from neuro_engine.models.pretrained.xclip.spiking import ConvertedTower

_open: weakref.WeakValueDictionary[str, ConvertedTower] = weakref.WeakValueDictionary()
"""The towers that this process uses, by digest."""


def is_xclip(value: str) -> bool:
    """Whether a setting's value names X-CLIP. The name decides, because clips are read before any download."""
    return is_xclip_name(frozen.split_pin(value)[0])


def plan_tower(settings: Any, name: str) -> frozen.Recipe:
    """`plan_backbone` for the X-CLIP in the setting of this name."""
    with blame_setting(name):
        source = find_xclip_source(getattr(settings, name))

    def convert() -> bytes:
        from neuro_engine.models.pretrained.xclip.conversion import convert_tower

        with blame_setting(name):
            return convert_tower(source)

    return frozen.Recipe(f"{source.name}/{source.sha256}/xclip/v{VERSION}", convert)


def open_tower(digest: str, name: str) -> ConvertedTower:
    """`open_backbone` for the X-CLIP with this digest. Errors blame the setting of this name."""
    from neuro_engine.models.pretrained.xclip.spiking import load_tower

    with blame_setting(name):
        return _open.get(digest) or _open.setdefault(digest, load_tower(frozen.read_digest(digest)))

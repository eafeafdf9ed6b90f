"""The settings `backbone`, `spikes` and `text_tower`: their frozen files and networks. It does not import torch."""

from __future__ import annotations

import weakref
from typing import TYPE_CHECKING, Any, Final

from neuro_engine.models import pretrained
from neuro_engine.models.pretrained.text_layout import TEXT_VERSION
from neurofed.errors import ConfigError
from workloads.backbones import blame_setting
from workloads.pretrained import frozen
from workloads.pretrained.family import Backbone, find_family

if TYPE_CHECKING:
    from neuro_engine.models.pretrained.text_tower import TextTower

VIDEO_BACKBONE: Final = "timm/resnet50.a1_in1k"
"""That of the video presets. Few clips need better features than photos do."""
CLIP_WARNING: Final = "CLIP's authors advise against deploying it, and against any use for surveillance."
"""Ends the description of each preset whose weights derive from CLIP."""
FROZEN_FILES: Final = {"backbone": frozen.FrozenFile(f"{__name__}:plan_backbone", depends_on=("spikes",))}
"""The attribute `frozen_files` of settings with a backbone. The plan's name is in the key of cached conversions."""
TEXT_TOWER_FILE: Final = frozen.FrozenFile("workloads.pretrained.settings:plan_text_tower", predicts=False)
"""The entry of `frozen_files` for a setting `text_tower`, which names a CLIP."""
_open: weakref.WeakValueDictionary[str, Backbone] = weakref.WeakValueDictionary()
"""The backbones that this process uses, by digest."""


def check_backbone_name(settings: Any, name: str) -> None:
    """Raise `ConfigError` unless the setting of this name can be a backbone."""
    source, digest = frozen.split_pin(getattr(settings, name))
    if name in frozen.list_files(settings) and not (digest or pretrained.is_pretrained_name(source)):
        raise ConfigError(
            f"setting {name!r}: expected a name such as {pretrained.DEFAULT_BACKBONE} or a .safetensors file, "
            f"got {source!r}"
        )


def plan_backbone(settings: Any) -> frozen.Recipe:
    """Find or download the ReLU network. Only the aggregator does this.

    Raises:
        ConfigError: if there is no such network. The recipe raises it if the network cannot be converted.
    """
    with blame_setting("backbone"):
        source = pretrained.find_source(settings.backbone)
        family = find_family(source.path)

    def convert() -> bytes:
        with blame_setting("backbone"):
            return family.convert(source, settings.spikes)

    return frozen.Recipe(f"{source.name}/{source.sha256}/v{family.VERSION}", convert)


def open_backbone(settings: Any) -> Backbone:
    """Load the converted backbone. All tasks and models of a process share it, as long as one of them is in use.

    Raises:
        ConfigError: if its file is not valid, or has another number of spikes than the settings.
        DataError: if this machine does not have the file.
    """
    with blame_setting("backbone"):
        content = frozen.read_digest(digest := frozen.find_digest(settings, "backbone"))
        backbone = _open.get(digest) or _open.setdefault(digest, find_family(content).load(content))
    with blame_setting("spikes"):
        if (spikes := backbone.info.max_spikes) != settings.spikes:
            raise ValueError(f"the backbone was converted for {spikes} spikes, got {settings.spikes}; set {spikes}")
    return backbone


def plan_text_tower(settings: Any) -> frozen.Recipe:
    """Find or download CLIP, for its text tower. Errors are those of `plan_backbone`."""
    with blame_setting("text_tower"):
        source = pretrained.find_source(settings.text_tower)

    def convert() -> bytes:
        from neuro_engine.models.pretrained.text_tower import convert_text_tower

        with blame_setting("text_tower"):
            return convert_text_tower(source)

    return frozen.Recipe(f"{source.name}/{source.sha256}/v{TEXT_VERSION}", convert)


def open_text_tower(settings: Any) -> TextTower:
    """Load the text tower. Only training may do this, because model files leave it out.

    Raises:
        ConfigError: if its file is not valid.
        DataError: if this machine does not have the file.
    """
    from neuro_engine.models.pretrained.text_tower import load_text_tower

    with blame_setting("text_tower"):
        return load_text_tower(frozen.read(settings, "text_tower"))

"""The settings `backbone` and `spikes`: how they become a frozen file, and that a network. It does not import torch."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from neuro_engine.models import pretrained
from workloads import frozen
from workloads.backbones import blame_setting

if TYPE_CHECKING:
    from neuro_engine.models.pretrained import ConvertedBackbone

FROZEN_FILES: Final = {"backbone": frozen.FrozenFile("workloads.pretrained:plan_backbone", depends_on=("spikes",))}
"""The attribute `frozen_files` of settings with a backbone."""


def plan_backbone(settings: Any) -> frozen.Recipe:
    """Find or download the ReLU network. Only the aggregator does this.

    Raises:
        ConfigError: if there is no such network. The recipe raises it if the network cannot be converted.
    """
    with blame_setting("backbone"):
        source = pretrained.find_source(settings.backbone)

    def convert() -> bytes:
        with blame_setting("backbone"):
            return pretrained.convert_backbone(source, max_spikes=settings.spikes)

    return frozen.Recipe(f"{source.name}/{source.sha256}/v{pretrained.CONVERSION_VERSION}", convert)


def open_backbone(settings: Any) -> ConvertedBackbone:
    """Load the converted backbone.

    Raises:
        ConfigError: if its file is not valid, or has another number of spikes than the settings.
        DataError: if this machine does not have the file.
    """
    with blame_setting("backbone"):
        backbone = pretrained.load_backbone(frozen.read(settings, "backbone"))
    with blame_setting("spikes"):
        if (spikes := backbone.info.max_spikes) != settings.spikes:
            raise ValueError(f"the backbone was converted for {spikes} spikes, got {settings.spikes}; set {spikes}")
    return backbone

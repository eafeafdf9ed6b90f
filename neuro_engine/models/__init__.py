"""Networks by name, as in other libraries: `build("vgg9", classes=10)`, or `build_backbone("vgg9")` for feature maps.

They are ordinary modules of `neuro_engine.layers`, so that counts, costs and all exports work. Call
`neuro_engine.calibration.calibrate` once before you train random weights.
"""

from __future__ import annotations

import importlib
from typing import TYPE_CHECKING

from neuro_engine.models.registry import (
    BackboneSpec,
    InputSpec,
    Weights,
    backbone_names,
    find_backbone,
    register_backbone,
)
from neuro_engine.models.topology import BuildOptions, Norm

__all__ = [
    "Backbone",
    "BackboneSpec",
    "BuildOptions",
    "Classifier",
    "InputSpec",
    "Norm",
    "Weights",
    "assemble",
    "backbone_names",
    "build",
    "build_backbone",
    "build_classifier",
    "find_backbone",
    "prepare_input",
    "register_backbone",
]

if TYPE_CHECKING:
    from neuro_engine.models.backbone import (
        Backbone,
        Classifier,
        build,
        build_backbone,
        build_classifier,
        prepare_input,
    )
    from neuro_engine.models.building import assemble
else:

    def __getattr__(name: str) -> object:
        """Import torch only for the names that need it. Settings and the cost model read the list without it."""
        if name not in __all__:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return getattr(importlib.import_module(f"{__name__}.{'building' if name == 'assemble' else 'backbone'}"), name)

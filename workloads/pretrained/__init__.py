"""All that workloads on a pretrained backbone share. Importing the package does not import torch."""

from neurofed.moved import old_names

__getattr__ = old_names(
    "workloads.pretrained.settings",
    *("FROZEN_FILES", "VIDEO_BACKBONE", "open_backbone", "plan_backbone"),
)

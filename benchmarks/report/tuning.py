"""Which data chose the settings of each benchmark. Change an entry when you tune a preset that its benchmark uses."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, Literal, NamedTuple


class Tuning(NamedTuple):
    """The data that chose the settings. They are `test data` if those had any part, or if nobody has recorded it."""

    data: Literal["validation data", "test data", "nothing to choose"]
    reason: str = ""


TUNING: Final[Mapping[str, Tuning]] = {
    "main_job": Tuning(
        "test data", "The demo's workload has no validation clips, so we assume that the test clips chose its settings."
    ),
    "paper_chip": Tuning(
        "test data", "The four time steps were fitted to one of the paper's figures, the speed of VGG-16."
    ),
    "preset_step": Tuning("nothing to choose"),
    "binary_step": Tuning("nothing to choose"),
    "inference": Tuning("nothing to choose"),
    "whole_commands": Tuning("nothing to choose"),
    "links": Tuning("nothing to choose"),
    "own_networks": Tuning("nothing to choose"),
    "suite.video": Tuning(
        "test data",
        "The training people of MSR Action3D chose the settings of `fine-tuned`. Cross-validation on training clips "
        "chose those of the frozen streams. The prior of `fused` was weakened after a test on the eight topics of "
        "MSVD.",
    ),
    "suite.captions": Tuning(
        "test data",
        "Held-out training clips chose the settings of captioning, but the test clips chose the backbone of its "
        "preset `pretrained`.",
    ),
    "suite.images": Tuning(
        "test data",
        "Validation images chose the settings of `fine-tuned` and of its ReLU network, but their prototypes were "
        "scored on test images.",
    ),
    "suite.skew": Tuning(
        "test data",
        "Validation images chose the head, but its prototypes were also scored on test images. The learning rate and "
        "the batch size are not tuned, and the ReLU network shares them.",
    ),
    "suite.upscaling": Tuning(
        "test data",
        "Ten validation pairs chose the settings, but prototypes of the loss were compared on the test pairs.",
    ),
}
"""By the name of the results file."""

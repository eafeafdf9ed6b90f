"""Which data chose the settings of each benchmark. Change an entry when you tune a preset that its benchmark uses."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, Literal, NamedTuple


class Tuning(NamedTuple):
    """The data that chose the settings. They are `test data` if those had any part, or if nobody has recorded it."""

    data: Literal["validation data", "test data", "nothing to choose"]
    reason: str = ""


_UNRECORDED: Final = "That is an assumption, because nobody has recorded which data chose them."
_NO_VALIDATION_CLIPS: Final = (
    "The demo's workload has no validation clips, so we assume that the test clips chose its settings."
)
_WASTE: Final = "The design of the preset `pretrained` was tuned on the test photos of waste."
_FINE_TUNED: Final = (
    "Validation images chose the settings of `fine-tuned` and of its ReLU network, but their prototypes were scored "
    "on test images."
)
_FUSED: Final = "The prior of `fused` was weakened after a test on the eight topics of MSVD."
_CAPTIONS: Final = (
    "Held-out training clips chose the settings of captioning, but the test clips chose the backbone of its preset "
    "`pretrained`."
)
_PERCEPTUAL: Final = (
    "Ten validation pairs chose the settings, but prototypes of the loss were compared on the test pairs."
)
_SKEW: Final = (
    "The presets have their default settings, and their prototypes were compared on test data. Validation data of one "
    "seed decided which presets end with a head refit."
)
_WITHOUT_SCORES: Final = (
    "aggregation binary_step chip_model exports inference interoperability links meter preset_step simulate "
    "long_run simulate_ray train_step video_reading own_networks whole_commands"
)
"""Benchmarks of speed, cost or correctness."""

TUNING: Final[Mapping[str, Tuning]] = {
    **dict.fromkeys(_WITHOUT_SCORES.split(), Tuning("nothing to choose")),
    "suite.video": Tuning(
        "test data",
        "The training people of MSR Action3D chose the settings of `fine-tuned`. Cross-validation on training clips "
        f"chose those of the frozen streams. {_FUSED}",
    ),
    "suite.captions": Tuning("test data", _CAPTIONS),
    "suite.images": Tuning("test data", _FINE_TUNED),
    "suite.skew": Tuning(
        "test data",
        "Validation images chose the head, but its prototypes were also scored on test images. The learning rate and "
        "the batch size are not tuned, and the ReLU network shares them.",
    ),
    "suite.upscaling": Tuning("test data", _PERCEPTUAL),
    "binary_resnet": Tuning(
        "validation data",
        "Held-out images choose the round. Central trials of 200 steps chose the initial weights and the learning rate "
        "of `resnet18`. They were scored on other training images. The server momentum is not tuned. The learning rate "
        "and batch size of `resnet18-counts` are not tuned either, and its ReLU network shares them. The table of "
        "trials chose the settings for enlarged images. Only the batch size makes a clear difference in that table, so "
        "that run keeps its augmentation.",
    ),
    "pictures.integer": Tuning(
        "validation data", "The photos that chose them include the first 12 of BSD200, and no test image."
    ),
    "pictures.pretrained": Tuning("validation data", "Validation images also choose the best worker alone."),
    "pictures.default_run": Tuning("nothing to choose", "The settings are not tuned."),
    "pictures.video": Tuning(
        "nothing to choose",
        "The settings are not tuned. The camera's clips were added after web videos had shown no gain.",
    ),
    "pictures.denoise": Tuning(
        "validation data", "The detector and the denoiser were chosen on the other 170 photos, and on other pages."
    ),
    "paper_parts": Tuning(
        "validation data",
        "Validation digits chose the settings of TAD-SR, and validation clips chose the captioners' gains. The gain "
        "`frames_gain` was raised after `clip` had missed its target on the test clips. The controls of the temporal "
        "graph and of score distillation were changed after their first forms had shown no gain. The other "
        "controls were built with another seed. We made a control harder if the network solved it without the part.",
    ),
    "tad_sr": Tuning(
        "validation data", "Thirty other photos of BSD200 chose the weights of the losses, and the measure of distance."
    ),
    "main_job": Tuning("test data", _NO_VALIDATION_CLIPS),
    "paper_federation": Tuning(
        "test data",
        "The training was tuned once on the test images. They also choose the round of the best worker alone.",
    ),
    "pretrained": Tuning("test data", f"{_WASTE} Cross-validation chose the values of its settings."),
    "clip": Tuning("test data", f"{_WASTE} The preset `clip` shares that design."),
    "fine_tuning": Tuning(
        "test data",
        f"{_FINE_TUNED} {_WASTE} The small networks use the preset `traffic-signs`, which was tuned once on the test "
        "signs.",
    ),
    "backbone_conversion": Tuning(
        "test data", "No images are held out. The same 48 images choose among the methods and score them."
    ),
    "sites": Tuning(
        "test data",
        "We chose the method for `fine-tuned` on the same five people and the same two classes. The images had no part "
        "in it.",
    ),
    "evaluation": Tuning(
        "test data",
        "We knew test scores when we chose the cap of 95 % on the confidence, and the criterion for the ridge penalty. "
        "So the gaps between confidence and accuracy are optimistic for Office-31's webcam images, GTSRB, "
        "blood cells and JHMDB. TrashNet, steel and Office-31's amazon images had no part in that choice. Validation "
        "images chose the method for rare classes.",
    ),
    "real_video": Tuning(
        "test data",
        "Training clips chose most settings. The training people of MSR Action3D chose those of `fine-tuned` and "
        "`loose`, and cross-validation chose those of the frozen streams. Test data had a part in the next choices. "
        f"{_FUSED} "
        f"The epochs of `events` were raised after we knew the test accuracy of a shorter training. {_CAPTIONS} In the "
        'tables that begin with "TCLSTA", the test clips decide whether a run keeps round 0 or a later round. The test '
        "clips also choose the best worker alone, which favours that baseline.",
    ),
    "pictures": Tuning(
        "test data",
        "The noise of the teacher's sampling was chosen on Set5, and on the workload's three test photos. Nothing was "
        "tuned on the photos of the column `photos`, or on those of the table for x2.",
    ),
    "pictures.perceptual": Tuning("test data", _PERCEPTUAL),
    "pictures.shipped": Tuning(
        "test data", "`shipped:x4` was tuned on Set5. Nothing was tuned on the last 50 photos of BSD200."
    ),
    "interpolation": Tuning(
        "test data",
        "The method was tuned on these ten images, and its speed on others. The record `pictures` scores it on others.",
    ),
    "rare_classes": Tuning("validation data", "A third of the training images chose how strongly to balance."),
    "skew": Tuning(
        "test data",
        f"{_SKEW} The same data chose FedProx's mu. The central worker has the preset's settings, and is not tuned.",
    ),
    "kinetics": Tuning(
        "test data",
        "Training clips chose the features, the frames, and the weight of the motion stream for small data sets. But "
        "the prototype was scored on the test clips, and so were runs with another weight. The test clips also choose "
        "the best worker alone.",
    ),
    "pauses": Tuning(
        "validation data", "Validation clips chose the codec. Training clips chose the thresholds for movement."
    ),
    "non_iid": Tuning(
        "test data",
        f"The `lr` of `fedadam` is the best of three values. The other rules are not tuned. {_NO_VALIDATION_CLIPS}",
    ),
    "continual": Tuning("test data", _UNRECORDED),
    "adaptation": Tuning("test data", _WASTE),
    "codecs": Tuning("test data", "The test clips chose the settings of `top-k` and of its runs."),
    "published": Tuning(
        "test data",
        "Most settings follow published protocols, and the aggregation rules are not tuned. Nobody has recorded which "
        "data chose the other settings, so we assume that the test data did.",
    ),
    "private_accuracy": Tuning("test data", f"Parts of the training images chose the settings for privacy. {_WASTE}"),
    "private_workers": Tuning("test data", f"The clipping bound is not tuned. {_NO_VALIDATION_CLIPS}"),
    "byzantine": Tuning("test data", _UNRECORDED),
    "paper_chip": Tuning(
        "test data", "The four time steps were fitted to one of the paper's figures, the speed of VGG-16."
    ),
    "from_ann": Tuning("test data", _UNRECORDED),
}
"""By the name of the results file."""

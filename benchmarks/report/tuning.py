"""Which data chose the settings of each benchmark. Change an entry when you tune a preset that its benchmark uses."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, Literal, NamedTuple


class Tuning(NamedTuple):
    """The data that chose the settings. They are `test data` if those had any part, or if nobody has recorded it."""

    data: Literal["validation data", "test data", "nothing to choose"]
    reason: str = ""


_UNRECORDED: Final = "No record says which data chose the settings, so they count as chosen on the test data."
_NO_VALIDATION_CLIPS: Final = (
    "The default workload has no validation clips, so its settings count as chosen on the test clips."
)
_WASTE: Final = "The design of the preset `pretrained` was tuned on the test photos of waste."
_SET5: Final = "`shipped:x4` was tuned on Set5."
_WITHOUT_SCORES: Final = (
    "aggregation caption_reading chip_model first_runs inference installation interoperability meter preset_step "
    "binary_step links simulate train_step video_reading"
)
"""Benchmarks of speed, cost or correctness."""

TUNING: Final[Mapping[str, Tuning]] = {
    **dict.fromkeys(_WITHOUT_SCORES.split(), Tuning("nothing to choose")),
    "binary_resnet": Tuning(
        "validation data",
        "Held-out images choose the round. Central trials of 200 steps, scored on other training images, chose the "
        "first weights and the learning rate of `resnet18`. The aggregator's momentum is untuned. So are rate and "
        "batch of `resnet18-counts`, which its ReLU twin shares. The rows `trials` chose the large run's settings. "
        "Only the batch makes a clear difference there, so the longer run keeps its augmentation.",
    ),
    "binary_step.accuracy": Tuning("nothing to choose", "Both versions have the preset's settings."),
    "fine_tuning.ablation": Tuning("validation data", "Its scores are on the same images. No test image is read."),
    "pictures.camera_noise": Tuning("nothing to choose", "It is one trial, and no shipped network comes from it."),
    "pictures.integer": Tuning(
        "validation data", "Other photos than the test images chose the settings, among them the first 12 of BSD200."
    ),
    "pictures.pretrained": Tuning("validation data", "Validation images also choose the best worker alone."),
    "pictures.default_run": Tuning("nothing to choose", "The first settings that were tried are those in use."),
    "pictures.denoise": Tuning("validation data", "The denoiser was tried on other photos, and on generated images."),
    "paper_parts": Tuning(
        "validation data",
        "Validation digits chose TAD-SR's settings, and validation clips the movement gain. The other cases were built "
        "with another seed, and made harder if the network without the part solved them too.",
    ),
    "tad_sr": Tuning("validation data", "Thirty other photos of BSD200 chose the losses' weights and the distance."),
    "main_job": Tuning("test data", _NO_VALIDATION_CLIPS),
    "paper_federation": Tuning(
        "test data", "The training was tuned once on the test images. They also choose the round of the worker alone."
    ),
    "pretrained": Tuning("test data", f"Its settings come from cross-validation. {_WASTE}"),
    "clip": Tuning("test data", f"{_WASTE} The preset `clip` shares that design."),
    "fine_tuning": Tuning(
        "test data",
        "The settings of `fine-tuned` and of its ReLU network were chosen on validation images, but prototypes had "
        f"been scored on test images. {_WASTE} The small networks have the preset `traffic-signs`, which was tuned "
        "once on the test signs.",
    ),
    "backbone_conversion": Tuning(
        "test data", "No images are held out: the same 48 compare the methods and score them."
    ),
    "evaluation": Tuning(
        "test data",
        "The cap of 95 % on the confidence and the criterion for the ridge penalty were chosen with knowledge of test "
        "scores. So the gaps between confidence and accuracy are optimistic for Office-31's webcam images, GTSRB, "
        "blood cells and JHMDB. TrashNet, steel and Office-31's amazon images had no part in that choice. The method "
        "for rare classes was chosen on validation images.",
    ),
    "real_video": Tuning(
        "test data",
        "Most settings were chosen on training clips: those of `fine-tuned` and `loose` on the training people of "
        "MSR Action3D, and those of the frozen streams by cross-validation. "
        "Test data had a part in four choices. The prior of "
        "`fused` was weakened after a test on the eight topics. The epochs of `events` were raised after the test "
        "accuracy of a shorter training was known. The backbone of the captions' preset `pretrained` was chosen on the "
        "test clips. The test clips also choose the best worker alone, which favours that baseline.",
    ),
    "pictures": Tuning(
        "test data",
        "Nothing was tuned on the photos of the column `photos` and of x2. The noise of the teacher's sampling was "
        "chosen on Set5 and on the workload's three test photos.",
    ),
    "pictures.perceptual": Tuning(
        "test data",
        "Ten validation pairs chose the settings, but prototypes of the loss were compared on the test pairs.",
    ),
    "pictures.shipped": Tuning("test data", f"{_SET5} Nothing was tuned on the last 50 photos of BSD200."),
    "interpolation": Tuning("test data", "The method was tuned on these ten images. `pictures` scores it on others."),
    "batch_norms": Tuning("nothing to choose", "The first rule that was tried is the one in use."),
    "skew": Tuning(
        "test data",
        "The presets are unchanged, and their prototypes were compared on test data. Validation data of one seed chose "
        "the presets that end with sums, and FedProx's mu. The central worker has the same settings, and is not tuned.",
    ),
    "kinetics": Tuning(
        "test data",
        "Training clips chose the features, the frames and the weight of motion for few clips. But the prototype, and "
        "earlier runs with another weight, were scored on the test clips. These also choose the best worker alone.",
    ),
    "kinetics_captions": Tuning("validation data", "Both variants have the settings of `clip`, which favours it."),
    "pauses": Tuning("validation data", "They chose the codec. Training clips chose the thresholds of movement."),
    "stopped_runs": Tuning("nothing to choose"),
    "non_iid": Tuning(
        "test data", f"The `lr` of `fedadam` is the best of three. The other rules are untuned. {_NO_VALIDATION_CLIPS}"
    ),
    "continual": Tuning("test data", _UNRECORDED),
    "adaptation": Tuning("test data", _WASTE),
    "codecs": Tuning("test data", "The settings of `top-k` and of its runs were chosen on the test clips."),
    "published": Tuning(
        "test data",
        "Most settings follow published protocols, and the aggregation rules are untuned. No record says which data "
        "chose the others, so they count as chosen on the test data.",
    ),
    "private_accuracy": Tuning(
        "test data", f"The settings with privacy were chosen on parts of the training images. {_WASTE}"
    ),
    "private_workers": Tuning("test data", f"The clipping bound is untuned. {_NO_VALIDATION_CLIPS}"),
    "byzantine": Tuning("test data", _UNRECORDED),
    "paper_chip": Tuning(
        "test data", "The number of time steps was fitted to one of the paper's figures, the speed of VGG-16."
    ),
    "from_ann": Tuning("test data", _UNRECORDED),
}
"""By the name of the results file."""

"""Settings and presets of super-resolution."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from types import MappingProxyType
from typing import Annotated, ClassVar, Literal, TypeAlias

from neurofed.options.settings import NeverOpened
from workloads.backbone_constants import IMDN as IMDN  # noqa: PLC0414 (the folders import only the settings)
from workloads.backbone_constants import REAL_ESRGAN as REAL_ESRGAN  # noqa: PLC0414
from workloads.family import FamilySettings
from workloads.own_data import Layout
from workloads.pretrained.frozen import FrozenFile
from workloads.settings import Count, Epochs, NonNegative, Range, Rounds

PHOTOS = "shipped:photos"
"""The teacher, and the student that learned from it on clean images. They stand wherever a path is expected."""
STUDENTS = {2: "shipped:x2", 4: "shipped:x4"}
"""The upscalers with single spikes for clean and degraded images, by factor."""
FAST_NETWORKS = {2: "shipped:fast-x2", 4: "shipped:fast-x4"}
"""The networks with integer spikes that `neurofed upscale` uses by default, by factor."""
WeightsName: TypeAlias = Annotated[str, NeverOpened("shipped:")]
"""A shipped network, or the path of a file."""
_IMDN_FILE = FrozenFile("workloads.super_resolution.integer.source:plan_backbone")
_REAL_ESRGAN_FILE = FrozenFile("workloads.super_resolution.esrgan.source:plan_backbone")
UpsamplerName: TypeAlias = Literal["bicubic", "interpolation"]


@dataclass(frozen=True, kw_only=True)
class Settings(FamilySettings):
    """Settings for `--set workload.KEY=VALUE`. The defaults are those of the preset `small`."""

    family_list: ClassVar[str] = "workloads.super_resolution.families:FAMILIES"
    enlarges_images: ClassVar[bool] = True
    takes: ClassVar[Layout] = Layout(("images", "clips"), by_class=False)
    """Workers may bring photos and clips, in any folders, or pairs of small and large images."""

    family: Literal["unet", "photos", "fast", "pretrained", "perceptual"] = "unet"
    """The kind of network. The preset names it, and settings such as `backbone` switch to another one."""
    rounds: Rounds = 8
    """Number of federated rounds, unless the run sets another."""
    data: Literal["photos", "folder", "leaves", "text", "own"] = "photos"
    """`photos`: images in the packages scikit-image and scikit-learn (extra `images`). `folder`: those in `folder`.
    `leaves`: generated images. `text`: generated pages. `own`: each worker's own photos (`--data`)."""
    folder: str = ""
    """For data `folder`: a folder with the folders `train` and `test`."""
    images: Count = 12
    """For data `leaves` and `text`: number of training images."""
    patches: Count = 64
    """Number of training patches that are cut from each image."""
    own_patches: Count = 8
    """Number of patches that each epoch cuts from each of a worker's own photos, and from four frames of each clip."""
    size: Annotated[int, Range(16)] = 64
    """Rows and columns of a patch, in pixels of the original. Rounded down to a multiple of 8."""
    augment: bool = True
    """Whether patches are scaled, turned and mirrored at random. If not, the network can learn an orientation."""
    test_size: Annotated[int, Range(32)] = 256
    """Tests use the middle of an image, with this number of rows and columns. Smaller images are used whole."""
    test_images: Count = 16
    """Largest number of held-out photos that a worker tests on."""
    degradation: Literal["clean", "some-jpeg", "mixed", "shifted"] = "clean"
    """`clean`: bicubic. `some-jpeg`: the same, but some training patches also get JPEG, noise or blur. `mixed`: as in
    RealESRGAN. `shifted`: other blur, noise and JPEG on each worker. Pairs bring their own small images."""
    upsampler: UpsamplerName = "bicubic"
    """Method that enlarges the image first: bicubic, or the workload `interpolation`. The student then improves it."""
    integer_spikes: bool = False
    """Whether the network has one time step with many spikes. It has no teacher, and trains on its PSNR."""
    backbone: str = ""
    """A pretrained network, which is converted to integer spikes. `imdn` downloads IMDN, and with `perceptual`,
    `realesrgan` downloads Real-ESRGAN. Or its file or folder on the aggregator."""
    perceptual: bool = False
    """Whether the backbone is Real-ESRGAN, and trains for a sharp look instead of PSNR. It invents texture."""
    teacher: WeightsName = ""
    """Checkpoint of a teacher, or `shipped:photos`. Empty means the small one that comes with this package."""
    student: WeightsName = ""
    """File of a trained upscaler to start from, or a name such as `shipped:x4`. It must have this `width` and these
    `blocks`."""
    blocks: Annotated[int, Range(0)] = 0
    """Number of residual blocks. A network that has any takes no `hints`. 0 is the U-Net student."""
    bands: bool = False
    """Whether the student for photos also gets the energy of the finest detail, which shows noise and JPEG."""
    width: Annotated[int, Range(8)] = 32
    """Channels of the network. The U-Net has twice as many on its second level."""
    steps: Annotated[int, Range(1, 16)] = 4
    """Number of time steps of the spiking student."""
    regression: NonNegative = 1.0
    """Weight of the distance from the teacher's result."""
    truth: NonNegative = 0.0
    """Weight of the distance from the original. Useful if the teacher was not trained with this degradation."""
    psnr: NonNegative = 0.0
    """Weight of the PSNR against the original. Unlike `truth`, it counts faint and strong detail alike."""
    distillation: NonNegative = 0.0
    """Weight of the high-frequency score distillation."""
    adversarial: NonNegative = 0.0
    """Weight of the adversarial loss. With 0 no discriminator is trained."""
    time_aware: bool = True
    """Whether the discriminator gets the noise level."""
    reference: Literal["teacher", "student"] = "teacher"
    """What score distillation compares with. `student` is plain score distillation."""
    hints: NonNegative = 0.1
    """Weight of the distance from the teacher's features, in the first half of the rounds."""
    rate_target: Annotated[float, Range(0.0, 1.0)] = 0.15
    """Highest firing rate without a penalty."""
    rate_weight: NonNegative = 1.0
    """Weight of the penalty on higher firing rates."""
    optimizer: Literal["adam", "sgd", "muon"] = "adam"  # type: ignore[assignment]
    """Adam, stochastic gradient descent with momentum, or Muon. It is new in each round."""
    lr: NonNegative = 4e-3
    """Learning rate in the first round."""
    lr_schedule: Literal["constant", "cosine"] = "cosine"
    """With `cosine`, the learning rate falls to a tenth in the run's last round."""
    batch_size: Count = 16
    """Number of patches in a training batch."""
    local_epochs: Epochs = 2
    """Number of epochs that a worker trains in each round."""
    partition: Literal["image", "iid"] = "image"
    """`image`: each worker gets whole images. `iid`: each worker gets patches of all images."""

    @property
    def frozen_files(self) -> Mapping[str, FrozenFile]:
        """See `WorkloadTraits`."""
        return {"backbone": _REAL_ESRGAN_FILE if self.perceptual else _IMDN_FILE}

    @property
    def has_trained_start(self) -> bool:
        """See `WorkloadTraits`."""
        return bool(self.backbone or self.student)

    @property
    def needs_teacher_result(self) -> bool:
        """Whether a loss compares with the teacher's result, which takes all its steps for each patch."""
        return bool(self.regression or self.distillation)


PRESETS: Mapping[str, Settings] = MappingProxyType(
    {
        "small": Settings(),
        "full": Settings(distillation=1.0, adversarial=0.1),
        "photos": Settings(
            family="photos", teacher=PHOTOS, student=STUDENTS[4], width=48, blocks=4, bands=True,
            regression=0.0, psnr=1.0, hints=0.0, rate_weight=0.0,
            optimizer="muon", lr=1e-2, degradation="some-jpeg", augment=False, size=96, batch_size=1, patches=8,
            own_patches=1, rounds=20, local_epochs=1,
        ),
        "fast": Settings(
            family="fast", integer_spikes=True, student=FAST_NETWORKS[4], width=48, blocks=4,
            optimizer="muon", lr=8e-3, degradation="some-jpeg", augment=False, size=96, batch_size=1, patches=8,
            own_patches=1, rounds=20, local_epochs=1,
        ),
        "text": Settings(
            family="fast", data="text", images=40, integer_spikes=True, student=FAST_NETWORKS[4], width=48, blocks=4,
            optimizer="muon", lr=8e-3, augment=False, size=96, batch_size=1, patches=3, own_patches=1, rounds=12,
            local_epochs=1,
        ),
        "pretrained": Settings(
            family="pretrained", integer_spikes=True, backbone=IMDN,
            optimizer="muon", lr=8e-4, augment=False, size=96, batch_size=1, patches=8,
            own_patches=1, rounds=7, local_epochs=1,
        ),
        "perceptual": Settings(
            family="perceptual", perceptual=True, backbone=REAL_ESRGAN,
            optimizer="muon", lr=5e-4, degradation="mixed", augment=False, size=96, batch_size=1, patches=8,
            own_patches=1, rounds=7, local_epochs=1,
        ),
        "leaves": Settings(data="leaves"),
        "tiny": Settings(
            rounds=2, data="leaves", images=4, patches=8, size=32, test_size=48, width=8, steps=2, local_epochs=1,
            batch_size=8,
        ),
    }
)  # fmt: skip
"""`small` distils a teacher, and `full` adds the terms of TAD-SR. `photos`, `fast`, `text`, `pretrained` and
`perceptual` fine-tune. `tiny` is for tests: it takes seconds and learns little."""

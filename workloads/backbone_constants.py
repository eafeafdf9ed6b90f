"""Names and sizes of pretrained networks that both the settings of a workload and its families need."""

from typing import Final

HOG: Final = "hog"
"""The value of the setting `backbone` that needs no weights."""
COLOURS: Final = 3
"""With `fine_tune`, so many intervals of a clip are one image."""
PHOTO_SIDE: Final = 128
"""Rows and columns of an image in the preset `pretrained`."""
IMDN: Final = "imdn"
"""The published weights of IMDN. They are not shipped, but downloaded."""
REAL_ESRGAN: Final = "realesrgan"
"""The published weights of the small Real-ESRGAN, which are downloaded too."""
BINARY_RESNET: Final = "spiking_resnet18"
"""The value of the setting `model` that can start from pretrained weights."""
BLOCKS_PER_STAGE: Final = 2
"""The residual blocks in each of that network's four stages."""
BINARY_RESNET_WEIGHTS: Final = "timm/resnet18.tv_in1k"
"""Torchvision's weights. With binary spikes, they fine-tune much faster than those of the default backbone."""
RANDOM_WEIGHTS: Final = "random"
"""The value of the setting `weights` that names no file."""

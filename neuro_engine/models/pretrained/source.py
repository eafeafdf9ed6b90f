"""Finds the weights of a pretrained network: in a local file, or by name on the Hugging Face hub."""

from __future__ import annotations

import contextlib
import hashlib
import os
import re
from dataclasses import dataclass
from pathlib import Path

from neuro_engine.layer_names import prefix_errors
from neuro_engine.models.pretrained.header import MAX_XCLIP_BYTES, Header, read_header
from neuro_engine.models.pretrained.hub import WEIGHTS_FILE, fetch_file
from neuro_engine.models.pretrained.info import MAX_TEXT_LENGTH
from neuro_engine.models.pretrained.layout import find_prefix
from neuro_engine.models.pretrained.text_layout import MERGES_FILE
from neuro_engine.models.pretrained.xclip.layout import is_xclip_source
from neuro_engine.models.registry import InputSpec
from neuro_engine.nesting import parse_json

DEFAULT_BACKBONE = "timm/resnet18.a1_in1k"
CLIP_BACKBONE = "timm/resnet50_clip.openai"
XCLIP_BACKBONE = "microsoft/xclip-base-patch32"
CLIP_WEIGHTS_FILE = "open_clip_model.safetensors"
_SUFFIX = ".safetensors"
_PICKLE_SUFFIXES = (".pt", ".pth", ".bin", ".ckpt")  # "models/net.pt" is a path, and must not go to the hub
_HUB_NAME = re.compile(r"\w[\w.-]{0,95}/\w[\w.-]{0,95}", re.ASCII)
_PLAIN_RESNET = re.compile(r"resnet\d+|wide_resnet\d+_2")
_CLIP_NAME = re.compile(r".*/resnet\w+_clip\.\w+")
_CLIP_INPUT = InputSpec(3, 128, (0.48145466, 0.4578275, 0.40821073), (0.26862954, 0.26130258, 0.27577711))
IMAGENET_INPUT = InputSpec(3, 128, (0.485, 0.456, 0.406), (0.229, 0.224, 0.225))
_LICENCES = {  # by digest, so that a copy of the file has its licence too
    "80c49dee3da4822c009c5a7fe591e9223c5a2cfcf95a4067ca4dfb5a7b89c612": "Apache-2.0",  # timm/resnet18.a1_in1k
    "694f673df6520a3158624e8a89af086f59923ee4cd7436fe5bc3bc71d295ad81": "BSD-3-Clause",  # timm/resnet18.tv_in1k
    "773525d5821de224f8f30c33377b7a795d7863e08522698200d3217d3f2a41bb": "Apache-2.0",  # timm/resnet50.a1_in1k
    "da0baa37fb2211eee5729ab69ed587eb10d48f5b7076ceeed01552fc3d4cb4ee": "MIT",  # timm/resnet50_clip.openai
    "abf286e8cdd0612761c3e42d3a55eca998382dfa67a04a0f3fdcdfa4f150cdbb": "MIT",  # microsoft/xclip-base-patch32
}


@dataclass(frozen=True, slots=True)
class Source:
    """A file of pretrained weights on this machine.

    Attributes:
        name: the name on the hub, or the file's base name.
        path: the file.
        sha256: its digest.
        licence: its licence, or "unknown".
        input: the scaling of the network's input. That of a local file is ImageNet's, or CLIP's.
    """

    name: str
    path: Path
    sha256: str
    licence: str
    input: InputSpec


def is_pretrained_name(name: str) -> bool:
    """True for a name on the hub, OWNER/MODEL, and for the path of a safetensors file. Nothing is opened."""
    return name.endswith(_SUFFIX) or (_HUB_NAME.fullmatch(name) is not None and not name.endswith(_PICKLE_SUFFIXES))


def is_xclip_name(name: str) -> bool:
    """True for X-CLIP's name on the hub, and for a safetensors file with `xclip` in its name. Nothing is opened."""
    return name == XCLIP_BACKBONE or (name.endswith(_SUFFIX) and "xclip" in Path(name).name.lower())


def find_source(name: str) -> Source:
    """Find a local safetensors file, or the weights of a name on the hub, which are downloaded once.

    Raises:
        ValueError: if the name is neither, the hub cannot supply it, or the file is not a safetensors file.
    """
    if not is_pretrained_name(name):
        raise ValueError(f"expected a name on the hub, such as {DEFAULT_BACKBONE}, or a {_SUFFIX} file, got {name!r}")
    with prefix_errors(name):
        spec, licence = IMAGENET_INPUT, ""
        if name.endswith(_SUFFIX):
            path = Path(os.path.expanduser(name))  # noqa: PTH111 (never raises)
            _refuse_xclip(path)
        elif name == XCLIP_BACKBONE:
            raise ValueError("it is X-CLIP, not a ResNet; use --workload videos --preset kinetics")
        elif _CLIP_NAME.fullmatch(name):
            path = fetch_file(name, CLIP_WEIGHTS_FILE, CLIP_WEIGHTS_FILE)
        else:
            spec, licence = _parse_config(fetch_file(name, "config.json"))
            path = fetch_file(name, WEIGHTS_FILE)
        header = read_header(path)
        spec = _CLIP_INPUT if find_prefix(header.shapes) else spec
    return _describe_source(name, path, header, spec, licence)


def find_xclip_source(name: str = XCLIP_BACKBONE) -> Source:
    """`find_source` for a name that `is_xclip_name`. Only this source may be larger than `MAX_FILE_BYTES`."""
    with prefix_errors(name):
        if name == XCLIP_BACKBONE:
            path = fetch_file(name, WEIGHTS_FILE, max_file_bytes=MAX_XCLIP_BYTES)
        else:
            path = Path(os.path.expanduser(name))  # noqa: PTH111 (never raises)
        return _describe_source(name, path, read_header(path, MAX_XCLIP_BYTES), IMAGENET_INPUT)


def _refuse_xclip(path: Path) -> None:
    is_xclip = False
    with contextlib.suppress(ValueError):  # the caller names what else is wrong
        is_xclip = is_xclip_source(read_header(path, MAX_XCLIP_BYTES).shapes)
    if is_xclip:
        raise ValueError(f"it is X-CLIP, not a ResNet; name the file xclip{_SUFFIX}, and give it as frozen_backbone")


def _describe_source(name: str, path: Path, header: Header, spec: InputSpec, licence: str = "") -> Source:
    with path.open("rb") as stream:
        digest = hashlib.file_digest(stream, "sha256").hexdigest()
    licence = _LICENCES.get(digest) or licence or header.metadata.get("license") or "unknown"
    origin = path.name if name.endswith(_SUFFIX) else name
    return Source(_printable(origin), path, digest, _printable(str(licence)), spec)


def find_merges(source: Source) -> Path:
    """The file of a CLIP's tokenizer: on the hub, or beside a local file of weights.

    Raises:
        ValueError: if there is none.
    """
    if not source.name.endswith(_SUFFIX):
        return fetch_file(source.name, MERGES_FILE, MERGES_FILE)
    if not (path := source.path.with_name(MERGES_FILE)).is_file():
        raise ValueError(f"its tokenizer is missing; copy the model's {MERGES_FILE} into the same folder")
    return path


def _printable(text: str) -> str:
    return "".join(letter if letter.isprintable() else "?" for letter in text[:MAX_TEXT_LENGTH])


def _parse_config(path: Path) -> tuple[InputSpec, str]:
    """The input and the licence, if it is given, in timm's `config.json`."""
    try:
        config = parse_json(path.read_bytes())
        settings = config["pretrained_cfg"]
        if _PLAIN_RESNET.fullmatch(config["architecture"]):  # some variants have the same keys, but compute otherwise
            mean, std = (tuple(map(float, settings[key])) for key in ("mean", "std"))
            return InputSpec(3, IMAGENET_INPUT.size, mean, std), settings.get("license", "")
    except (ValueError, TypeError, KeyError):
        pass
    raise ValueError(
        f"only timm's plain ResNets and those of CLIP can be converted to spikes; choose one such as {DEFAULT_BACKBONE}"
    )

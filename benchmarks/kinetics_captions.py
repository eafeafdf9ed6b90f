"""Whether X-CLIP's video embedding improves the captions of `clip`. It takes about 35 CPU minutes.

The trial appends X-CLIP's embeddings of a clip and of a caption to CLIP's. They come from the publisher's towers in
float32, so a spiking tower would gain no more. Every third source video of msvd514's training clips validates, and
the test clips are not read. Both variants have the settings of `clip`. With --quick, the embeddings are random.
"""

from __future__ import annotations

import contextlib
import importlib
import shutil
import sys
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any
from unittest import mock

import torch
import torch.nn.functional as F
from safetensors.torch import load_file, save_file
from support.places import PEERS
from support.results import finish
from torch import Tensor

from benchmarks.pretrained.federation import open_work_folder
from benchmarks.real_video import captioning
from benchmarks.real_video.captioning import CaptionedSet
from benchmarks.support.ledger import Ledger, Row, make_parser
from neuro_engine.models.pretrained.source import IMAGENET_INPUT, XCLIP_BACKBONE
from neuro_engine.models.pretrained.xclip.layout import SIZE
from worker.memory import reuse_heap
from workloads.data.captions import join_words
from workloads.data.private.disk_cache import DiskCache
from workloads.own_data import CAPTIONS, OwnData
from workloads.readers.clips.joint import FrameReader
from workloads.readers.videos import read_frames
from workloads.video_captioning.datasets import CaptionSplits, open_source
from workloads.video_captioning.pretrained import embedding_task
from workloads.video_captioning.pretrained.embedding_model import EmbeddingCaptioner
from workloads.video_captioning.pretrained.features import FeatureReader, Features

CLIP, BOTH = "CLIP", "CLIP and X-CLIP"
_XCLIP_SIZE = 512


@dataclass(frozen=True)
class _JointReader:
    """Appends X-CLIP's embedding to that of each frame."""

    features: FeatureReader
    clip_size: int
    videos: Mapping[str, Tensor]

    @property
    def cache_key(self) -> str:
        return f"{self.features.cache_key} with X-CLIP"

    def __call__(self, path: Path) -> Features:
        features = torch.tensor(DiskCache.from_environment().read(path, self.features.cache_key, self.features)).float()
        others, frames = features.split([features.shape[1] - self.clip_size, self.clip_size], 1)
        joined = _join(frames.mean(0), self.videos[path.name])
        return torch.cat([others, joined.expand(len(others), -1)], 1).half().numpy()


def _name_captions(file_name: str) -> str:
    return f"captions of {file_name}"


def _join(first: Tensor, second: Tensor) -> Tensor:
    return F.normalize(torch.cat([F.normalize(first, dim=-1), F.normalize(second, dim=-1)], -1), dim=-1)


@contextlib.contextmanager
def _add_xclip(embeddings: Mapping[str, Tensor]) -> Iterator[None]:
    """Context manager: the preset `clip` has both embeddings."""

    class JointCaptioning(embedding_task.EmbeddingCaptioning):
        @property
        def _embedding_size(self) -> int:
            return super()._embedding_size + _XCLIP_SIZE

        def datasets(self, own: OwnData | None) -> CaptionSplits:
            self._reader = FeatureReader(self.settings, self.backbone.digest, self._compute_maps, self._embed)
            reader = _JointReader(self._reader, super()._embedding_size, embeddings)
            return open_source(self.settings, self.seed, own, reader)

        def embed_captions(self, index: int) -> Tensor:
            path, captions = self.data.train.find_path(index), self.data.train.captions(index)
            of_clip = torch.tensor(self._embeddings.read(path, captions, super()._embedding_size)).float()
            return _join(of_clip, embeddings[_name_captions(path.name)])

        def _create_network(self, words: int) -> EmbeddingCaptioner:
            info = self.backbone.converted.info
            return EmbeddingCaptioner(self.settings, info.channels(info.stages), words, self._embedding_size)

    with mock.patch.object(embedding_task, "EmbeddingCaptioning", JointCaptioning):
        yield


def _hold_out_sources(clips: CaptionedSet) -> CaptionedSet:
    """The training clips as a set of their own. The name of a clip is `SOURCE_START_END`."""
    files = sorted((clips.folder / "train").iterdir())
    held_out = sorted({file.name.rsplit("_", 2)[0] for file in files})[::3]
    folder = clips.folder.with_name("validated")
    names = {}
    for file in files:
        name = f"{'test' if file.name.rsplit('_', 2)[0] in held_out else 'train'}/{file.name}"
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy2(file, folder / name)
        names[f"train/{file.name}"] = name
    rows = [line.partition(",") for line in (clips.folder / CAPTIONS).read_text().splitlines()]
    (folder / CAPTIONS).write_text("".join(f"{names[name]},{text}\n" for name, _, text in rows if name in names))
    return replace(clips, folder=folder)


def _load_publishers_model() -> tuple[Any, Any]:
    sys.path.append(str(PEERS))
    hidden: dict[str, Any] = {"torchvision": None, "torchaudio": None}  # they do not load beside a torch for CPUs
    sys.modules.update(hidden)
    transformers = importlib.import_module("transformers")

    tokenizer = transformers.CLIPTokenizer.from_pretrained(XCLIP_BACKBONE)
    return transformers.XCLIPModel.from_pretrained(XCLIP_BACKBONE, use_kernels=False).eval(), tokenizer


@torch.no_grad()
def _embed(clips: CaptionedSet, file: Path, quick: bool) -> Row:
    """Store the embeddings of each clip, and those of a training clip's captions, by the name of its file."""
    train = clips.task.data.train
    texts = {train.find_path(n).name: list(map(join_words, train.captions(n))) for n in range(len(train))}
    paths = sorted(clips.folder.glob("t*/*"))
    if quick:
        videos = {path.name: torch.randn(_XCLIP_SIZE) for path in paths}
        captions = {name: torch.randn(len(some), _XCLIP_SIZE) for name, some in texts.items()}
    else:
        model, tokenizer = _load_publishers_model()
        mean, std = torch.tensor([IMAGENET_INPUT.mean, IMAGENET_INPUT.std])
        videos, captions = {}, {}
        for done, path in enumerate(paths, 1):
            frames = torch.tensor(read_frames(path, FrameReader().frames, SIZE, colour=True))
            pixels = ((frames / 255 - mean) / std).movedim(3, 1)
            videos[path.name] = model.get_video_features(pixels[None]).pooler_output[0]
            if path.name in texts:
                tokens = tokenizer(texts[path.name], padding=True, truncation=True, return_tensors="pt")
                captions[path.name] = model.get_text_features(**tokens).pooler_output
            print(f"embedded {done} of {len(paths)} clips", end="\r", flush=True)
    save_file(videos | {_name_captions(name): tensor for name, tensor in captions.items()}, file)
    return {"training_clips": len(texts), "validation_clips": len(paths) - len(texts)}


def main() -> None:
    """Run the benchmark."""
    options = make_parser(__doc__).parse_args()
    seeds = [0] if options.quick else [0, 1, 2]
    torch.set_num_threads(1)
    reuse_heap()  # as in a worker
    ledger = Ledger.open(options.keep)
    measured: dict[str, list[Row]] = {CLIP: [], BOTH: []}
    with open_work_folder(options.keep) as work:
        clips = _hold_out_sources(captioning.unpack(work, "clip", options.quick))
        file = work / "embeddings.safetensors"
        sizes = ledger.once({"variant": "embeddings"}, partial(_embed, clips, file, options.quick), needed=True)
        embeddings = load_file(file)
        for seed in seeds:
            train = partial(captioning.train, clips, seed, {}, work / "run", trace=False)
            measured[CLIP].append(ledger.once({"variant": CLIP, "seed": seed}, train, needed=True))
            with _add_xclip(embeddings):
                measured[BOTH].append(ledger.once({"variant": BOTH, "seed": seed}, train, needed=True))
    rows = {name: captioning.summarise(name, each) for name, each in measured.items()}
    rows[BOTH] |= captioning.compare_captions(measured[BOTH], measured[CLIP])
    finish("kinetics_captions", options, seeds, [*rows.values(), sizes], [], ("av",))


if __name__ == "__main__":
    main()

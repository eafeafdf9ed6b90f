"""The video files of a task on a backbone: a worker's private ones, or those of a published data set."""

from __future__ import annotations

from workloads.data.dataset import Labelled, Splits, file_splits
from workloads.dataset_task import parse_classes
from workloads.own_data import Decode, Example, OwnData
from workloads.settings import data_folder
from workloads.tclsta.data import videos
from workloads.tclsta.settings import Settings


def load_video_files(settings: Settings, own: OwnData | None, read: Decode) -> Splits[Labelled]:
    """The clips, as `read` returns them."""
    is_private = own is not None or settings.data == "own"
    folder = data_folder(settings.folder, settings.data, used=not is_private)
    if is_private:
        return file_splits(own, parse_classes(settings.classes), read)
    examples = []
    for split in ("test", "train"):
        classes, listed = videos.list_clips(settings.data, folder, split, settings.split)
        examples += [
            Example(str(clip.path.relative_to(folder)), classes[clip.label], split == "test", clip.group)
            for clip in listed
        ]
    clips = file_splits(OwnData(folder, examples), classes, read, partitioned=True)
    clips.test.video_files = [folder / example.path for example in examples if example.held_out]
    return clips

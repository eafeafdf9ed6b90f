"""Three boards collect and label clips as their cameras and pages do, and one of them then sees the night."""

from __future__ import annotations

import itertools
import statistics
import tempfile
from collections.abc import Iterable, Sequence
from datetime import datetime
from pathlib import Path

import numpy as np
from PIL import Image

import neurofed
from benchmarks.adaptation.scenes import darken_frame, shuffle
from benchmarks.pretrained.federation import describe_run
from benchmarks.support.boards import start_boards
from benchmarks.support.ledger import Row
from worker.page.labels import Labeller
from workloads.data.camera.crop import WHOLE_FRAME
from workloads.data.camera.limits import KEEP_MAX_FILES, UNLABELLED_FOLDER
from workloads.data.camera.snapshots import CLIP_ENDING, CameraFile, ClipFrame, encode_jpeg, write_clip
from workloads.data.camera.unlabelled import UnlabelledFolder
from workloads.readers.video_stream import import_av

_BOARDS = 3
_DAY_CLIPS = 20
_NIGHT_CLIPS = 10
"""Of each person. A board sees two people."""
_TEST_CLIPS = 32
_CLIP_EVERY_S = 5
_VISIT_EVERY_S = 3600


def measure_night_videos(actions: Path, preset: str, seed: int) -> Row:
    """Accuracy and unknown share on clips of other people, before and after 20 labels of the night."""
    rng = np.random.default_rng(seed)
    people = shuffle({Path(folder.name) for folder in actions.glob("train/*/*")}, seed)
    clips = [shuffle(actions.glob(f"train/*/{person}/*"), seed) for person in people]
    test = shuffle(actions.glob("test/*/*/*"), seed)[:_TEST_CLIPS]
    run = describe_run(preset, seed, {}, "tclsta")
    run.workers, run.rounds, run.new_examples = _BOARDS, 10_000, 2 * _NIGHT_CLIPS
    row = {}
    with tempfile.TemporaryDirectory() as temporary:
        folder = Path(temporary)
        for board in range(_BOARDS):
            _collect([own[:_DAY_CLIPS] for own in clips[board::_BOARDS]], folder / f"parts/worker-{board}", None)
        with start_boards(folder, {run.data: folder / "parts"}, _BOARDS) as boards:
            boards.train(run, "standing")
            _collect([own[-_NIGHT_CLIPS:] for own in clips[::_BOARDS]], folder / "parts/worker-0", rng)
            boards.await_rest("standing", 2)
        for name, round_number, noise in (("night_before", 1, rng), ("night", 2, rng), ("day", 2, None)):
            files = [folder / f"{name}-{number:02}{CLIP_ENDING}" for number in range(len(test))]
            for file, clip in zip(files, test, strict=True):
                file.write_bytes(_film(clip, noise))
            answers = neurofed.predict(files, run=f"standing@{round_number}", out=boards.runs)
            pairs = zip(answers, test, strict=True)
            row[f"{name}_accuracy"] = statistics.fmean(answer.label == _get_label(clip) for answer, clip in pairs)
            row[f"{name}_unknown"] = statistics.fmean(bool(answer.unknown) for answer in answers)
    return row


def _collect(visits: Iterable[Sequence[Path]], folder: Path, night_noise: np.random.Generator | None) -> None:
    """Each person comes once, and repeats an action before going on to the next."""
    waiting = UnlabelledFolder(folder / UNLABELLED_FOLDER, KEEP_MAX_FILES)
    labeller = Labeller(folder, lambda: None)
    for number, clips in enumerate(visits):
        times_s = itertools.count(number * _VISIT_EVERY_S, _CLIP_EVERY_S)
        for clip in sorted(clips):
            snapshot = CameraFile(_film(clip, night_noise), CLIP_ENDING, next(times_s), action_s=1.0)
            kept = waiting.add(snapshot, datetime.now().astimezone())
            assert kept is not None
            labeller.label([kept.name], _get_label(clip), known=[_get_label(clip)])


def _get_label(clip: Path) -> str:
    return clip.parents[1].name


def _film(clip: Path, night_noise: np.random.Generator | None) -> bytes:
    frames = []
    with import_av().open(str(clip)) as container:
        for frame in container.decode(video=0):
            image: Image.Image = frame.to_image()
            if night_noise:
                image = darken_frame(image, night_noise).convert("RGB")
            frames.append(ClipFrame(encode_jpeg(image), image.size, WHOLE_FRAME, frame.time, 0.0))
    return write_clip(frames)

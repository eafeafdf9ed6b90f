"""A continual run follows a changed scene in one training cycle: against a new run, and against a central ridge head.

Five boards run the preset `pretrained` as real processes. *Night*: they have 900 photos of waste, and then get 100
others, made grey, dim and noisy. *Another camera*: they have Office-31's `amazon`, and one then gets five `webcam`
photos of each class. Accuracies are on the test photos of both scenes. The central head is scikit-learn's, on the same
features and on all the boards' files, also those that they hold out. *Tracks*: they have 20 tracks of four traffic
signs as sessions; the other tracks of these signs should not be unknown. The classes of the waste and of `amazon` are
uneven, so a run balances them. The variants *unbalanced* repeat these two scenes with `class_sizes=even`.

*One board* with `--trust-aggregator` gets the files of the night, and so do three without it. *Night videos*: three
boards with `tclsta` have 120 Weizmann clips of six people, one of them then gets 20 night clips, and 32 clips of three
other people test the model. *Alerts* come from drawn answers. *Still scene*: a camera sends a photo with noise as
Motion JPEG, 640x480 at 10 frames a second; a change is an object of 32x32 pixels.

This takes about 15 CPU minutes. With --quick, only alerts and the night are measured, on digits with a tiny backbone.
"""

from __future__ import annotations

import re
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from itertools import chain
from pathlib import Path
from typing import cast

import torch
from sklearn.metrics import balanced_accuracy_score
from support.results import finish, must

from benchmarks.adaptation import scenes
from benchmarks.adaptation.alerts import measure_alerts
from benchmarks.adaptation.night_videos import measure_night_videos
from benchmarks.adaptation.one_board import measure_one_board
from benchmarks.adaptation.still_scene import measure_still_scene
from benchmarks.pretrained.features import read_features
from benchmarks.pretrained.federation import describe_run, open_work_folder, simulate, write_tiny_backbone
from benchmarks.pretrained.photos import Photos, PhotoSet
from benchmarks.pretrained.relu import score_ridge
from benchmarks.real_video import clip_sets
from benchmarks.support.boards import start_boards
from benchmarks.support.ledger import Ledger, Row, make_parser, mean_of, subtract, summarise
from workloads.class_sizes import EVEN
from workloads.image_classification.model import FeatureClassifier

NIGHT, CAMERA, TRACKS = "night", "another camera", "tracks"
ONE_BOARD, VIDEOS, ALERTS, STILL = "one board", "night videos", "alerts", "still scene"
_PRESET, _NIGHT_FRAMES = "pretrained", 100
_ONE_STATE = "1/homes/worker-0/neurofed/worker-0"
"""The state folder of the one board, which has its model."""
_TUTORIAL = Path(__file__).parents[2] / "docs/cameras.md"


def measure_change(change: scenes.Change, seed: int, settings: Mapping[str, str]) -> Row:
    """Both scenes' accuracies before and after a burst, after a new run on the same files, and of the central head."""
    new_run, standing = (describe_run(_PRESET, seed, settings) for _ in range(2))
    standing.rounds, standing.new_examples = 10_000, sum(map(len, change.added))
    with tempfile.TemporaryDirectory() as temporary:
        folder = Path(temporary)
        scenes.copy_photos(change.first, folder / "parts", "old-")
        with start_boards(folder, {standing.data: folder / "parts"}) as boards:
            models = {"before": boards.train(standing, "standing").model()}
            scenes.copy_photos(change.added, folder / "parts", "new-")
            models["burst"] = boards.await_rest("standing", 2).model()
            models["new_run"] = boards.train(new_run, "new").model()
    given = [(change.old, sorted(chain(*change.first))), (change.new, sorted(chain(*change.added)))]
    features = torch.cat([read_features(photos, photos.label(files), settings) for photos, files in given])
    labels, row = torch.cat([photos.label(files).labels for photos, files in given]), {}
    for scene, photos in (("old", change.old), ("new", change.new)):
        test = photos.list_test()
        test_features = read_features(photos, test, settings)
        for name, model in models.items():
            with torch.no_grad():
                answers = model(test_features[None]).argmax(1)
            row[f"{scene}_{name}"] = float((answers == test.labels).double().mean())
            row[f"{scene}_{name}_balanced"] = float(balanced_accuracy_score(test.labels, answers))
            row[f"{scene}_{name}_unknown"] = _measure_unknown(model, test_features)
        row[f"{scene}_central"] = score_ridge(features, labels, test_features, test.labels)
    return row


def measure_tracks(signs: PhotoSet, seed: int) -> Row:
    """The share of new tracks' images that are unknown after training on sessions."""
    with tempfile.TemporaryDirectory() as temporary:
        parts = Path(temporary, "parts")
        unseen = scenes.write_tracks(signs, parts, seed)
        model = simulate(describe_run(_PRESET, seed, {}), parts, Path(temporary, "run")).model()
    return {"unknown": _measure_unknown(model, read_features(signs, Photos(unseen, torch.empty(0)), {}))}


def _measure_unknown(model: torch.nn.Module, features: torch.Tensor) -> float:
    scores = cast(FeatureClassifier, model).statistics.unknown_scores(features)
    assert scores is not None
    return float((scores > 1).double().mean())


def count_lasting_commands(tutorial: str) -> int:
    """NeuroFed's commands that a tutorial leaves running. One in a loop counts for each turn."""
    count, turns = 0, 1
    for line in "".join(re.findall(r"```sh\n(.*?)```", tutorial, re.DOTALL)).replace("\\\n", "").splitlines():
        if loop := re.fullmatch(r"for \w+ in (.*); do", line):
            turns = len(loop[1].split())
        elif line == "done":
            turns = 1
        count += turns * bool(re.fullmatch(r"\s*neurofed .*&", line))
    return count


def list_targets(rows: Sequence[Row]) -> Iterator[Row]:
    """The targets, as means over the seeds. Counts are those of the worst seed."""

    def find_most(variant: str, name: str) -> float | None:
        return max((row[name] for row in rows if row["variant"] == variant), default=None)

    def differ(variant: str, name: str, other: str) -> float | None:
        return subtract(mean_of(rows, variant, name), mean_of(rows, variant, other))

    yield must("at night, the burst minus a new run", differ(NIGHT, "new_burst", "new_new_run"), ">=", -0.02)
    yield must("by day, accuracy lost in the burst", differ(NIGHT, "old_before", "old_burst"), "<=", 0.02)
    yield must("night frames that are still unknown", mean_of(rows, NIGHT, "new_burst_unknown"), "<=", 0.1)
    yield must("webcam, the burst minus the central head", differ(CAMERA, "new_burst", "new_central"), ">=", 0.03)
    yield must("amazon, accuracy lost in the burst", differ(CAMERA, "old_before", "old_burst"), "<=", 0.02)
    yield must("new tracks of signs that are unknown", mean_of(rows, TRACKS, "unknown"), "<=", 0.08)
    for scene, words in (("old", "by day"), ("new", "at night")):
        gap = differ(ONE_BOARD, f"{scene}_one", f"{scene}_three")
        yield must(f"{words}, the gap between one trusting board and three boards", gap and abs(gap), "<=", 0.01)
    yield must("night videos that stay unknown after 20 labels", mean_of(rows, VIDEOS, "night_unknown"), "<=", 0.15)
    yield must("most answers until the alert, if 30 % are unknown", find_most(ALERTS, "most_answers"), "<=", 200)
    yield must("alerts in 100,000 answers, if 5 % are unknown", find_most(ALERTS, "false_alerts"), "==", 0)
    yield must("CPU time for a still scene, over that without skipping", mean_of(rows, STILL, "cpu_ratio"), "<=", 0.5)
    yield must("changes of a still scene that are missed, of 50", find_most(STILL, "missed_changes"), "==", 0)
    commands = count_lasting_commands(_TUTORIAL.read_text().partition("## Try three cameras\n")[2].split("\n## ")[0])
    yield must("lasting commands for three camera boards and their aggregator, counted", commands, "<=", 4)


def main() -> None:
    """Run the benchmark."""
    parser = make_parser(__doc__)
    parser.add_argument("--only-cycles", action="store_true", help="measure only the night and the other camera")
    options = parser.parse_args()
    torch.set_num_threads(1)
    ledger, seeds = Ledger.open(options.keep), (0,) if options.quick else (0, 1, 2)
    with open_work_folder(options.keep) as work:
        settings = {"backbone": write_tiny_backbone(work), "size": "32"} if options.quick else {}
        day = PhotoSet.unpack("digits" if options.quick else "trashnet", work)
        for seed in seeds:
            night = scenes.plan_nightfall(day, _NIGHT_FRAMES, seed)
            ledger.once({"variant": NIGHT, "seed": seed}, partial(measure_change, night, seed, settings))
            ledger.once({"variant": ALERTS, "seed": seed}, partial(measure_alerts, 100_000, seed))
            if options.quick:
                continue
            office = PhotoSet.unpack("office31", work).folder
            camera = scenes.plan_new_camera(PhotoSet(office / "amazon"), PhotoSet(office / "webcam"), seed)
            ledger.once({"variant": CAMERA, "seed": seed}, partial(measure_change, camera, seed, settings))
            if options.only_cycles:
                continue
            for scene, change in ((NIGHT, night), (CAMERA, camera)):
                unbalanced = partial(measure_change, change, seed, {"class_sizes": EVEN})
                ledger.once({"variant": f"{scene}, unbalanced", "seed": seed}, unbalanced)
            signs = PhotoSet.unpack("gtsrb32", work)
            ledger.once({"variant": TRACKS, "seed": seed}, partial(measure_tracks, signs, seed))
            fleets = work / f"fleets-{seed}"
            ledger.once(
                {"variant": ONE_BOARD, "seed": seed}, partial(measure_one_board, night, fleets, seed), needed=True
            )
            watch = partial(measure_still_scene, fleets / _ONE_STATE, day.list_test().files, seed)
            ledger.once({"variant": STILL, "seed": seed}, watch)
            actions = clip_sets.unpack(clip_sets.ACTIONS, work)
            ledger.once({"variant": VIDEOS, "seed": seed}, partial(measure_night_videos, actions, _PRESET, seed))
    rows = ledger.everything()
    finish("adaptation", options, seeds, [*summarise(rows), *rows], list(list_targets(rows)), ("scikit-learn",))


if __name__ == "__main__":
    main()

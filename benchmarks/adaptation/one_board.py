"""One board that trusts its aggregator, against three that do not, on the same files."""

from __future__ import annotations

import shutil
from itertools import chain
from pathlib import Path

import torch

from benchmarks.adaptation import scenes
from benchmarks.pretrained.features import read_features
from benchmarks.pretrained.federation import describe_run
from benchmarks.support.boards import start_boards
from benchmarks.support.ledger import Row


def measure_one_board(change: scenes.Change, folder: Path, seed: int) -> Row:
    """Both scenes' accuracies after the burst. The boards' files stay in `folder`, under their number."""
    shutil.rmtree(folder, ignore_errors=True)
    first = sorted(chain(*change.first))
    added = sorted(chain(*change.added))
    row = {}
    for count, name, options in ((1, "one", ("--trust-aggregator", "--serve", "0")), (3, "three", ())):
        run = describe_run("pretrained", seed, {})
        run.workers, run.rounds, run.new_examples = count, 10_000, len(added)
        parts = folder / str(count) / "parts"
        scenes.copy_photos([first[n::count] for n in range(count)], parts, "old-")
        with start_boards(parts.parent, {run.data: parts}, count, options) as boards:
            boards.train(run, "standing")
            scenes.copy_photos([added[n::count] for n in range(count)], parts, "new-")
            model = boards.await_rest("standing", 2).model()
        for scene, photos in (("old", change.old), ("new", change.new)):
            test = photos.list_test()
            with torch.no_grad():
                answers = model(read_features(photos, test, {})[None]).argmax(1)
            row[f"{scene}_{name}"] = float((answers == test.labels).double().mean())
    return row

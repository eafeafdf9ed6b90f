"""Trains each row of the option pairs, and stores digests of its weights. The drill gives this file to pytest.

It runs in the release's folder and in this clone, so it uses only names that the tests of both have.
"""

import hashlib
import json
import os
import random
import shutil
from pathlib import Path
from types import SimpleNamespace

import pytest
from property import test_option_pairs as checks
from support import pairs

from drills.same_weights.changes import CHANGES, ReleasedModels
from neurofed.errors import ConfigError
from neurofed.privacy import discrete_gaussian
from server.privacy import noise

ORDER = json.loads(os.environ["SAME_WEIGHTS"])
ROWS_FILE, RECORDS = Path(ORDER["rows"]), Path(ORDER["records"])
RELEASE = ROWS_FILE.with_name("release")
spy, sources = checks.spy, checks.sources
assert Path(noise.__file__).is_relative_to(Path.cwd()), "the code of another folder would train"


def _list_rows():
    """The first side that runs, which is the release, chooses the rows for both."""
    if not ROWS_FILE.exists():
        lists = {
            "pairs": pairs.covering_array().rows,
            "new-class": pairs.list_new_class_rows(),
            "cycle": pairs.list_renewal_rows(),
            "clip": pairs.list_clip_rows(),
            "clip-captions": pairs.list_clip_caption_rows(),
            "motion": pairs.list_motion_rows(),
            "events": pairs.list_event_rows(),
            "upscalers": pairs.list_upscaler_rows(),
            "dp-examples": pairs.list_example_privacy_rows(),
            "video-backbone": pairs.list_video_backbone_rows("tclsta"),
            "caption-backbone": pairs.list_video_backbone_rows("video-captioning"),
            "resnet18": pairs.list_preset_rows("image-classification", "resnet18"),
            "resnet18-counts": pairs.list_preset_rows("image-classification", "resnet18-counts"),
            "last-sums": pairs.list_preset_rows("image-classification", "last sums"),
            "loose": pairs.list_preset_rows("tclsta", "loose"),
            "xclip": pairs.list_preset_rows("tclsta", "fused"),
        }
        rows = {f"{kind}.{index}": row for kind, rows in lists.items() for index, row in enumerate(rows)}
        ROWS_FILE.write_text(json.dumps(rows))
    return json.loads(ROWS_FILE.read_text())


def _digest(arrays):
    return {name: hashlib.sha256(array.tobytes()).hexdigest()[:12] for name, array in arrays.items()}


def _describe(saved):
    return {"model_round": saved.model_round, "model": _digest(saved.model), "memory": _digest(saved.memory)}


def _read_released_models(name):
    runs = json.loads((RELEASE / f"{name}.json").read_text()).get("runs", ())
    initial = [json.loads(line) for file in RELEASE.glob("sources.jsonl") for line in file.read_text().splitlines()]
    checkpoints = [saved["model"] for run in runs for saved in run["rounds"].values()]
    return ReleasedModels(checkpoints, [*initial, *(run["final"]["model"] for run in runs)], _digest)


@pytest.fixture
def runs(monkeypatch):
    """The runs that a test trains. Their secret noise is seeded, and the test of the pairs checks the rest."""
    recorded, train = [], checks.train

    def train_and_record(run, folder, spy):
        done = train(run, folder, spy)
        if folder.name.startswith("source"):  # an initial model trains only for the first row that needs it
            with (RECORDS / "sources.jsonl").open("a") as file:
                print(json.dumps(_digest(run.checkpoints.newest().model)), file=file)
        else:
            recorded.append(
                {
                    "updates": {
                        f"{number}/{worker}": _digest(arrays)
                        for number, updates in done.updates.items()
                        for worker, (arrays, _) in updates.items()
                    },
                    "rounds": {number: _describe(saved) for number, saved in done.checkpoints.items()},
                    "final": _describe(run.checkpoints.newest()),
                    "notes": list(done.snapshot.notes),
                }
            )
        return done

    monkeypatch.setattr(checks, "train", train_and_record)
    monkeypatch.setattr(checks, "assert_resumes_with_the_same_bits", lambda *_: None)
    monkeypatch.setattr(noise, "secrets", SimpleNamespace(token_bytes=bytes))
    monkeypatch.setattr(discrete_gaussian, "os", SimpleNamespace(urandom=random.Random(0).randbytes))
    return recorded


ROWS = _list_rows()


@pytest.mark.parametrize("name", [name for name in ORDER["without"] or ROWS if not (RECORDS / f"{name}.json").exists()])
def test_row(name, runs, spy, sources, tmp_path, monkeypatch):
    defaults = {factor: next(iter(levels)) for factor, levels in pairs.FACTORS.items()}  # for newer options
    row, kind = defaults | ROWS[name], name.partition(".")[0]
    for change in (ORDER["without"] or {}).get(name, ()):
        CHANGES[change].turn_off(monkeypatch, _read_released_models(name))
    # This model also has the errors of the host's solver, whose pixels differ from the release's
    monkeypatch.setitem(pairs.WORKLOADS["interpolation"], "private_scores", "false")
    if kind == "xclip":
        monkeypatch.setitem(pairs.FUSED_SETTINGS, "frozen_backbone", str(checks.write_tiny_xclip(tmp_path)))
    try:
        if kind == "new-class":
            checks.check_new_class(row, tmp_path, spy, sources)
        elif kind == "cycle":
            monkeypatch.setattr(checks, "list_renewal_rows", lambda: [row])
            checks.test_the_sums_of_a_burst_meet_each_option(tmp_path, spy)
        else:
            run, tests = checks.prepare(row, tmp_path)
            if run.initial:
                shutil.copytree(sources(row, spy)[0], tmp_path / "runs")
            checks.train(checks.new_run(tmp_path / "runs/pairs", run, tests), tmp_path, spy)
        record = {"runs": runs}
    except ConfigError as error:
        record = {"refused": str(error)}
    except AssertionError as error:  # how `train` reports a run that has failed
        record = {"failed": str(error)}
    (RECORDS / f"{name}.json").write_text(json.dumps(record))

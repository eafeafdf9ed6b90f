"""The check of `evaluate --data` on the gestures of MSR Action3D, for any way to start six workers."""

import json
import shutil

import pytest

from benchmarks.real_video.clip_sets import GESTURES, unpack
from benchmarks.sites.gestures import exchange_classes, list_named, write_sites
from neuro_engine.models.pretrained import DEFAULT_BACKBONE, find_source
from support.common import need

GESTURE_RUN = ("--workload=videos", "--preset=fine-tuned", "--rounds=1")
_PEOPLE = 10


def write_gesture_sites(work, sites):
    """Give each site the clips of one person. They are copies, because a container cannot follow links."""
    need("av", "video")
    try:
        unpack(GESTURES, work)
        find_source(DEFAULT_BACKBONE)
    except (ValueError, SystemExit) as error:
        pytest.skip(f"needs MSR Action3D and the Hugging Face hub: {error}")
    people = [work / f"person-{number}" for number in range(_PEOPLE)]
    write_sites(work, people, quick=False)
    for person, site in zip(people, sites, strict=False):
        shutil.copytree(person, site, copy_function=shutil.copyfile)


def check_gesture_sites(wrong, sixth, *, train, score_sites, join_sixth, score_sixth_locally):
    """`wrong` is a site's name and folder. Both functions that score take options, and return the command's output."""
    name, folder = wrong
    pair = sorted(folder.iterdir())[0:8:7]
    exchange_classes(*pair)
    train("first")
    assert list_named(json.loads(score_sites("--run=first", "--json"))) == {name: [path.name for path in pair]}

    exchange_classes(*pair)
    train("corrected")
    join_sixth()
    runs = ("--run=first", "--run=corrected")
    compared = json.loads(score_sites(*runs, "--json"))
    assert (len(compared["sites"]), list_named(compared)) == (6, {})
    (scores,) = (site["scores"] for site in compared["sites"] if site["site"] == sixth)
    for remote, run in zip(scores, runs, strict=True):
        local = json.loads(score_sixth_locally(run, "--json"))
        figures = remote["examples"], remote["score"], remote["interval"]
        assert figures == (local["examples"], local["accuracy"], local["accuracy_interval"])

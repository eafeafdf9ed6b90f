"""The check of `evaluate --data` on the gestures of MSR Action3D, for any way to start six workers."""

import json
import shutil

import pytest

from neuro_engine.models.pretrained import DEFAULT_BACKBONE, find_source

GESTURE_RUN = ("--workload=videos", "--preset=fine-tuned", "--rounds=1")
_PEOPLE = 10


def _import_benchmark():
    return pytest.importorskip("benchmarks.sites.gestures", reason="needs the packages of `make .venv/bench`")


def write_gesture_sites(work, sites):
    """Give each site the clips of one person. They are copies, because a container cannot follow links."""
    people = [work / f"person-{number}" for number in range(_PEOPLE)]
    try:
        _import_benchmark().write_sites(work, people, quick=False)
        find_source(DEFAULT_BACKBONE)
    except (ValueError, SystemExit) as error:
        pytest.skip(f"needs MSR Action3D and the Hugging Face hub: {error}")
    for person, site in zip(people, sites, strict=False):
        shutil.copytree(person, site, copy_function=shutil.copyfile)


def check_gesture_sites(wrong, sixth, *, train, score_sites, join_sixth, score_sixth_locally):
    """`wrong` is a site's name and folder. Both functions that score take options, and return the command's output."""
    benchmark = _import_benchmark()
    name, folder = wrong
    pair = sorted(folder.iterdir())[0:8:7]
    benchmark.exchange_classes(*pair)
    train("first")
    named = benchmark.list_named(json.loads(score_sites("--run=first", "--json")))
    assert named == {name: [path.name for path in pair]}

    benchmark.exchange_classes(*pair)
    train("corrected")
    join_sixth()
    runs = ("--run=first", "--run=corrected")
    compared = json.loads(score_sites(*runs, "--json"))
    assert (len(compared["sites"]), benchmark.list_named(compared)) == (6, {})
    (scores,) = (site["scores"] for site in compared["sites"] if site["site"] == sixth)
    for remote, run in zip(scores, runs, strict=True):
        local = json.loads(score_sixth_locally(run, "--json"))
        figures = remote["examples"], remote["score"], remote["interval"]
        expected = local["examples"], local["accuracy"], local["accuracy_interval"]
        assert figures == expected, f"{run}: the site has {figures}, and the local evaluation {expected}"

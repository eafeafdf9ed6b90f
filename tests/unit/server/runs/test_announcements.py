"""A run gets a score if its workers' data allow one, and says beforehand what it will lack."""

from types import SimpleNamespace

import numpy as np
import pytest
from click.testing import CliRunner
from support.folders import CLASSES, write_image

import neurofed
from neurofed.cli import cli
from neurofed.v1.control_pb2 import RunSpec
from neurofed.v1.fleet_pb2 import HELD_OUT_ALWAYS, HELD_OUT_NONE, HELD_OUT_ON_REQUEST, DataOffer
from server.runs.announcements import list_announcements
from workloads.own_data import is_held_out

HELD, KEPT = ([f"p{n}" for n in range(50) if is_held_out(f"p{n}") == side] for side in (True, False))


def announce(*offers, has_test_data=False, **options):
    options = {"workload": "tclsta", "preset": "fine-tuned", "workers": len(offers), **options}
    workers = [SimpleNamespace(name=str(n), data={"own": DataOffer(**offer)}) for n, offer in enumerate(offers)]
    found = list_announcements(RunSpec(data="own", **options), workers, has_test_data=has_test_data)
    return {one.kind: one.text for one in found}


def test_a_missing_score_is_announced_only_if_it_is_certain():
    none = {"held_out": HELD_OUT_NONE}
    assert "--data own=FOLDER" in announce(none, none)["no-score"]
    assert "withholds" in announce({}, privacy="dp-examples")["no-score"]
    for other in ({}, {"held_out": HELD_OUT_ON_REQUEST}, {"held_out": HELD_OUT_ALWAYS}):
        assert "no-score" not in announce(none, other)
    assert "no-score" not in announce(none, workers=2)
    assert "no-score" not in announce(none, has_test_data=True)


def test_missing_sums_are_announced_with_their_remedy():
    wary, trusting = {"trusts_aggregator": False}, {"trusts_aggregator": True}
    assert announce(wary, trusting)["no-sums"].startswith("The run gets no head refit")
    assert announce({})["no-sums"].startswith("Unless")
    assert "--strategy median" in announce(wary, wary, wary, strategy="median")["no-sums"]
    assert "--trust-aggregator" in announce(wary, workload="image-classification", preset="traffic-signs")["no-sums"]
    assert announce(trusting) == announce(wary, wary, wary) == announce(wary, preset="small") == {}
    assert announce(wary, initial="earlier") == announce(wary, settings={"start": "random"}) == {}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("people", "held_out"),
    [
        ({"worker-0": KEPT[:3]}, [4]),
        ({"worker-0": KEPT[:2]}, [0]),
        ({"worker-0": KEPT[:3], "test": KEPT[3:4]}, [0]),
        ({"worker-0": KEPT[:3], "worker-1": [HELD[0], *KEPT[3:5]]}, [0, 4]),
    ],
)
def test_one_of_three_people_is_held_out_if_nothing_else_gives_a_score(tmp_path, people, held_out):
    rng = np.random.default_rng(0)
    folders = [tmp_path / "own" / part / label / one for part in people for one in people[part] for label in CLASSES]
    for folder in folders:
        folder.mkdir(parents=True)
        for name in "ab":
            write_image(folder / name, folder.parent.name, rng, side=16)
    options = f"--workload image-classification --preset tiny --rounds 2 --processes 1 --workers {len(held_out)}"
    done = CliRunner().invoke(cli, f"simulate {options} --run-id r --out {tmp_path} --data {tmp_path}/own")
    assert done.exit_code == 0, done.output
    report = neurofed.open_run(tmp_path / "r").report
    assert [worker["held_out"] for worker in report["data"]["workers"]] == held_out
    has_score = any(held_out) or "test" in people
    assert bool(report["summary"]["score"]) == has_score
    assert ("gets no score" in done.output.partition("round 1/2")[0]) != has_score

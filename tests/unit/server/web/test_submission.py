"""What is known about a run before it starts."""

from __future__ import annotations

import asyncio
import json
from pathlib import Path

import pytest
from support.browser import written_run

from neurofed.errors import ConfigError
from neurofed.options import spec
from neurofed.v1 import control_pb2 as c
from neurofed.v1 import monitor_pb2 as m
from neurofed.v1.fleet_pb2 import DataOffer
from server.flower_runtime.app import new_run
from server.web.run_settings import describe_submission
from server.web.submission import Estimator, find_similar_run, read_spec


def entry(folder: Path, run_id: str, preset: str, *walls_s: float | None) -> c.RunEntry:
    """A finished run with its report."""
    (folder / run_id).mkdir()
    report = {"preset": preset, "workers": 5, "rounds": [{"wall_s": wall_s} for wall_s in walls_s]}
    (folder / run_id / "report.json").write_text(json.dumps(report))
    return c.RunEntry(run_id=run_id, workload="video-classification", state=c.RUN_STATE_STOPPED)


def test_the_duration_of_the_newest_run_of_the_same_kind(tmp_path: Path) -> None:
    entries = [
        c.RunEntry(run_id="gone", workload="video-classification", state=c.RUN_STATE_FAILED),
        entry(tmp_path, "other", "tiny", 1.0),
        entry(tmp_path, "unfinished", "small", None),
        entry(tmp_path, "alike", "small", 20.0, 40.0, None),
        entry(tmp_path, "older", "small", 1.0),
    ]
    assert find_similar_run(spec.default_spec(), entries, tmp_path) == {"run_id": "alike", "round_s": 30.0}
    assert find_similar_run(spec.default_spec(), entries[:3], tmp_path) is None


@pytest.mark.slow
def test_each_caller_gets_its_estimate_and_a_withdrawn_one_holds_up_nobody() -> None:
    async def scenario() -> list[int]:
        estimator = Estimator()
        bodies = (b"{}", b'{"preset": "tiny", "rounds": 7}', b'{"preset": "tiny", "rounds": 8}')
        withdrawn, *others = (asyncio.create_task(estimator.estimate(read_spec(body))) for body in bodies)
        await asyncio.sleep(0.2)
        withdrawn.cancel()
        with pytest.raises(ConfigError, match="nobody"):
            await estimator.estimate(read_spec(b'{"workload": "nobody"}'))
        return [found["rounds"] for found in await asyncio.gather(*others)]

    assert asyncio.run(scenario()) == [7, 8]


def test_the_initial_model_decides_before_the_data(tmp_path: Path) -> None:
    earlier = c.RunSpec(workload="image-classification", preset="tiny")
    written_run(tmp_path, "first", [m.RunSubmitted(run_id="first", spec=earlier)])
    offers = [DataOffer(name="own", kind="images", examples=9, classes=["a", "b"])] * 2
    run = read_spec(b'{"data": "own", "initial": "first@best"}', offers, tmp_path)
    assert (run.workload, run.preset, run.workers) == ("image-classification", "tiny", 2)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("body", "automatic"),
    [
        ({"workload": "tclsta", "preset": "fused", "data": "own"}, ["codec.down"]),
        ({"workload": "tclsta", "preset": "fused", "data": "own", "set": ["codec.down=dense"]}, []),
        (
            {"workload": "image-classification", "set": ["workload.partition=dirichlet"]},
            ["workload.min_partition_size"],
        ),
        (
            {
                "workload": "image-classification",
                "set": ["workload.partition=dirichlet", "workload.min_partition_size=3"],
            },
            [],
        ),
    ],
)
def test_a_setting_that_the_submission_has_added_is_no_change(tmp_path, body, automatic):
    new_run(tmp_path / "run", read_spec(json.dumps(body).encode())).log.close()
    described = describe_submission(tmp_path / "run")
    assert described["automatic"] == automatic
    assert described["set"]

"""What is known about a run before it starts."""

from __future__ import annotations

import asyncio
import json
from pathlib import Path

import pytest

from neurofed.errors import ConfigError, RunStateError
from neurofed.options import spec
from neurofed.v1 import control_pb2 as c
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
def test_an_estimate_in_another_process_gives_way_to_the_next() -> None:
    async def scenario() -> tuple[dict[str, object], BaseException]:
        estimator = Estimator()
        first = asyncio.create_task(estimator.estimate(read_spec(b"{}")))
        await asyncio.sleep(0.2)
        found = await estimator.estimate(read_spec(b'{"preset": "tiny", "rounds": 7}'))
        (replaced,) = await asyncio.gather(first, return_exceptions=True)
        assert isinstance(replaced, BaseException)
        with pytest.raises(ConfigError, match="nobody"):
            await estimator.estimate(read_spec(b'{"workload": "nobody"}'))
        return found, replaced

    found, replaced = asyncio.run(scenario())
    assert found["rounds"] == 7
    assert isinstance(replaced, RunStateError)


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

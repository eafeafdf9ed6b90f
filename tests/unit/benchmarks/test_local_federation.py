import pytest

from benchmarks.support.rounds import LocalFederation
from neurofed.v1.control_pb2 import RunSpec
from workloads.tclsta import WORKLOAD
from workloads.tclsta.two_streams.task import Tclsta


@pytest.mark.slow
def test_a_round_in_this_process_averages_what_workers_return():
    settings = {"train_clips": "24"}
    run = RunSpec(workload="tclsta", preset="tiny", settings=settings)
    task = Tclsta(WORKLOAD.settings("tiny", settings), 0)
    federation = LocalFederation(run, task, task.settings.rounds, workers=3)
    before = federation.initial
    after = federation.train(before, 2, 2)
    changed = {name for name, value in after.items() if (value != before[name]).any()}
    assert {"heads.static.temporal.out.weight", "heads.motion.temporal.out.weight"} <= changed
    assert all(".temporal." in name for name in changed), "what all workers left alone keeps its bits in the mean"

"""Running out of memory ends with advice."""

import os
import signal

import pytest
import torch

import neurofed.cli
from neurofed.client import AggregatorClient
from neurofed.errors import UnfitError, UnreachableError
from neurofed.local_fleet import LocalFleet

pytestmark = pytest.mark.e2e


@pytest.mark.slow
def test_a_run_says_that_its_aggregator_was_killed(tmp_path):
    def lose_aggregator():
        with LocalFleet("127.0.0.1:0", tmp_path, tmp_path, ()) as fleet, AggregatorClient(fleet.address) as client:
            os.kill(fleet._aggregator, signal.SIGKILL)
            client.runs()

    with pytest.raises(UnreachableError, match="If memory was full, use a smaller"):
        lose_aggregator()


def test_a_command_whose_allocation_fails_prints_one_line(monkeypatch, capsys):
    monkeypatch.setattr(neurofed.cli, "cli", lambda **_: torch.empty(1 << 58))
    with pytest.raises(SystemExit) as end:
        neurofed.cli.main()
    assert end.value.code == UnfitError.exit_code
    assert capsys.readouterr().err.startswith("neurofed: out of memory: use smaller")

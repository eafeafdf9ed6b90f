"""A little of `drills.chaos`: kills and cuts that a run outlives with its very weights, a liar it does without."""

from __future__ import annotations

import random
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

import pytest
from drills.chaos import cuts, lies
from drills.chaos.liar import REPLAYED
from support.processes import fork
from support.testbed import kills, processes
from support.testbed.processes import Fleet

from neurofed.transport.transfer import WINDOW_BYTES

pytestmark = pytest.mark.e2e


class _Child(processes.ChildProcess):
    """Forked from a process that has imported torch."""

    def __init__(self, arguments: Sequence[str], log: Path, environment: Mapping[str, str]) -> None:
        self.log = log
        module, *options = arguments
        self._process = fork(*options, folder=log.parent, output=log, module=module, environment=environment)


@pytest.fixture(scope="module")
def fleet(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Fleet]:
    with pytest.MonkeyPatch.context() as patched:
        patched.setattr(processes, "ChildProcess", _Child)
        with Fleet(tmp_path_factory.mktemp("fleet"), 2) as fleet:
            yield fleet


@pytest.fixture(scope="module")
def known(fleet: Fleet) -> kills.ReferenceRun:
    return kills.train_reference(fleet, "undisturbed", kills.short_rounds(fleet, 12))


@pytest.mark.slow
def test_a_killed_aggregator_goes_on(fleet: Fleet, known: kills.ReferenceRun) -> None:
    row = kills.aggregator_kills(fleet, 2, random.Random(0), known)
    assert (row["count"], row["survived"]) == (2, 2)


@pytest.mark.slow
def test_a_killed_worker_comes_back(fleet: Fleet, known: kills.ReferenceRun) -> None:
    row = kills.worker_kills(fleet, 1, random.Random(0), known)
    assert (row["finished"], row["equal"]) == (1, 1)


@pytest.mark.slow
def test_a_cut_transfer_goes_on_where_it_was(fleet: Fleet) -> None:
    row = cuts.cut_links(fleet, 3, random.Random(0), model_bytes=12_000_000)
    assert (row["count"], row["uploads_cut"], row["equal"]) == (3, 2, 1)
    assert row["sent_twice_most"] <= WINDOW_BYTES


@pytest.mark.slow
def test_a_liar_is_told_of_and_done_without(fleet: Fleet) -> None:
    rows = lies.run_malicious_workers(fleet, ("not finite", REPLAYED))
    assert all(row["met"] for row in rows), rows

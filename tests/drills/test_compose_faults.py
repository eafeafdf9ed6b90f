"""What happens to six containers in the field: they are killed, cut off, stalled, slowed down and restarted."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterator
from typing import Any

import pytest
from support.docker import (
    Compose,
    list_joined,
    need_engine,
    start_project,
    wait_until,
)

from drills.container_faults import LONG
from neurofed.cluster import faults
from neurofed.cluster.federation import ContainerFederation, ContainerStatus

PROJECT = "neurofed-faults"

pytestmark = pytest.mark.timeout(900)


@pytest.fixture(scope="module")
def engine() -> Any:
    return need_engine()


@pytest.fixture(scope="module")
def compose(engine: Any, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Compose]:
    with start_project(engine, PROJECT, tmp_path_factory.mktemp("compose"), 5) as compose:
        yield compose


@pytest.fixture
def federation(compose: Compose) -> ContainerFederation:
    return compose.wait_for_workers(5)


def _worker(federation: ContainerFederation, name: str) -> ContainerStatus:
    return next(row for row in federation.status() if row.worker == name)


def _states(container: Any) -> set[str]:
    """What the kernel says of the container's processes, one letter each: T is stopped."""
    return {state[0] for _, state in container.top(ps_args="-o pid,stat")["Processes"]}


def test_a_killed_worker_comes_back_by_its_name_and_the_run_ends(
    engine: Any, compose: Compose, federation: ContainerFederation
) -> None:
    compose.submit("killed", *LONG, "--rounds", "8")
    compose.wait_for("killed", "task_progress")
    faults.kill(federation.worker("worker-2"))
    assert compose.cli("pause", "killed").returncode == 0, "a slow machine's worker would miss the last round"
    compose.wait_for("killed", "run_paused")
    wait_until(lambda: _worker(federation, "worker-2").restarts >= 1, "its new start")
    wait_until(lambda: "worker-2" in list_joined(federation), "worker-2")
    assert compose.cli("resume", "killed").returncode == 0
    compose.finish("killed")
    assert compose.count_updates("killed")[-1] == 5, "who came back takes part again"
    assert {row.worker for row in federation.status() if row.worker} == {f"worker-{k}" for k in range(1, 6)}


def test_who_is_cut_off_is_lost_within_15_s_and_takes_part_again_later(
    engine: Any, compose: Compose, federation: ContainerFederation
) -> None:
    begun_s = time.monotonic()
    with faults.cut_network(engine, federation.worker("worker-3")):
        cut_s = time.monotonic()
        wait_until(lambda: "worker-3" not in list_joined(federation), "the loss of worker-3", 15.0)
        faults.wait_with_countdown(30.0 - (time.monotonic() - cut_s), lambda _: None)
    assert time.monotonic() - begun_s >= 30.0
    wait_until(lambda: "worker-3" in list_joined(federation), "worker-3")
    compose.submit("after-cut", "--rounds", "1")
    compose.finish("after-cut")
    assert compose.count_updates("after-cut") == [5]


def test_a_stalled_worker_is_not_waited_for_beyond_the_deadline(
    engine: Any, compose: Compose, federation: ContainerFederation
) -> None:
    compose.submit("stalled", *LONG, "--min-workers", "4", "--round-timeout-s", "60")
    compose.wait_for("stalled", "task_progress")
    container = federation.worker("worker-4")
    with faults.pause_processes(container):
        assert "T" in _states(container), "its processes stand still"
        compose.finish("stalled")
    assert "T" not in _states(container)
    assert compose.count_updates("stalled")[-1] == 4
    wait_until(lambda: "worker-4" in list_joined(federation), "worker-4")


def test_a_killed_aggregator_goes_on_with_the_weights_it_would_have_had(
    engine: Any, compose: Compose, federation: ContainerFederation
) -> None:
    compose.submit("whole", *LONG)
    compose.finish("whole")
    compose.submit("resumed", *LONG)
    compose.wait_for("resumed", "checkpoint_written")
    faults.kill(engine.containers.get(f"{PROJECT}-aggregator-1"))
    compose.finish("resumed")
    assert len(compose.events("resumed", "run_started")) == 2, "it was resumed"
    assert compose.digests("resumed") == compose.digests("whole")


def test_maintenance_in_a_run_does_not_change_its_weights(
    compose: Compose, federation: ContainerFederation, monkeypatch: pytest.MonkeyPatch
) -> None:
    compose.submit("maintained", *LONG)
    compose.wait_for("maintained", "task_progress")
    assert compose("down").returncode == 0
    monkeypatch.setenv("NEUROFED_WORKER_MEMORY", "900m")
    up = compose("up", "--detach", "--no-build", "--wait", timeout=600)
    assert up.returncode == 0, up.stderr
    compose.finish("maintained")
    assert len(compose.events("maintained", "run_started")) == 2, "it was resumed"
    assert compose.digests("maintained") == compose.digests("whole")


@contextlib.contextmanager
def _one_more(engine: Any, federation: ContainerFederation, **options: Any) -> Iterator[Any]:
    """A container like a worker's, `worker-99`, that nothing starts again."""
    labels = {**federation.worker("worker-1").labels, "com.docker.compose.container-number": "99"}
    container = engine.containers.run(
        "neurofed-worker", name=f"{PROJECT}-worker-99", labels=labels, tmpfs={"/tmp": ""}, network=f"{PROJECT}_fleet",
        environment={"NEUROFED_INSECURE": "1"}, detach=True, **options,
    )  # fmt: skip
    try:
        yield container
    finally:
        container.remove(force=True)


def test_a_worker_without_memory_enough_is_told_of(engine: Any, federation: ContainerFederation) -> None:
    # The engine can miss the kernel's report if the container ends with it: see `ContainerStatus.state`
    lingering = ["sh", "-c", "entrypoint worker; code=$?; sleep 5; exit $code"]
    with _one_more(engine, federation, entrypoint=lingering, mem_limit="48m", memswap_limit="48m") as container:
        assert container.wait(timeout=120)["StatusCode"] == 137
        assert _worker(federation, "worker-99").state == "out of memory"


def test_a_worker_that_was_killed_for_good_is_told_of(engine: Any, federation: ContainerFederation) -> None:
    with _one_more(engine, federation, entrypoint=["sleep", "900"]) as container:
        assert _worker(federation, "worker-99").state == "running"
        container.kill()
        container.wait(timeout=120)
        assert _worker(federation, "worker-99").state == "killed"


def test_a_worker_on_2_mbit_takes_part(engine: Any, compose: Compose, federation: ContainerFederation) -> None:
    with faults.limit_bandwidth(engine, federation.worker("worker-5"), 2000):
        compose.submit("slow", "--rounds", "2")
        compose.finish("slow")
    assert compose.count_updates("slow") == [5, 5]


def test_a_worker_on_a_trickle_is_left_behind_at_the_deadline(
    engine: Any, compose: Compose, federation: ContainerFederation
) -> None:
    with faults.limit_bandwidth(engine, federation.worker("worker-5"), 8):
        # an update of this preset has some 100 kB, more than a minute and a half of such a link
        slow = ("--preset", "small", "--rounds", "1", "--min-workers", "4", "--round-timeout-s", "60")
        compose.submit("trickle", *slow)
        compose.finish("trickle")
    assert compose.count_updates("trickle") == [4]
    wait_until(lambda: "worker-5" in list_joined(federation), "worker-5")

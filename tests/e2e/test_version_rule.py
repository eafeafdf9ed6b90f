"""Peers of another minor version are refused, listed and waited for. The old side is the real code of 0.9."""

import json

import grpc
import pytest
from PIL import Image
from sklearn.datasets import load_digits
from support.fleet import ScriptedWorker
from support.releases import unpack_release
from support.testbed.processes import free_port

from neurofed import __version__
from neurofed.client import AggregatorClient

pytestmark = [pytest.mark.e2e, pytest.mark.slow]

REFUSAL = f"has neurofed 0.9.0, but the aggregator has {__version__}: on a board, paste the output of `"


def write_digits(folder):
    digits = load_digits(n_class=2)
    for number in range(40):
        file = folder / str(digits.target[number]) / f"{number}.png"
        file.parent.mkdir(parents=True, exist_ok=True)
        Image.fromarray((digits.images[number] * 15).astype("uint8")).save(file)


def end(*processes):
    for process in processes:
        process.terminate()
        process.wait()


def list_workers(federation):
    with AggregatorClient(federation.address) as client:
        return {worker.name: worker for worker in client.workers()}


def refuse(address, name):
    with ScriptedWorker(address, name) as old, pytest.raises(grpc.RpcError, match="FAILED_PRECONDITION"):
        old.join(version="0.9.0")


def test_each_side_of_0_9_is_refused_and_its_board_keeps_predicting(federation, tmp_path_factory, monkeypatch):
    monkeypatch.setenv("NEUROFED_KERNELS", "reference")  # else the old version compiles its own
    old, port = unpack_release("0.9.0", tmp_path_factory.mktemp("old")), free_port()
    write_digits(federation.folder / "digits")

    def start_board(source):
        options = ("--name=board", "--threads=1", "--state-dir=state", "--data=own=digits", f"--serve={port}")
        return federation.start("worker", "join", federation.address, *options, source=source)

    def run_old(*arguments):
        command = federation.start(*arguments, "--address", federation.address, source=old)
        return command.wait(100), federation.log_of(command)

    def predict():
        done = federation.command("predict", "digits/0/0.png", "--worker", f"127.0.0.1:{port + 1}", "--json")
        return json.loads(done.stdout)["classes"] if done.returncode == 0 else None

    server = federation.start_server("--out", "runs", source=old)
    board = start_board(old)
    run = ("--workload=image-classification", "--preset=tiny", "--data=own", "--workers=1", "--rounds=2")
    assert run_old("submit", *run, "--new-examples=1", "--run-id=r")[0] == 0
    federation.wait_for("r", "run_paused")
    federation.wait_until(lambda: '"run": "r"' in run_old("workers", "--json")[1], "the board's model")
    answer = predict()
    assert answer

    too_new = federation.command("workers", "--address", federation.address)
    assert (too_new.returncode, "has 0.9 or older" in too_new.stderr) == (23, True), too_new.stderr
    too_new = federation.command("worker", "join", federation.address, "--name=new")
    assert (too_new.returncode, "or update the aggregator" in too_new.stderr) == (23, True), too_new.stderr

    end(server)
    federation.start_server("--out", "runs", listen=federation.address)
    federation.wait_until(lambda: f"cannot join: this worker {REFUSAL}" in federation.log_of(board), "the refusal")
    assert predict() == answer
    listed = federation.command("workers", "--address", federation.address)
    assert listed.stdout.split()[:2] == ["board", "refused"]
    assert " 0 B " not in listed.stdout
    (row,) = json.loads(federation.command("workers", "--address", federation.address, "--json").stdout)
    assert (row["cpu_s"], row["rss_bytes"]) == (None, None)
    assert f"board {REFUSAL}" in listed.stderr
    assert "invite --upgrade`" in listed.stderr
    assert REFUSAL in federation.wait_for("r", "workers_refused").workers_refused.workers[0].reason
    code, output = run_old("submit", *run)
    assert (code, f"neurofed 0.9 or older, but the aggregator has {__version__}" in output) == (23, True), output

    end(board)
    Image.new("L", (8, 8)).save(federation.folder / "digits/0/new.png")
    start_board(None)
    report = federation.report("r")
    assert (report["state"], len(report["rounds"])) == ("completed", 2)


def test_a_continual_run_waits_for_its_refused_worker_until_that_is_forgotten(federation):
    federation.start_server("--out", "runs")
    *_, last = federation.start_workers(2)
    run = ("--preset=tiny", "--workers=2", "--min-workers=1", "--every-s=0.1", "--local-steps=1", "--join-timeout-s=1")
    federation.wait_for_streams(2)
    federation.hold_at("r", "checkpoint_written")
    assert federation.command("submit", "--address", federation.address, *run, "--run-id=r").returncode == 0
    federation.wait_for_hold()
    last.kill()
    federation.wait_for("r", "worker_lost")
    refuse(federation.address, "worker-1")
    federation.release()
    with AggregatorClient(federation.address) as client:
        federation.wait_until(lambda: client.report("r")["until_upgraded"], "the wait for the upgrade")
        assert len(federation.events("r", "round_started")) == 1
        assert f"worker-1 {REFUSAL}" in json.dumps(client.report("r")["summary"]["warnings"])
        client.forget("worker-1")
    federation.wait_for("r", "round_aggregated", 2)


def test_a_run_repeats_its_round_when_a_worker_behind_a_relay_is_upgraded(federation):
    federation.start_server("--out", "runs")
    below = f"127.0.0.1:{free_port()}"
    federation.start("relay", federation.address, "--name=site", "--workers=1", "--listen", below)
    federation.wait_for_streams(1)
    run = ("--preset=tiny", "--workers=1", "--rounds=1", "--local-steps=1", "--strategy=tree", "--run-id=r")
    assert federation.command("submit", "--address", federation.address, *run).returncode == 0
    federation.wait_for("r", "task_sent")
    refuse(below, "door")
    assert federation.wait_for("r", "run_paused").run_paused.until_upgraded
    entry = list_workers(federation)["site/door"]
    assert (entry.version, REFUSAL in entry.refusal) == ("0.9.0", True)
    federation.start("worker", "join", below, "--name=door")
    assert federation.report("r")["state"] == "completed"
    assert list(list_workers(federation)) == ["site"]

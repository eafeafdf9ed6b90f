"""The round of sums of the preset `pretrained`, with real processes: the same bits on each way, and after a kill."""

import json
import signal

import pytest
import support.slow_board
import torch
from support.backbones import write_tiny_resnet
from support.folders import write_image, write_parts

import neurofed
from neurofed.storage import state_file
from workloads.data.transforms import SquareReader

pytestmark = pytest.mark.e2e


def _prepare(federation, sizes):
    write_parts(federation.folder / "parts", write_image, sizes)
    backbone = write_tiny_resnet(federation.folder / "tiny.safetensors")
    settings = ("--set", f"workload.backbone={backbone}", "--set", "workload.size=32")
    return "--workload", "image-classification", "--preset", "pretrained", "--rounds", "1", *settings


def _join(federation, address, index):
    data = f"camera={federation.folder / 'parts' / f'worker-{index}'}"
    return federation.start("worker", "join", address, "--name", f"worker-{index}", "--data", data)


def _simulate(federation, chosen, clients):
    options = ("--clients", str(clients), "--per-round", str(clients), "--processes", "2", "--data", "camera=parts")
    done = federation.command("simulate", *chosen, *options, "--out", "runs", "--run-id", "simulated", "--json")
    assert done.returncode == 0, done.stderr
    assert json.loads(done.stdout)["initial"]["bytes_up"] > 0


def _read_model(federation, run_id, round_number):
    model, _ = state_file.read(federation.runs / run_id / f"checkpoints/round-{round_number:06}.safetensors")
    assert model["layers.statistics.threshold"] > 0
    return {name: array.tobytes() for name, array in model.items()}


@pytest.mark.slow
def test_a_run_that_is_killed_in_the_round_of_sums_has_the_bits_of_a_simulation(federation):
    chosen = _prepare(federation, [4, 6, 8])
    server = federation.start_server("--out", "runs")
    workers = [_join(federation, federation.address, index) for index in range(3)]
    options = ("--address", federation.address, "--workers", "3", "--data", "camera", "--run-id", "r")
    submitted = federation.command("submit", *chosen, *options)
    assert submitted.returncode == 0, submitted.stderr
    federation.wait_for("r", "result_received", 4)  # all keys, and the first letters
    server.kill()
    server.wait()
    assert not (federation.runs / "r/checkpoints").exists()
    federation.start_server("--out", "runs", listen=federation.address)
    report = federation.report("r")
    assert report["final"]["bytes_up"] == report["initial"]["bytes_up"] + report["rounds"][0]["bytes_up"]
    assert "sending masked sums" in federation.log_of(workers[0])
    _simulate(federation, chosen, 3)
    assert _read_model(federation, "r", 1) == _read_model(federation, "simulated", 1)

    run, file = neurofed.open_run(federation.runs / "r"), next((federation.folder / "parts").rglob("*.png"))
    network, (answer,) = run.network(), neurofed.predict(file, run=run)
    pixels = torch.tensor(SquareReader.from_settings(run.settings())(file))
    confidence, best = network(pixels[None]).detach()[0].softmax(0).max(0)
    assert (network.classes[best], float(confidence)) == (answer.label, answer.confidence)
    with pytest.raises(ValueError, match="32, 32, 3"):
        network(pixels.movedim(2, 0)[None])


LAST_SUMS = ("--workload", "image-classification", "--preset", "small", "--set", "workload.last_sums=true")


@pytest.mark.drill
def test_a_stop_does_the_last_sums_and_the_last_round_waits_for_a_killed_board(federation):
    write_parts(federation.folder / "parts", write_image, [12] * 3)
    federation.start_server("--out", "runs")
    workers = [_join(federation, federation.address, index) for index in range(3)]
    address = ("--address", federation.address)
    options = ("--workers", "3", "--min-workers", "2", "--data", "camera", "--run-id", "r", "--rounds", "40")
    assert federation.command("submit", *address, *LAST_SUMS, *options).returncode == 0
    federation.wait_for("r", "checkpoint_written")
    federation.command("stop", "r", *address)
    report = federation.report("r")
    sums = federation.wait_for("r", "sums_finished").sums_finished
    assert (report["state"], report["final"]["round"], sums.contributors) == ("stopped", sums.round, 3)

    federation.command("resume", "r", *address)
    federation.wait_for("r", "run_started", 2)
    workers[2].kill()
    federation.wait_until(lambda: "sums wait for worker-2" in str(federation.events("r", "run_noted")), "the wait")
    in_use = federation.runs / "in-use.json"
    assert json.loads(in_use.read_text())["choices"][0]["followed"]["round_number"] == sums.round
    _join(federation, federation.address, 2)
    assert federation.report("r")["final"]["round"] == 40
    assert json.loads(in_use.read_text())["choices"][0]["followed"]["round_number"] == 40


@pytest.mark.drill
@pytest.mark.parametrize("command", [("run",), ("simulate", "--processes", "2")])
def test_ctrl_c_does_the_last_sums(federation, command):
    write_parts(federation.folder / "parts", write_image, [12] * 3)
    process = federation.start(*command, *LAST_SUMS, "--data", "parts", "--run-id", "r", "--rounds", "1000")
    federation.wait_for("r", "checkpoint_written", 2)
    process.send_signal(signal.SIGINT)
    assert process.wait() == 35
    assert "have refitted the last layer" in federation.log_of(process)
    assert "Traceback" not in federation.log_of(process)
    assert neurofed.predict(next(federation.folder.glob("parts/**/*.png")), run=federation.runs / "r")


@pytest.mark.slow
def test_a_relay_and_workers_beside_it_give_the_totals_of_a_flat_federation(federation):
    chosen, file = _prepare(federation, [4, 6, 8] * 2), federation.folder / "relay"
    federation.start_server("--out", "runs")
    federation.start("relay", federation.address, "--name", "relay", "--workers", "3", "--address-file", str(file))
    federation.wait_until(file.exists, "the relay")
    for index in range(6):
        _join(federation, file.read_text() if index < 3 else federation.address, index)
    federation.train(*chosen, "--data", "camera", "--strategy", "tree", run_id="r", workers=4)
    _simulate(federation, chosen, 6)
    assert _read_model(federation, "r", 0) == _read_model(federation, "simulated", 0)


@pytest.mark.drill
@pytest.mark.slow
def test_boards_that_need_longer_for_features_than_the_default_limit_reach_the_bits_of_fast_ones(federation):
    chosen, file, slow = _prepare(federation, [10] * 6), federation.folder / "relay", federation.folder / "slow"
    chosen += ("--data", "camera", "--strategy", "tree", "--set", "workload.micro_batch=1")
    federation.module = "support.slow_board"
    federation.start_server("--out", "runs")
    federation.start("relay", federation.address, "--name", "relay", "--workers", "3", "--address-file", str(file))
    federation.wait_until(file.exists, "the relay")
    for index in range(6):
        _join(federation, file.read_text() if index < 3 else federation.address, index)
    for speed in ("fast", "slow"):
        for start in ("ridge", "random"):  # features in the round of sums, and in training and evaluation
            report = federation.train(*chosen, "--set", f"workload.start={start}", run_id=speed + start, workers=4)
            assert [worker["state"] for worker in report["rounds"][0]["workers"]] == ["done"] * 4
        slow.touch()
    for start in ("ridge", "random"):
        fast, slowly = (federation.events(speed + start, "round_aggregated")[0] for speed in ("fast", "slow"))
        assert slowly.round_aggregated.model_sha256 == fast.round_aggregated.model_sha256
        reports = [event for event in federation.events("slow" + start) if event.task_progress.features.total]
        for name in ("relay", "worker-3"):
            times = [event.time_unix_s for event in reports if event.task_progress.worker == name]
            assert times[-1] - times[0] > support.slow_board.LIMIT_S

    options = ("--address", federation.address, "--workers", "4", "--run-id", "limited", "--round-timeout-s", "3")
    federation.command("submit", *chosen, *options)
    report = federation.report("limited")
    assert report["exit_code"] == 31
    assert "no result within 3 s" in report["reason"]

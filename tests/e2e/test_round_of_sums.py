"""The round of sums of the preset `pretrained`, with real processes: the same bits on each way, and after a kill."""

import json
import shutil
import signal

import pytest
import support.slow_board
import torch
from support.backbones import write_tiny_resnet
from support.folders import write_image, write_parts

import neurofed
from neurofed.storage import state_file
from workloads.readers.squares import SquareReader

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
    federation.hold_at("r", "result_received", 4)  # all keys, and the first letters
    submitted = federation.command("submit", *chosen, *options)
    assert submitted.returncode == 0, submitted.stderr
    federation.wait_for_hold()
    server.kill()
    server.wait()
    assert not (federation.runs / "r/checkpoints").exists()
    federation.start_server("--out", "runs", listen=federation.address)
    report = federation.report("r")
    assert report["final"]["bytes_up"] == report["initial"]["bytes_up"] + report["rounds"][0]["bytes_up"]
    assert "sending masked feature statistics" in federation.log_of(workers[0])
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


def test_a_stop_does_the_last_sums_and_the_last_round_waits_for_a_killed_board(federation):
    write_parts(federation.folder / "parts", write_image, [12] * 3)
    federation.start_server("--out", "runs")
    workers = [_join(federation, federation.address, index) for index in range(3)]
    address = ("--address", federation.address)
    options = ("--workers", "3", "--min-workers", "2", "--data", "camera", "--run-id", "r", "--rounds", "40")
    federation.hold_at("r", "checkpoint_written")
    assert federation.command("submit", *address, *LAST_SUMS, *options).returncode == 0
    federation.wait_for_hold()
    federation.command("stop", "r", *address)
    federation.hold_at("r", "run_started", 2)
    report = federation.report("r")
    sums = federation.wait_for("r", "sums_finished").sums_finished
    assert (report["state"], report["final"]["round"], sums.contributors) == ("stopped", sums.round, 3)
    assert len(federation.events("r", "refit_cost_received")) == 3

    federation.command("resume", "r", *address)
    federation.wait_for_hold()
    workers[2].kill()
    federation.release()
    federation.wait_until(
        lambda: "head refit waits for worker-2" in str(federation.events("r", "run_noted")), "the wait"
    )
    in_use = federation.runs / "in-use.json"
    assert json.loads(in_use.read_text())["choices"][0]["followed"]["round_number"] == sums.round
    _join(federation, federation.address, 2)
    assert federation.report("r")["final"]["round"] == 40
    assert json.loads(in_use.read_text())["choices"][0]["followed"]["round_number"] == 40


@pytest.mark.drill
def test_a_run_fails_without_the_classes_of_a_board_until_an_operator_removes_it(federation):
    write_parts(federation.folder / "parts", write_image, [12] * 4)
    for path in list(federation.folder.glob("parts/worker-[012]/*/right")):
        shutil.rmtree(path)
    federation.start_server("--out", "runs", "--grace-s", "0.2")
    workers = [_join(federation, federation.address, index) for index in range(4)]
    for worker in workers:
        federation.wait_for_join(worker)
    address = ("--address", federation.address)
    options = ("--workers", "4", "--min-workers", "3", "--data", "camera", "--run-id", "r", "--rounds", "12")
    federation.hold_at("r", "checkpoint_written")
    assert federation.command("submit", *address, *LAST_SUMS, *options, "--join-timeout-s", "1").returncode == 0
    federation.wait_for_hold()
    workers[3].kill()
    federation.release()
    failed = federation.wait_for("r", "run_finished").run_finished
    assert failed.exit_code == 38
    assert all(part in failed.reason for part in ("worker-3", "the classes right", "workers --remove"))

    assert federation.command("workers", "--forget", "worker-3", *address).returncode == 0
    federation.command("resume", "r", *address)
    assert federation.wait_for("r", "run_finished", 2).run_finished.exit_code == 38

    assert federation.command("workers", "--remove", "worker-3", *address).returncode == 0
    federation.command("resume", "r", *address)
    assert federation.wait_for("r", "run_finished", 3).run_finished.exit_code == 0
    assert "the removal of worker-3 has given up the classes right" in str(federation.events("r", "run_noted"))


@pytest.mark.drill
def test_a_worker_that_dies_in_a_task_reports_it_and_the_run_ends(federation):
    federation.start_server("--out", "runs", "--grace-s", "60")
    options = ("--preset", "tiny", "--workers", "1", "--rounds", "1", "--local-steps", "1000000", "--run-id", "r")
    assert federation.command("submit", "--address", federation.address, *options).returncode == 0
    join = ("worker", "join", federation.address, "--name", "board", "--state-dir", "state")
    for _ in range(3):
        reports = len(federation.events("r", "task_progress")) if (federation.runs / "r").exists() else 0
        worker = federation.start(*join)
        federation.wait_for("r", "task_progress", reports + 3)
        worker.kill()
        worker.wait()
    federation.start(*join)
    report = federation.report("r")
    assert report["state"] == "failed"
    assert all(part in report["reason"] for part in ("has died 3 times", "memory limit", "workload.batch_size"))
    assert any(note.startswith("board: its process has died in the task") for note in report["notes"])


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
def test_a_relay_reports_the_cost_of_its_workers_final_refit(federation):
    write_parts(federation.folder / "parts", write_image, [6, 8, 10])
    chosen = ("--workload=image-classification", "--preset=tiny", "--set=workload.last_sums=true", "--rounds=1")
    file = federation.folder / "relay"
    federation.start_server("--out", "runs")
    federation.start("relay", federation.address, "--name", "relay", "--workers", "3", "--address-file", str(file))
    federation.wait_until(file.exists, "the relay")
    for index in range(3):
        _join(federation, file.read_text(), index)
    relayed = federation.train(*chosen, "--data", "camera", "--strategy", "tree", run_id="r", workers=1)
    _simulate(federation, chosen, 3)
    flat = federation.report("simulated")["final"]
    assert flat["backbone_j"] > 0
    for cost in ("backbone_j", "energy_j"):
        assert relayed["final"][cost] == pytest.approx(flat[cost])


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

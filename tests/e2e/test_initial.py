"""Runs that start from a trained model, with real processes."""

import json
import urllib.request

import pytest
from support.pictures import pictures
from support.testbed.processes import free_port

pytestmark = pytest.mark.e2e
RUN = ("--workload", "image-classification", "--preset", "tiny", "--data", "camera", "--workers", "1")
ENDLESS = ("--set", "workload.local_epochs=100000")


@pytest.mark.slow
def test_a_model_file_keeps_its_classes_and_a_board_never_predicts_with_a_random_layer(federation):
    photos, port = pictures(federation.folder / "photos", "blue red", 30), free_port()
    federation.start_server("--out", "runs")
    federation.start(
        "worker", "join", federation.address, "--data", "camera=photos", "--serve", str(port), "--state-dir", "s"
    )

    def submit(run_id, *options):
        return federation.command("submit", "--address", federation.address, *RUN, "--run-id", run_id, *options)

    def predict(name):
        with urllib.request.urlopen(
            f"http://127.0.0.1:{port}/predict", (photos / name / "0-000.png").read_bytes()
        ) as r:
            return json.load(r)["classes"][0]["class"]

    def read_run():
        with urllib.request.urlopen(f"http://127.0.0.1:{port}/health") as response:
            return json.load(response)["model"]["run"]

    def in_round_1(run_id, classes):
        assert (
            submit(
                run_id, "--initial", "my door.safetensors", *ENDLESS, "--set", f"workload.classes={classes}"
            ).returncode
            == 0
        )
        federation.wait_for(run_id, "task_progress")
        seen = read_run(), predict("blue"), predict("red")
        assert federation.command("stop", run_id, "--address", federation.address).returncode == 0
        return seen, " ".join(federation.report(run_id)["notes"])

    assert submit("door", "--rounds", "4").returncode == 0
    assert federation.report("door")["state"] == "completed"
    assert federation.command("export", "door", "--model", "my door.safetensors").returncode == 0

    pictures(photos, "green white", 10)
    seen, notes = in_round_1("more", "red,green,blue")
    assert seen == ("door", "blue", "red")
    assert "model file my-door-" in notes
    assert "new classes: green" in notes

    assert federation.command("use", "more", "--address", federation.address).returncode == 0
    federation.wait_until(lambda: read_run() == "more", "the initial model of the run")

    seen, notes = in_round_1("others", "green,white")
    assert seen == ("more", "blue", "red")
    assert "not trained" in federation.command("use", "others@0", "--address", federation.address).stderr
    assert "none of its classes is left" in notes
    assert "untrained" in federation.command("predict", "photos/red", "--run", "others").stderr

    (federation.folder / "text.safetensors").write_text("no model")
    for name, says in (("text.safetensors", "state file"), ("../lost.safetensors", "cannot read the model file")):
        refused = submit("bad", "--initial", name)
        assert (refused.returncode, says in refused.stderr) == (10, True), refused.stderr
    assert len(list(federation.runs.glob("*.safetensors"))) == 1

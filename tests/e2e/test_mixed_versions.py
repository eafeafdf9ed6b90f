"""The code of released versions trains and answers beside today's as one version does alone, or is refused by name."""

import dataclasses
import json
import subprocess
import sys
from importlib.metadata import distribution
from pathlib import Path

import pytest
from PIL import Image
from sklearn.datasets import load_digits
from support.backbones import write_tiny_resnet
from support.common import need
from support.testbed.processes import free_port

from neurofed.client import AggregatorClient
from neurofed.options.earlier_presets import add_earlier_values
from server.boards.project_files import PACKAGES
from workloads import registry

pytestmark = [pytest.mark.e2e, pytest.mark.slow]

ROOT = Path(__file__).resolve().parents[2]
COMMITS = {"0.5.0": "4d13a6c4", "0.6.0": "98202758", "0.7.0": "5526de31", "0.8.0": "78dfdcee"}
CHANGED_PRESETS = {
    ("image-classification", "fine-tuned"),
    ("image-classification", "resnet18"),
    ("image-classification", "resnet18-counts"),
    ("image-classification", "traffic-signs"),
    ("tclsta", "loose"),
    ("video-captioning", "pretrained"),
    ("video-captioning", "clip"),
}
IMAGES = ("--workload=image-classification", "--preset=fine-tuned", "--data=own", "--set=workload.size=16")
CAPTIONS = (
    *("--workload=video-captioning", "--preset=pretrained", "--data=clips"),
    *(f"--set=workload.{value}" for value in ("size=64", "frames=2", "channels=16", "hidden=16", "vocabulary_size=20")),
)
PRINT_PRESETS = """
import dataclasses, json
from workloads import registry
print(json.dumps([(w.name, p, dataclasses.asdict(s)) for w in registry.load_all() for p, s in w.presets.items()]))
"""


@pytest.fixture(scope="module")
def sources(tmp_path_factory):
    """The folder with the code of each version. Today's has none."""
    folders = {"today": None}
    for version, commit in COMMITS.items():
        archive = subprocess.run(["git", "archive", commit, *PACKAGES], cwd=ROOT, capture_output=True, check=False)
        if archive.returncode:
            pytest.skip("needs a clone with its history")
        folders[version] = tmp_path_factory.mktemp(commit)
        subprocess.run(["tar", "-x"], input=archive.stdout, cwd=folders[version], check=True)
        metadata = folders[version] / f"neurofed-{version}.dist-info"
        metadata.mkdir()
        (metadata / "METADATA").write_text(f"Metadata-Version: 2.1\nName: neurofed\nVersion: {version}\n")
        (metadata / "entry_points.txt").write_text(distribution("neurofed").read_text("entry_points.txt"))
    return folders


@pytest.fixture(scope="module")
def data(tmp_path_factory):
    folder = tmp_path_factory.mktemp("data")
    write_tiny_resnet(folder / "tiny.safetensors")
    digits = load_digits(n_class=4)
    for number, place in enumerate(["board/train"] * 60 + ["board/test"] * 20 + ["new"] * 12):
        file = folder / place / str(digits.target[number]) / f"{number}.png"
        file.parent.mkdir(parents=True, exist_ok=True)
        Image.fromarray((digits.images[number] * 15).astype("uint8")).save(file)
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("NEUROFED_KERNELS", "reference")  # else each version compiles its own
        yield folder


@pytest.fixture(scope="module")
def captioned_clips(data):
    """Version 0.6 leaves their rare words out of the vocabulary, and ignores the column `split`."""
    av = need("av", "video")
    (data / "clips").mkdir()
    rows = ["file,caption,split"]
    for number in range(12):
        with av.open(data / f"clips/v{number}.avi", "w") as container:
            stream = container.add_stream(
                "ffv1", rate=2, width=16, height=16
            )  # it has no side data, on which 0.6 fails
            for blue in (0, 99):
                container.mux(
                    stream.encode(av.VideoFrame.from_image(Image.new("RGB", (16, 16), (20 * number, 0, blue))))
                )
            container.mux(stream.encode())
        rows.append(f"v{number}.avi,the wall is red{number % 4},{'test' if number < 4 else 'train'}")
    (data / "clips/captions.csv").write_text("\n".join(rows))


def start_board(federation, data, source, address=""):
    """Returns the process, and the address at which it predicts."""
    port = free_port()
    options = ("--name", "board", "--threads", "1", "--state-dir", "state", "--data", f"own={data}/board")
    options += ("--data", f"clips={data}/clips")
    serving = ("--trust-aggregator", "--serve", f"127.0.0.1:{port}")
    board = federation.start("worker", "join", address or federation.address, *options, *serving, source=source)
    federation.wait_for_join(board)
    return board, f"127.0.0.1:{port + 1}"


def read_board(federation):
    with AggregatorClient(federation.address) as client:
        return client.workers()[0]


def train(federation, data, run_id, *options, task=IMAGES):
    """Returns the digest of the trained model."""
    run = (*task, "--workers", "1", "--rounds", "1")
    settings = ("--set", f"workload.backbone={data}/tiny.safetensors") if task in (IMAGES, CAPTIONS) else ()
    done = federation.command("submit", "--address", federation.address, "--run-id", run_id, *run, *settings, *options)
    assert done.returncode == 0, done.stderr
    report = federation.runs / run_id / "report.json"
    federation.wait_until(report.exists, "the report")
    stored = json.loads(report.read_text())
    assert stored["state"] == "completed", stored["reason"]
    return stored["rounds"][0]["model_sha256"]


def predict(federation, data, address, run_id):
    kept = (run_id, federation.wait_for(run_id, "model_chosen").model_chosen.model_round)
    federation.wait_until(lambda: kept in [(m.run_id, m.round) for m in read_board(federation).models], "the model")
    done = federation.command("predict", str(data / "new"), "--worker", address, "--json")
    assert done.returncode == 0, done.stderr
    return [json.loads(line)["classes"] for line in done.stdout.splitlines()]


@pytest.mark.parametrize("version", COMMITS)
def test_each_changed_value_of_a_preset_is_known(sources, version):
    """Stored runs need `earlier_presets`, and so do aggregators and workers up to 0.6."""
    printed = subprocess.check_output([sys.executable, "-c", PRINT_PRESETS], cwd=sources[version])
    for name, preset, values in json.loads(printed):
        earlier = add_earlier_values(name, preset, version, {})
        settings = registry.load(name).settings(preset, earlier)
        defaults = {field.name: field.default for field in dataclasses.fields(settings)}
        assert dataclasses.asdict(settings) == {**defaults, **values}, (name, preset)
        assert not earlier or (name, preset) in CHANGED_PRESETS


@pytest.mark.parametrize("version", [pytest.param("0.5.0", marks=pytest.mark.drill), "0.6.0"])
@pytest.mark.usefixtures("captioned_clips")
def test_either_role_of_a_released_version_gives_what_it_gives_alone(federation, sources, data, version):
    results, captioners = [], []
    for aggregator, workers in ((version, (version, "today")), ("today", (version,))):
        server = federation.start_server("--out", "runs", source=sources[aggregator])
        for worker in workers:
            board, address = start_board(federation, data, sources[worker])
            run_id = f"{aggregator}-{worker}"
            results.append((train(federation, data, run_id), predict(federation, data, address, run_id)))
            stated = ["--set=workload.min_count=5"] if aggregator == "today" else []  # else the worker is refused
            captioners.append(train(federation, data, f"{run_id}-captions", *stated, task=CAPTIONS))
            board.terminate()
            board.wait()
        server.terminate()
        server.wait()
    assert results[1:] == [results[0]] * 2
    assert captioners[1:] == [captioners[0]] * 2
    report = (federation.runs / f"today-{version}-captions/report.json").read_text()
    assert "which reads the columns split and group of captions differently" in report


@pytest.mark.drill
def test_a_worker_of_0_7_trains_a_preset_without_its_new_settings(federation, sources, data):
    federation.start_server("--out", "runs")
    task = ("--preset=resnet18-counts", "--data=own", "--set=workload.weights=random", "--set=workload.width=0.0625")
    earlier = ("--set=workload.last_sums=false", "--set=workload.measure_norms=false")
    digests = []
    for worker, stated in (("0.7.0", ()), ("today", earlier)):
        board, _ = start_board(federation, data, sources[worker])
        digests.append(train(federation, data, worker, *stated, task=task))
        board.terminate()
        board.wait()
    assert digests[0] == digests[1]


def test_a_worker_of_0_8_gives_the_same_refitted_model_and_energy(federation, sources, data):
    federation.start_server("--out", "runs")
    task = ("--preset=tiny", "--data=own", "--set=workload.last_sums=true")
    results = []
    for worker in ("0.8.0", "today"):
        board, _ = start_board(federation, data, sources[worker])
        train(federation, data, worker, task=task)
        final = json.loads((federation.runs / worker / "report.json").read_text())["final"]
        results.append((final["loss"], final["backbone_j"]))
        board.terminate()
        board.wait()
    assert results[0] == results[1]


@pytest.mark.drill
def test_the_demo_that_0_8_began_ends_today_beside_a_worker_of_0_8(federation, sources, data):
    old = sources["0.8.0"]

    def start_worker(number, source):
        name = f"worker-{number}"
        return federation.start("worker", "join", federation.address, "--name", name, "--threads", "1", source=source)

    def submit(run_id):
        options = ("--rounds=6", "--workers=5", "--run-id", run_id)
        assert federation.start("submit", "--address", federation.address, *options, source=old).wait(100) == 0

    server = federation.start_server("--out", "runs", source=old)
    workers = [start_worker(number, old) for number in range(5)]
    submit("whole")
    federation.wait_for("whole", "run_finished")
    submit("cut")
    federation.wait_for("cut", "checkpoint_written", 2)
    for process in (server, *workers[1:]):
        process.terminate()
        assert process.wait(100) == 0, federation.log_of(process)
    assert not federation.events("cut", "run_finished")

    federation.start_server("--out", "runs", "--resume", "cut", listen=federation.address)
    for number in range(1, 5):
        start_worker(number, None)
    cut = federation.report("cut")
    whole = json.loads((federation.runs / "whole/report.json").read_text())
    assert cut["state"] == "completed", cut["reason"]
    assert [row["model_sha256"] for row in cut["rounds"]] == [row["model_sha256"] for row in whole["rounds"]]
    with AggregatorClient(federation.address) as client:
        assert [worker.name for worker in client.workers() if worker.version == "0.8.0"] == ["worker-0"]


def test_a_board_that_is_too_old_keeps_its_model_and_is_named(federation, sources, data):
    federation.start_server("--out", "runs")
    board, address = start_board(federation, data, None)
    train(federation, data, "plain")
    train(federation, data, "gradual", "--set", "workload.recipe=gradual")
    answers = predict(federation, data, address, "gradual")
    board.terminate()
    board.wait()
    _, address = start_board(federation, data, sources["0.5.0"])
    assert predict(federation, data, address, "gradual") == answers
    assert federation.command("use", "plain", "--address", federation.address).returncode == 0
    federation.wait_until(lambda: read_board(federation).model_problem, "the refusal")
    warning = federation.command("workers", "--address", federation.address).stderr
    assert "board cannot use the model of run plain" in warning
    assert "neurofed 0.5.0, which does not know workload.recipe=plain" in warning
    assert predict(federation, data, address, "gradual") == answers


@pytest.mark.drill
def test_a_relay_states_an_old_aggregators_values_for_a_worker_that_would_misread_them(federation, sources, data):
    federation.start_server("--out", "runs", source=sources["0.5.0"])
    digests = []
    for relay, worker in (("0.5.0", "0.5.0"), ("today", "0.6.0")):
        below = f"127.0.0.1:{free_port()}"
        options = ("--name", "site", "--workers", "1", "--listen", below)
        site = federation.start("relay", federation.address, *options, source=sources[relay])
        board, _ = start_board(federation, data, sources[worker], below)
        digests.append(train(federation, data, relay, "--strategy", "tree"))
        for process in (site, board):
            process.terminate()
            process.wait()
    assert digests[0] == digests[1]

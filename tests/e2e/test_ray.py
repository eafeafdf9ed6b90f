"""`simulate --ray` and `federate(ray=...)` on two real Ray nodes. The second one sees none of the user's files."""

import json
import shutil
import socket
import subprocess
import sys
from pathlib import Path

import pytest
from support.backbones import write_tiny_resnet
from support.cameras import iter_attempts
from support.folders import write_folder, write_image, write_parts
from support.offline_ray import ADDRESS, need_isolated_ray, start_cluster

from neurofed.errors import StoppedError, UnfitError, UnreachableError
from neurofed.options.spec import DEFAULT_CHIP

pytestmark = [pytest.mark.e2e, pytest.mark.slow]

OPTIONS = ("top-k", "scaffold", "dropouts", "train")
OTHER_KERNELS = ("NEUROFED_KERNELS=reference",)
TINY = ("--preset", "tiny", "--workers", "3", "--local-steps", "2", "--codec", "top-k", "--json")


@pytest.fixture
def cluster(tmp_path):
    need_isolated_ray()
    with start_cluster(tmp_path) as started:
        yield started


@pytest.fixture(scope="module")
def shared_cluster(tmp_path_factory):
    """Another job has the core of the first node, so the second one does all tasks."""
    need_isolated_ray()
    with start_cluster(tmp_path_factory.mktemp("ray")) as started, started.occupy_first_node():
        yield started


@pytest.fixture
def folder(shared_cluster, tmp_path):
    (made := shared_cluster.folder / "driver" / tmp_path.name).mkdir()
    return made


def describe_rounds(report):
    assert report["state"] == "completed", report["reason"]
    return [(row["model_sha256"], row["accuracy"], {one["name"] for one in row["workers"]}) for row in report["rounds"]]


def read_states(run):
    files = (run / "state").glob("worker-*/*/*/round-*")
    return {(path.parts[-4], *path.parts[-2:]): path.read_bytes() for path in files}


def list_leftovers(cluster, node):
    return [path for path in (cluster.folder / node).glob("*/*") if "torchinductor" not in path.name]


def await_clean_node(cluster, node):
    next(True for _ in iter_attempts("a clean node") if not list_leftovers(cluster, node))


def check_study(cluster, options, *, kills):
    project, marks = cluster.folder / "driver/project", cluster.folder / f"marks-{kills}"
    shutil.copytree(Path(__file__).parents[1] / "support/ray_study", project, dirs_exist_ok=True)
    marks.mkdir()
    done = cluster.run([sys.executable, "study.py", str(marks), str(int(kills)), *options], project)
    assert done.returncode == 0, done.stderr[-3000:]
    runs = project / marks.name
    here, on_ray = (json.loads((runs / name / "report.json").read_text()) for name in ("here", "ray"))
    assert describe_rounds(on_ray) == describe_rounds(here)
    assert len({row["model_sha256"] for row in here["rounds"]}) == 5
    assert ("dropped out" in str(here["notes"])) == ("dropouts" in options)
    assert on_ray["notes"] == here["notes"]
    assert read_states(runs / "ray") == read_states(runs / "here")
    assert bool(read_states(runs / "ray")) == (options != ["dropouts"])
    assert {path.name for path in marks.iterdir()} == {"first", "second", *(["kill", "killed"] if kills else [])}
    await_clean_node(cluster, "first")
    if kills:  # as after a power cut, its copies stay, but only for their owner
        (scratch,) = list_leftovers(cluster, "second")
        assert Path((marks / "killed").read_text()).is_relative_to(scratch)
        assert scratch.stat().st_mode & 0o777 == 0o700
    else:
        await_clean_node(cluster, "second")


def test_a_users_script_trains_the_weights_of_one_machine_although_a_node_is_killed(cluster):
    check_study(cluster, OPTIONS, kills=True)


@pytest.mark.drill
@pytest.mark.parametrize("option", OPTIONS)
def test_each_option_alone_gives_the_weights_of_one_machine_before_and_after_a_node_is_killed(cluster, option):
    check_study(cluster, [option], kills=True)


@pytest.mark.drill
def test_a_run_on_two_nodes_leaves_no_file_on_them(cluster):
    check_study(cluster, OPTIONS, kills=False)


def simulate(cluster, folder, *options, variables=()):
    done = cluster.run(["env", *variables, sys.executable, "-m", "neurofed", "simulate", *options], folder)
    assert done.returncode == 0, done.stderr[-3000:]
    return json.loads(done.stdout)


@pytest.mark.drill
def test_the_folder_of_a_setting_and_a_chips_file_reach_the_node(shared_cluster, folder):
    write_folder(folder / "pictures", write_image, 12, 4)
    (folder / "mine.toml").write_text(f'[chip]\nname = "mine"\ndescription = "a copy"\nbase = "{DEFAULT_CHIP}"\n')
    options = [*TINY, "--workload", "image-classification", "--rounds", "2", "--chip", "mine.toml"]
    options += [f"--set=workload.{setting}" for setting in ("data=folder", "folder=pictures", "size=8", "batch_size=2")]
    here = simulate(shared_cluster, folder, *options, "--processes", "1")
    on_ray = simulate(shared_cluster, folder, *options, "--ray", "auto")
    assert describe_rounds(on_ray) == describe_rounds(here)
    assert on_ray["final"]["energy_j"] == pytest.approx(here["final"]["energy_j"])
    await_clean_node(shared_cluster, "second")


@pytest.mark.drill
def test_the_clients_folders_and_a_backbone_reach_the_node(shared_cluster, folder):
    write_parts(folder / "parts", write_image, [6, 8, 10])
    write_tiny_resnet(folder / "tiny.safetensors")
    options = [*TINY, "--workload", "image-classification", "--rounds", "2", "--data", "parts"]
    settings = ("backbone=tiny.safetensors", "augment=false", "channels=32", "fit=stretch", "size=16", "batch_size=2")
    options += [f"--set=workload.{setting}" for setting in settings]
    on_ray = simulate(shared_cluster, folder, *options, "--ray", ADDRESS, "--run-id", "ray")
    here = simulate(shared_cluster, folder, *options, "--processes", "1")
    assert describe_rounds(on_ray) == describe_rounds(here)
    assert any((folder / "runs/ray/frozen").iterdir())
    await_clean_node(shared_cluster, "second")


def test_a_gpu_is_refused_if_the_cluster_offers_none(shared_cluster, folder):
    script = f"from neurofed.simulation.on_ray.connection import connect\nwith connect({ADDRESS!r}, ['cuda:0']): pass"
    done = shared_cluster.run([sys.executable, "-c", script], folder)
    assert ("the cluster offers no GPU" in done.stderr) != Path("/dev/nvidiactl").exists(), done.stderr


def test_the_working_folder_stays_with_the_driver_under_uv_run(shared_cluster, folder):
    if not (uv := Path(sys.executable).with_name("uv")).exists():
        pytest.skip("needs uv in the environment")
    script = (
        "import ray; from neurofed.simulation.on_ray.connection import connect\n"
        f"with connect({ADDRESS!r}, ['cpu']): print(dict(ray.get_runtime_context().runtime_env))"
    )
    under_uv = [str(uv), "run", "--offline", "--no-cache", "--no-project"]
    done = shared_cluster.run([*under_uv, "--python", sys.executable, "python", "-c", script], folder)
    assert (done.returncode, done.stdout.strip()) == (0, "{}"), done.stderr


@pytest.mark.drill
def test_a_package_that_only_the_driver_has_trains_on_the_node(shared_cluster, folder):
    made = shared_cluster.run([sys.executable, "-m", "neurofed", "init", "pumps"], folder)
    assert made.returncode == 0, made.stderr
    source = folder / "pumps"
    (metadata := source / "pumps-1.dist-info").mkdir()
    (metadata / "METADATA").write_text("Metadata-Version: 2.1\nName: pumps\nVersion: 1\n")
    (metadata / "entry_points.txt").write_text("[neurofed.workloads]\npumps = pumps:WORKLOAD\n")
    options = ("--workload", "pumps", "--workers", "2", "--rounds", "2", "--local-steps", "2", "--json")
    here = simulate(shared_cluster, source, *options, "--processes", "1")
    assert describe_rounds(simulate(shared_cluster, source, *options, "--ray", ADDRESS)) == describe_rounds(here)
    await_clean_node(shared_cluster, "second")


@pytest.mark.drill
def test_ctrl_c_stops_a_run_which_continues_to_the_weights_of_one_machine(shared_cluster, folder):
    options = (*TINY, "--rounds", "60")
    script = f'echo $$ >pid && exec "$0" -m neurofed simulate --ray {ADDRESS} --run-id r "$@"'
    command = shared_cluster.enter(["sh", "-c", script, sys.executable, *options], folder)
    with subprocess.Popen(command, env=shared_cluster.environment, stdout=subprocess.DEVNULL) as process:
        next(True for _ in iter_attempts("a state") if any(folder.glob("runs/r/state/worker-0/r/*/round-*2.*")))
        shared_cluster.run(["sh", "-c", 'kill -INT "$(cat pid)"'], folder)
    assert process.returncode == StoppedError.exit_code
    await_clean_node(shared_cluster, "second")
    resumed = simulate(shared_cluster, folder, "--resume", "r", "--ray", ADDRESS, "--json")
    assert describe_rounds(resumed) == describe_rounds(simulate(shared_cluster, folder, *options, "--processes", "1"))


@pytest.mark.drill
def test_a_node_with_another_version_is_named_and_the_run_resumes_after_its_upgrade(shared_cluster, folder):
    old = shared_cluster.folder / "second/python/neurofed"
    old.mkdir()
    (old / "__init__.py").touch()
    (old / "version.py").write_text('__version__ = "0.9.0"')
    try:
        options = (*TINY, "--rounds", "2", "--run-id", "r", "--ray", ADDRESS)
        done = shared_cluster.run([sys.executable, "-m", "neurofed", "simulate", *options], folder)
    finally:
        shutil.rmtree(old)
    assert done.returncode == UnfitError.exit_code
    assert f"on the node {socket.gethostname()}, NeuroFed has the version 0.9.0, but the run needs" in done.stderr
    resumed = simulate(shared_cluster, folder, "--resume", "r", "--ray", ADDRESS, "--json", variables=OTHER_KERNELS)
    assert len(describe_rounds(resumed)) == 2
    assert str(resumed["notes"]).count("a Ray node has the kernels") == 1


@pytest.mark.drill
@pytest.mark.parametrize(
    ("address", "variables", "advice"),
    [("127.0.0.1:6378", (), "use the address that"), (ADDRESS, ("RAY_AUTH_TOKEN=wrong",), "RAY_AUTH_TOKEN")],
)
def test_a_wrong_address_or_token_is_refused_before_the_run_has_a_folder(
    shared_cluster, folder, address, variables, advice
):
    command = ["env", *variables, sys.executable, "-m", "neurofed", "simulate", *TINY, "--ray", address]
    done = shared_cluster.run(command, folder)
    assert done.returncode == UnreachableError.exit_code, done.stderr
    assert advice in done.stderr.splitlines()[-1]
    assert not (folder / "runs").exists()


MISTAKES = """
import os, pathlib, threading, torch, neurofed

inputs = torch.rand(3, 8, 4, generator=torch.Generator().manual_seed(0))
*clients, test = ((part, torch.arange(8) % 2) for part in inputs)
lock, driver = threading.Lock(), os.environ["HOME"]
(file := pathlib.Path("weight.txt").absolute()).write_text("1")

def use_lock():
    return 1 + lock.locked()

def read_file():
    return int(file.read_text())

def crash():
    return 1 if os.environ["HOME"] == driver else os._exit(1)

for weigh in (use_lock, read_file, crash):
    loss = lambda outputs, targets: weigh() * torch.nn.functional.cross_entropy(outputs, targets)
    try:
        neurofed.federate(torch.nn.Linear(4, 2), clients, test, loss=loss, rounds=1, ray="auto", progress=False)
    except neurofed.errors.NeuroFedError as error:
        print("error:", error)
"""


@pytest.mark.drill
def test_a_script_that_cannot_run_on_a_node_ends_with_the_cause(shared_cluster, folder):
    done = shared_cluster.run([sys.executable, "-c", MISTAKES], folder)
    assert done.returncode == 0, done.stderr[-3000:]
    lock, file, crash = (line for line in done.stdout.splitlines() if line.startswith("error: "))
    assert "cannot pickle '_thread.lock' object" in lock
    assert "weight.txt': put that file at the same path on each node" in file
    assert "3 processes have died in the task of worker-0" in crash
    await_clean_node(shared_cluster, "second")

"""A study in real processes: it is killed, continues, and ends with the bits of its single runs."""

import csv
import json
import re
import signal
import subprocess
import sys
import tarfile
import time
from pathlib import Path

import pytest
from support.common import need, need_program
from support.offline_ray import ADDRESS, need_isolated_ray, start_cluster
from support.places import data_folder

from neurofed.errors import StoppedError

pytestmark = [pytest.mark.e2e, pytest.mark.slow]

PAGE = Path(__file__).parents[2] / "docs/study.md"
SIMULATE = [sys.executable, "-m", "neurofed", "simulate", "--workload=image-classification", "--preset=tiny"]
SMALL = ["--workers=2", "--local-steps=1", "--set=workload.size=8", "--no-trace"]
SINGLE_RUNS = """
import itertools, json, neurofed

def train_singly(model, train, test, *, strategy, alpha, seed, settings, target, run_id, **options):
    digests = {}
    for rule, skew, number in itertools.product(strategy, alpha, seed):
        own = {"strategy": rule, "alpha": skew, "seed": number, "settings": settings if rule == "fedprox" else {}}
        run = neurofed.federate(model, train, test, out="singles", progress=False, **own, **options)
        digests[f"{run_id}-{rule}-alpha{skew}-seed{number}"] = [row["model_sha256"] for row in run.rounds]
    print(json.dumps(digests))

neurofed.study = train_singly
exec(open("paper.py").read())
"""


def finish(command, folder):
    done = subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout


def interrupt(command, folder, kind, *, done, round_number):
    """Send the signal when so many runs are done, and another has reached a round. Returns the exit code."""
    process = subprocess.Popen(command, cwd=folder, stdout=subprocess.DEVNULL)
    runs = folder / "runs"
    try:
        while process.poll() is None:
            reached = runs.glob(f"*/checkpoints/round-{round_number:06d}.safetensors")
            has_ended = [(path.parents[1] / "report.json").exists() for path in reached]
            if len(list(runs.glob("*/report.json"))) >= done and not all(has_ended):
                process.send_signal(kind)
                break
            time.sleep(0.02)
        return process.wait()
    finally:
        process.kill()


def read_digests(folder):
    reports = (json.loads(path.read_text()) for path in folder.glob("runs/*/report.json"))
    return {report["run_id"]: [row["model_sha256"] for row in report["rounds"]] for report in reports}


@pytest.mark.parametrize(
    ("kind", "code"),
    [(signal.SIGKILL, -signal.SIGKILL), pytest.param(signal.SIGINT, StoppedError.exit_code, marks=pytest.mark.drill)],
)
def test_the_same_command_continues_a_study_without_a_name(kind, code, tmp_path):
    options = [*SIMULATE, *SMALL, "--rounds=12", "--codec=top-k"]
    command = [*options, "--seed=0,1,2", "--processes=2"]
    assert interrupt(command, tmp_path, kind, done=2, round_number=2) == code
    first_log = next(tmp_path.glob("runs/*-seed0/events.jsonl"))
    written = first_log.read_bytes()
    printed = finish(command, tmp_path)
    assert re.search(r"-seed2: continues\n", printed), printed
    assert first_log.read_bytes() == written
    (study,) = tmp_path.glob("runs/*.study")
    single = json.loads(finish([*options, "--seed=2", "--processes=1", "--out=single", "--json"], tmp_path))
    assert read_digests(tmp_path)[f"{study.stem}-seed2"] == [row["model_sha256"] for row in single["rounds"]]


@pytest.mark.drill
def test_the_runs_share_a_ray_cluster(tmp_path):
    need_isolated_ray()
    command = [*SIMULATE, *SMALL, "--rounds=2", "--strategy=fedavg,scaffold", "--seed=0,1", "--json"]
    with start_cluster(tmp_path) as cluster:
        folder = tmp_path / "driver"
        ends = [cluster.run([*command, option], folder) for option in (f"--ray={ADDRESS}", "--processes=1")]
    assert [end.returncode for end in ends] == [0, 0], ends[0].stderr
    on_ray, here = ([report["final"]["model_sha256"] for report in json.loads(end.stdout)] for end in ends)
    assert on_ray == here
    assert len(set(here)) == 4


def write_nmnist(folder):
    """The sample's 1000 recordings in the folders of the whole data set."""
    archive = data_folder() / "video/nmnist_small/train.tar.gz"
    if not archive.exists():
        pytest.skip(f"needs {archive}")
    with tarfile.open(archive) as files:
        contents = {member.name: files.extractfile(member).read() for member in files if member.isfile()}
    for line in contents["train1K.txt"].decode().splitlines()[1:]:
        number, digit = line.split()
        path = folder / "N-MNIST" / ("Train" if int(number) <= 750 else "Test") / digit / f"{number}.bin"
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(contents[f"{number}.bs2"])


@pytest.mark.drill
@pytest.mark.timeout(3600)
def test_the_study_of_the_manual(tmp_path):
    need("snntorch", "interop")
    need_program("pdflatex")
    write_nmnist(tmp_path)
    (tmp_path / "paper.py").write_text(re.search(r'title="paper.py"\n(.*?)^```', PAGE.read_text(), re.S | re.M)[1])
    command = [sys.executable, "paper.py"]
    assert interrupt(command, tmp_path, signal.SIGKILL, done=3, round_number=5) == -signal.SIGKILL
    printed = finish(command, tmp_path)
    assert "done already" in printed
    assert ": continues" in printed
    assert read_digests(tmp_path) == json.loads(finish([sys.executable, "-c", SINGLE_RUNS], tmp_path))

    study = tmp_path / "runs/nmnist.study"
    with (study / "table.csv").open() as file:
        rows = {(row["strategy"], row["settings.alpha"]): row for row in csv.DictReader(file)}
    assert [row["seeds"] for row in rows.values()] == ["3"] * 6
    links_j = [float(rows[rule, "0.1"]["link_j_mean"]) for rule in ("fedavg", "scaffold")]
    assert links_j[1] == pytest.approx(2 * links_j[0], rel=0.05)
    page = r"\documentclass{article}\usepackage{booktabs}\begin{document}\input{table}\end{document}"
    (study / "paper.tex").write_text(page)
    finish(["pdflatex", "-halt-on-error", "-interaction=nonstopmode", "paper.tex"], study)

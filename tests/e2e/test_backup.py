"""The commands of docs/runs.md that back up an aggregator, and move it to another address."""

import json
import os
import re
import shutil
import subprocess
import sys
import urllib.request
from pathlib import Path

import pytest
from support.folders import write_folder, write_image
from support.testbed.processes import free_port

pytestmark = [pytest.mark.e2e, pytest.mark.slow]

PAGE = Path(__file__).parents[2] / "docs/runs.md"


def _ask_for_model(port):
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    try:
        with opener.open(f"http://127.0.0.1:{port}/health") as answer:
            return json.load(answer)["model"]
    except OSError:
        return None


def test_a_moved_aggregator_has_its_runs_certificates_and_model_in_use(federation):
    folder, port, serving_port = federation.folder, free_port(), free_port()
    text = PAGE.read_text().replace("agg.example", "127.0.0.1").replace("new.example", "127.0.0.2")
    back_up, restore = re.findall(r"```sh\n(.*?)```", text.replace("0.0.0.0:9050", f"127.0.0.2:{port}"), re.DOTALL)
    *restore, start = restore.splitlines()

    def walk(commands):
        path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
        variables = {**os.environ, "PATH": path, "XDG_STATE_HOME": str(folder / "state-home")}
        subprocess.run(["bash", "-ec", commands], cwd=folder, env=variables, check=True)

    def command(line):
        done = federation.command(*line.split())
        assert done.returncode == 0, done.stderr
        return done.stdout

    def join(address, state):
        own = f"--tls-dir board --data camera=photos --state-dir {state} --serve {serving_port}"
        return federation.start("worker", "join", address, *own.split())

    write_folder(folder / "photos", write_image, 8, 2)
    command("provision init pki --host 127.0.0.1 --worker board")
    shutil.copytree(folder / "pki/worker-board", folder / "board")
    processes = [federation.start_server("--tls-dir", "pki/server", "--out", "runs"), join(federation.address, "old")]
    run = "--workload image-classification --preset tiny --data camera --workers 1 --rounds 2"
    command(f"submit --address {federation.address} --tls-dir pki/operator {run} --run-id r")
    assert federation.report("r")["state"] == "completed"
    for process in processes:
        process.terminate()
        process.wait()

    (code := folder / "state-home/neurofed/.code/pumps/first.zip").parent.mkdir(parents=True)
    code.write_text("saved")
    walk(back_up)
    assert (folder / "backup.tar.gz").stat().st_mode & 0o077 == 0
    for name in ("runs", "pki", "state-home"):
        shutil.rmtree(folder / name)
    walk("\n".join(restore))
    assert code.read_text() == "saved"
    federation.start(*start.split()[1:])
    join(f"127.0.0.2:{port}", "empty")
    federation.wait_until(lambda: _ask_for_model(serving_port), "the model in use")
    assert _ask_for_model(serving_port)["run"] == "r"
    command(f"submit --address 127.0.0.2:{port} --tls-dir pki/operator {run} --run-id next --initial r")
    assert federation.report("next")["state"] == "completed"

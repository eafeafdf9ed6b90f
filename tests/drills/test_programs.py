"""Runs each drill that is a program, and fails if it misses an aim. Without `--full`, each takes its short form."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest
from support.common import need, need_program
from support.disks import mount_small_disk
from support.docker import need_engine
from support.places import PEERS, data_folder

TESTS = Path(__file__).parents[1]
NEEDS = {
    "board.alerts": "promtool disk",
    "board.camera": "mediamtx av",
    "board.certificates": "engine",
    "board.port": "",
    "chaos": "disk",
    "decoder_fuzz": "",
    "deploy": "engine",
    "interoperability": "snntorch spikingjelly peers data",
    "maintenance": "engine",
    "manual": "unshare ip curl openssl av snntorch",
    "minor_upgrade": "engine root",
    "monitor": "chromium playwright",
    "same_weights": "av",
    "slow_line": "root ip tc nft",
    "soak": "",
    "upgrade": "engine disk",
    "year": "",
}
EXTRAS = {"av": "video", "playwright": "browser", "snntorch": "interop", "spikingjelly": "interop"}
KNOWN_MISSES = {
    "image neurofed-server, GB": 1.7,
    "image neurofed-worker, GB": 1.7,
    "largest relative error of a gradient of a whole attention block, fp16": 0.0025,
}
"""Aims that the released versions miss too. Each fails the drill only above this value."""


def need_all(needs, folder):
    for name in needs:
        if name == "engine":
            need_engine().close()
        elif name == "root":
            if os.geteuid():
                pytest.skip("needs root, for network namespaces")
        elif name == "disk":
            with mount_small_disk(folder / "disk") as is_mounted:
                if not is_mounted:
                    pytest.skip("needs root, with the right to mount a disk")
        elif name in ("peers", "data"):
            if not (PEERS if name == "peers" else data_folder()).is_dir():
                pytest.skip("needs `make .venv/interop` and NEUROFED_DATA")
        elif name in EXTRAS:
            need(name, EXTRAS[name])
        else:
            need_program(name)


@pytest.mark.timeout(3 * 3600)
@pytest.mark.parametrize("name", NEEDS)
def test_drill(name, tmp_path, pytestconfig):
    need_all(NEEDS[name].split(), tmp_path)
    command = [sys.executable, "-m", f"drills.{name}", "--json", tmp_path / "result.json"]
    if not pytestconfig.getoption("--full"):
        command.append("--quick")
    subprocess.run(command, cwd=TESTS.parent, env={**os.environ, "PYTHONPATH": str(TESTS)}, check=True)
    aims = json.loads((tmp_path / "result.json").read_text())["must"]
    aims = [aim for aim in aims if not aim["name"].startswith("CPU time")]  # speed counts only in a record
    assert aims
    missed = {aim["name"]: aim["value"] for aim in aims if not aim["met"]}
    assert missed.keys() <= KNOWN_MISSES.keys(), missed
    assert all(value <= KNOWN_MISSES[aim] for aim, value in missed.items()), missed
    if missed:
        pytest.xfail(f"only known misses: {missed}")

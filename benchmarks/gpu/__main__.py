"""On one NVIDIA GPU: are the kernels right, and how fast are they and a training step, next to other libraries?

It takes ten minutes at most and loads nothing from the network. Each part runs in a process of its own. The results are
written after each, and the next call with the same `--json FILE` goes on with the parts that are missing. Install a
torch for CUDA, a C compiler, and the packages of `pip install -c constraints.txt -e ".[bench,dev]"`.

SpikingJelly computes with its Triton kernels, unless SJ_LIF_CUDA_IMPLEMENTATION=cuda chooses those that its users build
themselves. Its version 2 has no CuPy kernels.
"""

from __future__ import annotations

import argparse
import json
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Mapping
from importlib.util import find_spec
from pathlib import Path

import torch
from support.results import finish, make_parser

from benchmarks.gpu import checks, speed, steps
from benchmarks.gpu.parts import PartResult
from benchmarks.support.snn.peers import installed_libraries
from neuro_engine.device import DeviceError, choose_device, make_deterministic
from neurofed.errors import UnfitError
from neurofed.revision import commit
from neurofed.storage.files import write_atomically
from neurofed.storage.modes import PUBLIC

_BUDGET_S = 600.0
PARTS: Mapping[str, Callable[[torch.device, bool], PartResult]] = {
    "facts": checks.describe_machine,
    "kernels, tested": checks.run_kernel_tests,
    "graphs, tested": checks.run_graph_tests,
    "same bits": checks.same_bits,
    "kernels, speed": speed.measure_kernels,
    **{f"steps of {job}": job for job in steps.JOBS},
}


def _measure(name: str, options: argparse.Namespace, file: Path, limit_s: float) -> None:
    """Run a part in a process of its own, which writes its results to `file`."""
    command = [sys.executable, "-m", "benchmarks.gpu", "--part", name, "--json", str(file)]
    try:
        done = subprocess.run([*command, *(["--quick"] if options.quick else [])], timeout=limit_s, check=False)
        if done.returncode:
            print(f"{name}: failed with exit code {done.returncode}", flush=True)
    except subprocess.TimeoutExpired:
        print(f"{name}: stopped, because ten minutes are over", flush=True)


def _measure_all(options: argparse.Namespace, folder: Path, device: torch.device) -> int:
    """Measure what `folder` lacks, and write the results after each part. Returns the number of missing parts."""
    origin = {"commit": commit(), "gpu": torch.cuda.get_device_name(device), "quick": options.quick}
    end_s = time.monotonic() + _BUDGET_S
    packages = [*installed_libraries().values(), *(["triton"] if find_spec("triton") else [])]
    found: list[PartResult] = []
    for n, name in enumerate(PARTS):
        file = folder / f"{n}.json"
        if not (file.exists() and json.loads(file.read_text())["origin"] == origin):
            file.unlink(missing_ok=True)
            if (left_s := end_s - time.monotonic()) > 0:
                print(f"{name} ...", flush=True)
                _measure(name, options, file, left_s)
        if file.exists():
            found.append(PartResult(**json.loads(file.read_text())["part"]))
            rows = [row for part in found for row in part.rows]
            musts = [entry for part in found for entry in part.musts]
            finish("gpu", options, (0,), rows, musts, packages)
    return len(PARTS) - len(found)


def main() -> None:
    """Run the benchmark, or one part of it."""
    reader = make_parser(__doc__)
    reader.add_argument("--part", choices=PARTS, help=argparse.SUPPRESS)
    options = reader.parse_args()
    try:
        device = choose_device("cuda")
    except DeviceError as error:
        print(error, file=sys.stderr)
        sys.exit(UnfitError.exit_code)
    if options.part:
        make_deterministic()
        origin = {"commit": commit(), "gpu": torch.cuda.get_device_name(device), "quick": options.quick}
        part = PARTS[options.part](device, options.quick)
        write_atomically(options.json, json.dumps({"origin": origin, "part": part._asdict()}).encode(), PUBLIC)
        return
    with tempfile.TemporaryDirectory() as scratch:
        folder = options.json.with_suffix(".parts") if options.json else Path(scratch)
        folder.mkdir(parents=True, exist_ok=True)
        if missing := _measure_all(options, folder, device):
            sys.exit(f"{missing} of {len(PARTS)} parts are missing. The same command goes on with them")
        if options.json:
            shutil.rmtree(folder)  # the next call measures again


if __name__ == "__main__":
    main()

"""On one NVIDIA GPU: does all that `--device cuda` promises work, and how fast is it, next to other libraries?

Each part runs in a process of its own. The results are written after each, and the next call with the same
`--json FILE` goes on with the parts that are missing. It needs a torch for CUDA, a C compiler, NEUROFED_DATA, and the
packages of `pip install -c constraints.txt -e ".[bench,dev,video]"`. It downloads two ResNet-18s.

SpikingJelly computes with its Triton kernels, unless SJ_LIF_CUDA_IMPLEMENTATION=cuda chooses those that its users build
themselves. Its version 2 has no CuPy kernels.
"""

from __future__ import annotations

import argparse
import contextlib
import fcntl
import json
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor, as_completed
from importlib.util import find_spec
from pathlib import Path

import torch
from support.results import finish, make_parser

from benchmarks.gpu import checks, presets, runs, speed, steps
from benchmarks.gpu.parts import Bench, PartResult
from benchmarks.support.snn.peers import installed_libraries
from neuro_engine.device import DeviceError, choose_device
from neuro_engine.threads import use_threads
from neurofed.errors import UnfitError
from neurofed.revision import commit
from neurofed.storage.files import write_atomically
from neurofed.storage.modes import PUBLIC
from workloads.training import device as process_device

PARTS: Mapping[str, Callable[[Bench], PartResult]] = {
    "facts": checks.describe_machine,
    **{f"tests of {tests.subject}": tests for tests in checks.TESTS},
    "speed of the kernels": speed.measure_kernels,
    **{f"steps of {job}": job for job in (*presets.PRESETS, *steps.JOBS)},
    **{f"whole run of {run.name}": run for run in runs.WHOLE_RUNS},
    "small clients": runs.simulate_small_clients,
    "long run": runs.train_binary_resnet,
}


def _measure(name: str, options: argparse.Namespace, file: Path) -> None:
    """Run a part in a process of its own, which writes its results to `file`."""
    print(f"{name} ...", flush=True)
    command = [sys.executable, "-m", "benchmarks.gpu", "--part", name, "--json", str(file)]
    if code := subprocess.run([*command, *(["--quick"] if options.quick else [])], check=False).returncode:
        print(f"{name}: failed with exit code {code}", flush=True)


def _describe_origin(device: torch.device, options: argparse.Namespace) -> dict[str, object]:
    return {"gpu": torch.cuda.get_device_name(device), "quick": options.quick}


def _measure_all(options: argparse.Namespace, folder: Path, device: torch.device) -> int:
    """Measure what `folder` lacks, and write the results after each part. Returns the number of missing parts."""
    packages = [*installed_libraries().values(), *(["triton"] if find_spec("triton") else [])]
    files = {name: folder / f"{re.sub(r'[^a-z0-9]+', '-', name.lower())}.json" for name in PARTS}
    for file in files.values():
        if file.exists() and json.loads(file.read_text())["origin"] != _describe_origin(device, options):
            file.unlink()

    def write_results() -> None:
        found = [PartResult(**json.loads(file.read_text())["part"]) for file in files.values() if file.exists()]
        rows = [row for part in found for row in part.rows]
        finish("gpu", options, (0,), rows, [entry for part in found for entry in part.musts], packages)

    missing = [name for name, file in files.items() if not file.exists() and re.search(options.only, name)]
    with ThreadPoolExecutor(options.jobs) as pool:
        for done in as_completed(pool.submit(_measure, name, options, files[name]) for name in missing):
            done.result()
            with contextlib.redirect_stdout(None):
                write_results()
    write_results()
    return sum(not file.exists() for file in files.values())


def _run_part(options: argparse.Namespace, device: torch.device) -> None:
    process_device.use(str(device))
    use_threads(1)
    with tempfile.TemporaryDirectory() as work, options.json.with_name("lock").open("a") as lock:
        fcntl.flock(lock, fcntl.LOCK_SH)
        rows, musts = PARTS[options.part](Bench(device, Path(work), options.quick, lock.fileno()))
    part = {"rows": [{**row, "commit": commit()} for row in rows], "musts": musts}
    content = json.dumps({"origin": _describe_origin(device, options), "part": part})
    write_atomically(options.json, content.encode(), PUBLIC)


def main() -> None:
    """Run the benchmark, or one part of it."""
    reader = make_parser(__doc__)
    reader.add_argument("--only", default="", metavar="PATTERN", help=f"run the parts that match: {'; '.join(PARTS)}")
    reader.add_argument("--jobs", type=int, default=1, help="parts that prepare at once; each is still timed alone")
    reader.add_argument("--part", choices=PARTS, help=argparse.SUPPRESS)
    options = reader.parse_args()
    try:
        device = choose_device("cuda")
    except DeviceError as error:
        print(error, file=sys.stderr)
        sys.exit(UnfitError.exit_code)
    if options.part:
        _run_part(options, device)
        return
    with tempfile.TemporaryDirectory() as scratch:
        folder = options.json.with_suffix(".parts") if options.json else Path(scratch)
        folder.mkdir(parents=True, exist_ok=True)
        if missing := _measure_all(options, folder, device):
            sys.exit(f"{missing} of {len(PARTS)} parts are missing. The same command without --only goes on with them")
        if options.json:
            shutil.rmtree(folder)  # the next call measures again


if __name__ == "__main__":
    main()

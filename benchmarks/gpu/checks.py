"""Facts about the machine, the kernels' tests, and whether equal work gives equal bits."""

from __future__ import annotations

import hashlib
import re
import subprocess
import sys
import tempfile
from dataclasses import replace
from importlib.util import find_spec
from pathlib import Path

import torch
import torch.nn.functional as F
from support.results import must

from benchmarks.gpu.parts import PartResult
from benchmarks.support.snn import ours
from benchmarks.support.snn.nets import NETS, batch, sgd
from neuro_engine.chip import Chip
from neuro_engine.core_group import CoreGroup
from neuro_engine.device import choose_device, make_deterministic
from neuro_engine.kernels.choice import kernels_of

_TESTS = Path(__file__).parents[2] / "tests"
_ROUNDS, _STEPS = 2, 3


def describe_machine(device: torch.device, quick: bool) -> PartResult:
    """The GPU and the versions of its software."""
    driver = subprocess.run(
        ["nvidia-smi", "--query-gpu=driver_version", "--format=csv,noheader"],
        capture_output=True,
        text=True,
        check=True,
    )
    row = {
        "gpu": torch.cuda.get_device_name(device),
        "memory_gb": round(torch.cuda.get_device_properties(device).total_memory / 1e9, 1),
        "driver": driver.stdout.splitlines()[0],
        "cuda": torch.version.cuda,
        "cudnn": torch.backends.cudnn.version(),
        "triton_kernels": kernels_of(torch.empty(0, device=device)) is not None,
        "spikingjelly": find_spec("spikingjelly") is not None,
    }
    return PartResult([row], [must("the Triton kernels serve this GPU", float(row["triton_kernels"]), "==", 1.0)])


def run_kernel_tests(device: torch.device, quick: bool) -> PartResult:
    """The kernels' tests. Here Triton compiles what its interpreter runs on other machines."""
    return _run_tests("kernels", _TESTS / "property" / "test_fused_kernels.py")


def run_graph_tests(device: torch.device, quick: bool) -> PartResult:
    """The tests of the graphs: weights and counts are those of steps without. Other machines imitate CUDA for them."""
    return _run_tests("graphs", _TESTS / "unit" / "neuro_engine" / "replay" / "test_replay.py")


def _run_tests(name: str, file: Path) -> PartResult:
    done = subprocess.run([sys.executable, "-m", "pytest", "-q", file], capture_output=True, text=True, check=False)
    print(done.stdout[-3000:])
    numbers = {word: int(n) for n, word in re.findall(r"(\d+) (passed|failed|error)", done.stdout)}
    failed = numbers.get("failed", 0) + numbers.get("error", 0) if numbers.get("passed") else None
    return PartResult([{"tests": name, **numbers}], [must(f"failed tests of the {name}", failed, "==", 0)])


def same_bits(device: torch.device, quick: bool) -> PartResult:
    """Whether two processes at the same time, and one that resumes after a round, train the same weights."""
    with tempfile.TemporaryDirectory() as folder:
        files = [Path(folder) / name for name in ("first", "second")]
        pair = [subprocess.Popen(_command(device, file), stdout=subprocess.PIPE, text=True) for file in files]
        digests = [process.communicate()[0].strip() for process in pair]
        resumed = subprocess.run([*_command(device, files[0]), "resume"], capture_output=True, text=True, check=False)
    found = {"first": digests[0], "second": digests[1], "resumed": resumed.stdout.strip()}
    same = {name: float(digest == found["first"] != "") for name, digest in found.items()}
    musts = [
        must("two processes at the same time train the same weights", same["second"], "==", 1.0),
        must("a resumed training gives the same weights", same["resumed"], "==", 1.0),
    ]
    return PartResult([{"digests_of": "weights", **found}], musts)


def _command(device: torch.device, file: Path) -> list[str]:
    return [sys.executable, "-m", "benchmarks.gpu.checks", str(device), str(file)]


def _train(device: torch.device, file: Path, *, resume: bool) -> str:
    """Train two rounds and save the weights after the first, or load these and train the second. Returns a digest."""
    net = replace(NETS[2], batch=4)
    torch.manual_seed(0)
    model = ours.build(net, "batch")
    if resume:
        model.load_state_dict(torch.load(file, weights_only=True))
    model.to(device)
    group = CoreGroup(model, Chip.load("core20_28nm"))
    for round_number in range(int(resume), _ROUNDS):
        optimizer = sgd(model.parameters())
        group.reset()
        inputs, targets = (x.to(device) for x in batch(net, seed=round_number))
        for _ in range(_STEPS):
            group.train_step(inputs, targets, F.cross_entropy, optimizer)
        if round_number == 0:
            torch.save({name: x.cpu() for name, x in model.state_dict().items()}, file)
    values = b"".join(x.cpu().numpy().tobytes() for x in model.state_dict().values())
    return hashlib.sha256(values).hexdigest()[:16]


if __name__ == "__main__":
    make_deterministic()
    print(_train(choose_device(sys.argv[1]), Path(sys.argv[2]), resume=len(sys.argv) > 3))

"""Facts about the machine, and the tests that need a GPU or imitate one elsewhere."""

from __future__ import annotations

import os
import subprocess
import sys
from collections import Counter
from dataclasses import dataclass
from importlib.util import find_spec
from pathlib import Path
from xml.etree import ElementTree

import torch
from support.results import must

from benchmarks.gpu.parts import Bench, PartResult
from neuro_engine.kernels.choice import kernels_of

_TESTS = Path(__file__).parents[2] / "tests"
_CORES_PER_PROCESS = 4


def describe_machine(bench: Bench) -> PartResult:
    """The GPU and the versions of its software."""
    device = bench.device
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


@dataclass(frozen=True)
class PytestFile:
    """A part of the benchmark: a file of tests."""

    subject: str
    file: Path

    def __call__(self, bench: Bench) -> PartResult:
        """The numbers of their outcomes, and the names of those that have not passed."""
        results = bench.work / "results.xml"
        processes = (os.cpu_count() or 1) // _CORES_PER_PROCESS
        options = ["--quiet", "--tb=short", f"--numprocesses={processes}", f"--junitxml={results}"]
        subprocess.run([sys.executable, "-m", "pytest", *options, self.file], check=False)
        outcomes = {
            case.attrib["name"]: next((one.tag for one in case if one.tag in ("failure", "error", "skipped")), "passed")
            for case in ElementTree.parse(results).iter("testcase")  # noqa: S314
        }
        counts = Counter(outcomes.values())
        others = {name: outcome for name, outcome in outcomes.items() if outcome != "passed"}
        failed = counts["failure"] + counts["error"] if counts["passed"] else None
        row = {"tests": self.subject, **counts, "not_passed": others}
        return PartResult([row], [must(f"failed tests of {self.subject}", failed, "==", 0)])


TESTS = (
    PytestFile("the kernels", _TESTS / "property" / "test_fused_kernels.py"),
    PytestFile("the graphs", _TESTS / "unit" / "neuro_engine" / "replay"),
    PytestFile("the model families", _TESTS / "unit" / "workloads" / "training" / "test_presets_on_gpu.py"),
    PytestFile("runs and users' networks", _TESTS / "e2e" / "test_gpu.py"),
)

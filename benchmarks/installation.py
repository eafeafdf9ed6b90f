"""CPU time of the installation in `make run`, against that of version 0.7, which used pip.

Each version gets a new clone and empty caches, once. uv compiles no modules in advance, so the time includes a first
import of the worker and the aggregator. It also includes compiling the kernels. Packages come from where pip's settings
say. Without such settings and without a GPU, version 0.7 already took torch through uv, and the gain is smaller.
It takes 6 CPU minutes. With --quick, only the newest commit is installed.
"""

from __future__ import annotations

import os
import subprocess
import tempfile
from pathlib import Path

from support.results import finish, make_parser, must

from benchmarks.support.ledger import Row
from benchmarks.support.versions import ROOT, time_command

_RELEASE = "5526de31"
_COMPILE = "from neuro_engine.kernels import build; assert build.find()[0] and build.find(build.AGGREGATION)[0]"
_STEPS = {
    "packages_cpu_s": ("make", ".venv/run"),
    "import_cpu_s": (".venv/bin/python", "-c", "import torch, worker.client_app, server.training_app"),
    "kernels_cpu_s": (".venv/bin/python", "-c", _COMPILE),
}


def measure(commit: str) -> Row:
    """The CPU seconds of each step, and their sum."""
    with tempfile.TemporaryDirectory() as work:
        clone = Path(work, "clone")
        subprocess.run(["git", "clone", "--quiet", "--no-checkout", ROOT, clone], check=True)
        subprocess.run(["git", "checkout", "--quiet", commit], cwd=clone, check=True)
        environment = {name: value for name, value in os.environ.items() if not name.startswith("PYTHON")}
        environment |= {name: f"{work}/{name}" for name in ("PIP_CACHE_DIR", "UV_CACHE_DIR", "NEUROFED_CACHE")}
        times = {step: time_command(command, cwd=clone, env=environment) for step, command in _STEPS.items()}
    return {**times, "total_cpu_s": sum(times.values())}


def main() -> None:
    """Run the benchmark."""
    options = make_parser(__doc__).parse_args()
    rows = [{"code": "today", **measure("HEAD")}]
    ratio = None
    if not options.quick:
        rows.append({"code": "0.7", **measure(_RELEASE)})
        ratio = rows[0]["total_cpu_s"] / rows[1]["total_cpu_s"]
    finish("installation", options, [0], rows, [must("CPU time over version 0.7", ratio, "<=", 0.45)], ["uv"])


if __name__ == "__main__":
    main()

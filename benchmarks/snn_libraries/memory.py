"""Peak memory of a training step. Each contestant runs in its own process.

The result is the peak of the resident memory during a few steps, minus the resident memory before the first step. At
that time libraries, data and model are loaded. Gains come from a file, because calibrating would leave memory behind.
"""

from __future__ import annotations

import argparse
import re
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import torch

from benchmarks.snn_libraries import contestants
from benchmarks.support.snn.nets import NETS, Net, batch

_STEPS = 3


def peak_mb(name: str, net: Net, parameters: Path | None) -> float:
    """Peak memory above the baseline, in MB (10^6 bytes).

    Args:
        name: name of the contestant.
        net: one of `NETS`, of any size.
        parameters: see `contestants.trainer`.
    """
    index = next(n for n, known in enumerate(NETS) if known.name == net.name)
    size = [str(net.batch), str(net.steps), str(net.side)]
    command = [sys.executable, "-m", "benchmarks.snn_libraries.memory", name, str(index), *size]
    if parameters is not None:
        command.append(str(parameters))
    done = subprocess.run(command, capture_output=True, text=True, check=True)
    return float(done.stdout.splitlines()[-1])


def _resident_mb(field: str) -> float:
    """A field of /proc/self/status. `getrusage` would also count the time before `exec`."""
    match = re.search(rf"^{field}:\s*(\d+) kB$", Path("/proc/self/status").read_text(), re.MULTILINE)
    assert match is not None
    return int(match[1]) * 1024 / 1e6


def main() -> None:
    """Run in the child process: print the peak memory of one contestant."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("name")
    parser.add_argument("net", type=int)
    for size in ("batch", "steps", "side"):
        parser.add_argument(size, type=int)
    parser.add_argument("parameters", type=Path, nargs="?")
    options = parser.parse_args()
    torch.set_num_threads(2)
    net = replace(NETS[options.net], batch=options.batch, steps=options.steps, side=options.side)
    trainer = contestants.trainer(options.name, net, options.parameters)
    inputs, targets = batch(net)
    baseline_mb = _resident_mb("VmRSS")
    for _ in range(_STEPS):
        trainer.step(inputs, targets)
    print(_resident_mb("VmHWM") - baseline_mb)


if __name__ == "__main__":
    main()

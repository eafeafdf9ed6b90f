"""Runs the suite. After a stop, the same command continues, as long as commit and processor are the same.

Finished rows and results wait in `build/bench`. They replace those in `benchmarks/results` once all are there.
With --quick, nothing is replaced.
"""

from __future__ import annotations

import argparse
import json
import os
import shutil
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

from support.results import name_processor

from benchmarks.suite import RESUMED, SUITE
from neurofed.revision import commit
from neurofed.storage.files import write_atomically
from neurofed.storage.modes import PUBLIC

_ROOT = Path(__file__).resolve().parents[2]


def run_missing(names: Sequence[str], work: Path, *, quick: bool) -> list[str]:
    """Run each benchmark that has no result in `work`. Returns those that failed."""
    failed = []
    for number, name in enumerate(names, 1):
        is_done = (work / f"{name}.json").exists()
        print(f"[{number}/{len(names)}] {name}{': already done' if is_done else ''}", flush=True)
        if not is_done and not _run_benchmark(name, work, quick=quick):
            failed.append(name)
    return failed


def _run_benchmark(name: str, work: Path, *, quick: bool) -> bool:
    """Its `total_cpu_s` includes the attempts that failed, or were stopped by Ctrl-C."""
    folder = work / name
    folder.mkdir(parents=True, exist_ok=True)
    command = [sys.executable, "-m", f"benchmarks.{name}", "--json", str(folder / "result.json")]
    if name in RESUMED:
        command += ["--keep", str(folder / "rows.json")]
    if quick:
        command.append("--quick")
    began_s = _read_children_cpu_s()
    try:
        with subprocess.Popen(command, cwd=_ROOT) as process:
            try:
                process.wait()
            finally:
                process.wait()  # Ctrl-C has reached it too
    finally:
        with (folder / "cpu_s").open("a") as attempts:
            print(_read_children_cpu_s() - began_s, file=attempts)
    if process.returncode:
        return False
    result = json.loads((folder / "result.json").read_text())
    result["total_cpu_s"] = sum(map(float, (folder / "cpu_s").read_text().split()))
    write_atomically(work / f"{name}.json", (json.dumps(result, indent=1) + "\n").encode(), PUBLIC)
    shutil.rmtree(folder)
    return True


def _read_children_cpu_s() -> float:
    times = os.times()
    return times.children_user + times.children_system


def store_results(names: Sequence[str], work: Path, benchmarks: Path) -> None:
    """Copy the results into the tree. One replaces the record of its name."""
    files = [work / f"{name}.json" for name in names]
    commits = {file.name: json.loads(file.read_text())["commit"] for file in files}
    if len(set(commits.values())) > 1:
        raise SystemExit(f"the commit changed while the suite ran ({commits}): run it in a clone of its own")
    (benchmarks / "results").mkdir(exist_ok=True)
    for file in files:
        stored = benchmarks / "results" / file.name
        if stored.exists() and (lacking := _list_builds(stored) - _list_builds(file)):
            print(f"{stored} stays, because this processor lacks {', '.join(sorted(lacking))}; yours is {file}")
            continue
        shutil.copy(file, stored)
        (benchmarks / "records" / file.name).unlink(missing_ok=True)


def _list_builds(result: Path) -> set[str]:
    """The builds of the kernels that a result compares. The README quotes each of them."""
    return {row["build"] for row in json.loads(result.read_text()).get("rows", ()) if "build" in row}


def main() -> None:
    """Run the suite."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--quick", action="store_true", help="only check that each benchmark works")
    quick = parser.parse_args().quick
    changed = subprocess.check_output(["git", "diff", "--name-only", "HEAD"], cwd=_ROOT, text=True).split()
    if changed and not quick:
        parser.error(f"a result names its commit, but {changed[0]} has changes: commit them first")
    work = _ROOT / "build" / "bench" / "-".join([commit(), *name_processor().split(), "quick" if quick else "full"])
    if failed := run_missing(SUITE, work, quick=quick):
        raise SystemExit(f"these benchmarks failed: {', '.join(failed)}. The same command repeats only those")
    if not quick:
        store_results(SUITE, work, _ROOT / "benchmarks")


if __name__ == "__main__":
    main()

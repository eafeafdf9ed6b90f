"""`neurofed bench`: run the benchmarks of a source checkout, and check their targets."""

from __future__ import annotations

import json
import os
import pkgutil
import runpy
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

import click

from neuro_engine.nesting import parse_json
from neurofed.cli.options import json_option
from neurofed.errors import MachineError, UnknownNameError, nearest

_ROOT = Path(__file__).resolve().parents[2]
_NOT_BENCHMARKS = {"container_faults", "report", "suite", "support"}


@click.command()
@click.argument("names", metavar="[NAME]...", nargs=-1)
@click.option("--quick", is_flag=True, help="Run each benchmark for about a minute. The results are rough.")
@json_option
def bench(names: tuple[str, ...], quick: bool, as_json: bool) -> None:
    """Run benchmarks or drills, and check whether they meet their targets. Default: the suite of the report.

    This takes hours without --quick. It needs a checkout of the source; the installed package has no benchmarks.
    Results of full runs are in benchmarks/report.md.
    """
    folder = _ROOT / "benchmarks"
    if not (folder / "suite").is_dir():
        raise MachineError(
            f"the package installed in {_ROOT} has no benchmarks; "
            "clone the repository, then run `make run` and `.venv/bin/neurofed bench` in it"
        )
    suite = runpy.run_path(str(folder / "suite" / "__init__.py"))["SUITE"]
    known = {*suite, *_list_programs("benchmarks"), *_list_programs("tests/drills")}
    if unknown := next((name for name in names if known.isdisjoint((name, name.partition(".")[0]))), None):
        raise UnknownNameError(f"unknown benchmark {unknown!r}: {nearest(unknown, known)}")
    results: list[dict[str, Any]] = []
    failed = []
    for name in names or suite:
        result = _run_benchmark(name, quick, verbose=not as_json)
        if result is None:
            failed.append(name)
        else:
            results.append(result)
    if as_json:
        click.echo(json.dumps(results))
    if failed:
        command = f"PYTHONPATH=tests python -m {_find_module(failed[0])}"
        raise MachineError(f"these benchmarks failed: {', '.join(failed)}; run `{command}` to see why")


def _list_programs(folder: str) -> set[str]:
    names = {module.name for module in pkgutil.iter_modules([str(_ROOT / folder)])}
    return {name for name in names - _NOT_BENCHMARKS if not name.startswith("test_")}


def _find_module(name: str) -> str:
    return f"drills.{name}" if name.partition(".")[0] in _list_programs("tests/drills") else f"benchmarks.{name}"


def _run_benchmark(name: str, quick: bool, verbose: bool) -> dict[str, Any] | None:
    """Run a benchmark and return its results. If it fails, print the reason and return None."""
    with tempfile.TemporaryDirectory() as folder:
        file = Path(folder) / "result.json"
        command = [sys.executable, "-m", _find_module(name), "--json", str(file), *(["--quick"] if quick else [])]
        if verbose:
            click.echo(f"{name}:")
        path = os.pathsep.join(filter(None, (os.environ.get("PYTHONPATH"), str(_ROOT / "tests"))))
        environment = {**os.environ, "PYTHONPATH": path}
        done = subprocess.run(command, cwd=_ROOT, env=environment, capture_output=True, text=True, check=False)
        if verbose:
            verdicts = (line for line in done.stdout.splitlines() if line.startswith(("met: ", "MISSED: ")))
            click.echo("".join(f"  {line}\n" for line in verdicts), nl=False)
        if done.returncode or not file.exists():
            click.echo(f"  {name} failed: {(done.stderr.strip() or 'no results').splitlines()[-1]}", err=True)
            return None
        result: dict[str, Any] = parse_json(file.read_text())
        return result

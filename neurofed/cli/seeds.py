"""Lets `neurofed run` and `neurofed simulate` train one run for each of several seeds."""

from __future__ import annotations

import functools
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, NoReturn

import click

from neurofed.cli.local_run import RunEnd, format_out
from neurofed.cli.reports import compare_stored_runs, print_means
from neurofed.errors import ConfigError, RunStateError
from neurofed.options import spec
from neurofed.options.compatibility import adds_noise
from neurofed.storage.run_folder import EVENTS_FILE
from neurofed.system.commands import format_command
from neurofed.v1.control_pb2 import RunSpec


def for_each_seed(train: Callable[..., RunEnd]) -> Callable[..., NoReturn]:
    """Make a command of a function that trains one run. It ends with the first run that does not complete."""

    @functools.wraps(train)
    def command(*, seed: tuple[int, ...], **options: Any) -> NoReturn:
        if len(seed) > 1:
            sys.exit(_train_all(train, seed, options))
        end = train(seed=seed[0], **options)
        for text in filter(None, (end.report, end.next_steps)):
            click.echo(text)
        sys.exit(end.exit_code)

    return command


def _train_all(train: Callable[..., RunEnd], seeds: Sequence[int], options: Mapping[str, Any]) -> int:
    """Returns the exit code."""
    _check_options(seeds, options)
    out, as_json = options["out"], options["as_json"]
    study = options["run_id"] or time.strftime("%Y%m%d-%H%M%S")
    names = [f"{study}-seed{seed}" for seed in seeds]
    _require_new_runs(out, names)
    if adds_noise(RunSpec(privacy=options["privacy"])):
        click.echo(
            "warning: each seed's run spends its own epsilon, so all of their models together reveal more", err=True
        )
    ends: list[RunEnd] = []
    for number, (seed, name) in enumerate(zip(seeds, names, strict=True), 1):
        if not as_json:
            click.echo(f"seed {seed}, run {number} of {len(seeds)}: {name}")
        ends.append(train(**{**options, "seed": seed, "run_id": name}))
        if ends[-1].exit_code:
            break
    if left := ",".join(map(str, seeds[len(ends) :])):
        # A single seed does not add itself to the name
        name = study if "," in left else names[-1]
        click.echo(
            f"neurofed: some seeds have not run: repeat the command with --seed {left} --run-id {name}", err=True
        )
    if as_json:
        click.echo(f"[{', '.join(end.report for end in ends if end.report)}]")
    elif not ends[-1].exit_code:
        print_means(compare_stored_runs(out, names))
        compare = format_command(f"compare {' '.join(names)}{format_out(out)} --plot study.svg")
        click.echo(f"next, to draw these runs, with any others that you add: {compare}")
    return ends[-1].exit_code


def _check_options(seeds: Sequence[int], options: Mapping[str, Any]) -> None:
    """Nothing may be found wrong only after the first runs have trained."""
    for seed in seeds:
        if seeds.count(seed) > 1:
            raise ConfigError(f"--seed: {seed} is given twice: remove one")
        spec.create_spec({**{name: one.default for name, one in spec.OPTIONS.items()}, "seed": seed}, {})
    if options["resume"]:
        raise ConfigError("--seed: cannot be used with --resume, because a resumed run keeps its settings: remove it")
    for name in ("new_examples", "every_s"):
        if options[name]:
            raise ConfigError(
                f"several seeds cannot be used with --{spec.OPTIONS[name].key}, because a continual run would keep "
                "the next seed waiting: give one seed"
            )


def _require_new_runs(out: Path, names: Sequence[str]) -> None:
    for name in names:
        if (out / spec.require_run_id(name) / EVENTS_FILE).exists():
            raise RunStateError(f"the run {name!r} already exists in {out}: choose another --run-id, or other seeds")

"""Writes the manual's list of environment variables: `python docs/site/environment.py`."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import click

from neurofed.cli import cli

ROOT: Final = Path(__file__).resolve().parents[2]
PAGE: Final = ROOT / "docs/reference/environment.md"
_WITHOUT_OPTION: Final = {
    "NEUROFED_CACHE": "Folder for compiled kernels and the other caches. Default: `neurofed` in the user's cache.",
    "NEUROFED_CROSSOVER": "The density of spikes above which all kernels compute densely. It affects rounding.",
    "NEUROFED_DATA": "Folder with the real data of tests and benchmarks.",
    "NEUROFED_DATA_NAME": "In a worker's container: the name under which it offers `/data`.",
    "NEUROFED_DEPLOYMENT": "`compose`, `kubernetes` or `board`: how the process was started, so that its advice fits. "
    "The files in `deploy` set it.",
    "NEUROFED_EXAMPLE_CACHE": "Folder in which decoded examples and their features are cached.",
    "NEUROFED_EXAMPLE_CACHE_MIB": "Size limit of the example cache in MiB. Default: 2048. 0 turns the cache off.",
    "NEUROFED_FROZEN_CACHE": "Folder in which converted backbones are cached.",
    "NEUROFED_GRAPHS": "With 0, training on a GPU uses no CUDA graphs.",
    "NEUROFED_HEALTH_FILE": "A file that the process touches while it works, for a container's health check.",
    "NEUROFED_IMDN_URL": "A mirror of `imdn_baseline.pth`, the pretrained network of super-resolution.",
    "NEUROFED_INVITATIONS": "Folder in which the aggregator records the boards' lines. Default: `invitations` in its "
    "`--tls-dir`.",
    "NEUROFED_KERNELS": "`reference` replaces our kernels by torch. `fused` with `TRITON_INTERPRET=1` runs the GPU "
    "kernels on the CPU.",
    "NEUROFED_LISTEN": "On Flower's engines: the `HOST:PORT` at which `neurofed monitor` can watch the run.",
    "NEUROFED_PROXY": "The HTTP proxy through which a machine reaches the aggregator, as `http://HOST:PORT`.",
    "NEUROFED_REALESRGAN_URL": "A mirror of the folder with the two published files of Real-ESRGAN.",
    "NEUROFED_RUNS": "On Flower's engines: the folder that holds the runs. Default: `runs`.",
    "NEUROFED_TRACES": "With `otlp`, rounds are sent as OpenTelemetry traces.",
    "NEUROFED_WORKERS": "The default of `--workers` for `neurofed submit`.",
}
_INTRODUCTION: Final = """# Environment variables

An option can be set as `NEUROFED_COMMAND_OPTION`, such as `NEUROFED_WORKER_JOIN_THREADS` or `NEUROFED_SERVER_HTTP`.
A flag overrides the variable, and the variable overrides `neurofed --config FILE`.
`python docs/site/environment.py` writes this page."""


def render_page() -> str:
    """The page as Markdown."""
    sections = {
        "Options with a shorter variable": dict(sorted(_iter_options(cli))),
        "Variables without an option": _WITHOUT_OPTION,
        "Compose, in `deploy/.env`": dict(_iter_compose_variables()),
    }
    lines = [_INTRODUCTION]
    for title, variables in sections.items():
        lines += ["", f"## {title}", "", "| variable | meaning |", "|---|---|"]
        lines += [f"| `{name}` | {meaning} |" for name, meaning in variables.items()]
    return "\n".join(lines) + "\n"


def _iter_options(command: click.Command) -> Iterator[tuple[str, str]]:
    for option in command.params:
        if isinstance(option, click.Option) and isinstance(option.envvar, str):
            yield option.envvar, f"`{option.opts[0]}`: {option.help}"
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            if child := command.get_command(context, name):
                yield from _iter_options(child)


def _iter_compose_variables() -> Iterator[tuple[str, str]]:
    text = (ROOT / "deploy/env.example").read_text()
    for comment, variables in re.findall(r"((?:^# .*\n)+)((?:^#\w+=.*\n)+)", text, re.MULTILINE):
        names = "`, `".join(line.strip("#=") for line in variables.splitlines())
        yield names, " ".join(line.removeprefix("# ") for line in comment.splitlines())


if __name__ == "__main__":
    PAGE.write_text(render_page())

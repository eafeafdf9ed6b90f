"""Pages of the reference that are written by what they describe, so that they cannot be out of date."""

from __future__ import annotations

import ast
import asyncio
import dataclasses
import importlib
import inspect
import itertools
import re
import tempfile
import tomllib
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

import click
import yaml

from neurofed.cli.defaults import format_toml_value
from neurofed.options.meanings import describe_settings_class, read_meanings

ROOT = Path(__file__).resolve().parents[2]
PYTHON = (
    "neurofed",
    "neuro_engine.core_group",
    "neuro_engine.network",
    "neuro_engine.layers",
    "neuro_engine.models",
    "neuro_engine.neuron",
    "neuro_engine.surrogate",
    "neuro_engine.encoding",
    "neuro_engine.calibration",
    "neuro_engine.regularisation",
    "neuro_engine.convert",
    "neuro_engine.nir_io",
    "neuro_engine.trace",
    "neuro_engine.chip",
    "neuro_engine.cost",
    "workloads.base",
    "workloads.task",
    "workloads.dataset_task",
    "workloads.data.dataset",
    "workloads.plugin",
    "workloads.settings",
    "workloads.partition",
    "workloads.prediction",
    "workloads.prediction.Prediction",
    "workloads.samples",
    "server.aggregation.base",
    "neurofed.client",
    "neurofed.errors",
    "neuro_engine.extras.install_command",
    "neuro_engine.models.pretrained.ConvertedBackbone",
    "neuro_engine.models.pretrained.convert_backbone",
    "neuro_engine.models.pretrained.load_backbone",
    "neuro_engine.models.topology.Block",
    "neuro_engine.models.topology.Conv",
    "neuro_engine.models.topology.Pool",
    "neuro_engine.kernels.build.find",
    "neuro_engine.threads.use_threads",
    "server.aggregation.Family",
    "workloads.data.images.read_image",
    "workloads.data.synthetic.moving_actions.MOTIONS",
    "workloads.data.synthetic.moving_actions.MovingActions",
    "workloads.data.videos.is_video",
    "workloads.own_data.Example",
    "workloads.own_data.KINDS",
    "workloads.own_data.Layout",
    "workloads.own_data.OwnData",
    "workloads.own_data.TakesOwnData",
    "workloads.own_data.list_examples",
    "workloads.own_data.parse_class_names",
    "workloads.rules.WorkloadConflict",
    "workloads.tclsta.fine_tuned.clips.ChangeReader",
)
"""The public modules, and the public names of internal modules. tests/golden/python_api.txt has their signatures."""
_METRIC_MODULES = ("neurofed.metrics", "workloads.super_resolution.common.base_task", "workloads.interpolation.task")
_PROVENANCES = ("Measured", "Counted", "Modelled")
_WITHOUT_OPTION = {
    "NEUROFED_ALLOW": "Files and folders that a run may name on this worker, as with `neurofed worker join --allow`. "
    "Colons separate them.",
    "NEUROFED_CACHE": "Folder for compiled kernels and the other caches. Default: `neurofed` in the user's cache.",
    "NEUROFED_CODE_DIR": "Folder for the saved versions of your packages. Default: `~/.local/state/neurofed/.code`.",
    "NEUROFED_CROSSOVER": "The density of spikes above which all kernels compute densely. It affects rounding.",
    "NEUROFED_DATA": "Folder with the real data of tests and benchmarks.",
    "NEUROFED_DATA_NAME": "In a worker's container: the name of the local data in `/data`.",
    "NEUROFED_DEPLOYMENT": "`compose`, `kubernetes` or `board`: how the process was started, so that its advice fits. "
    "The files in `deploy` set it.",
    "NEUROFED_EXAMPLE_CACHE": "Folder in which decoded examples and their features are cached.",
    "NEUROFED_EXAMPLE_CACHE_MIB": "Size limit of the example cache in MiB. Default: 2048. 0 turns the cache off.",
    "NEUROFED_FROZEN_CACHE": "Folder in which converted backbones are cached.",
    "NEUROFED_GRAPHS": "With 0, training on a GPU uses no CUDA graphs.",
    "NEUROFED_HEALTH_FILE": "A file that the process touches while it works, for a container's health check.",
    "NEUROFED_IMDN_URL": "A mirror of `imdn_baseline.pth`, the pretrained network of super-resolution.",
    "NEUROFED_IMAGE_EXTRAS": "The extras of a container image, for advice on a missing one. The Dockerfile sets it.",
    "NEUROFED_INVITATIONS": "Folder in which the aggregator records invitations. Default: `invitations` in its "
    "`--tls-dir`.",
    "NEUROFED_KERNELS": "`reference` replaces our kernels by torch. `fused` with `TRITON_INTERPRET=1` runs the GPU "
    "kernels on the CPU.",
    "NEUROFED_LISTEN": "On Flower's engines: the `HOST:PORT` at which `neurofed monitor` can watch the run.",
    "NEUROFED_PACKAGE_KEY": "The key with which a board decrypts your packages. The invitation sets it.",
    "NEUROFED_PREDICTION_TMPDIR": "Folder for the files that a worker gets to predict on. Default: that of `TMPDIR`.",
    "NEUROFED_PROXY": "The HTTP proxy through which a machine reaches the aggregator, as `http://HOST:PORT`.",
    "NEUROFED_REALESRGAN_URL": "A mirror of the folder with the two published files of Real-ESRGAN.",
    "NEUROFED_RUNS": "On Flower's engines: the folder that holds the runs. Default: `runs`.",
    "NEUROFED_SHARE_WITH_GROUP": "With 1, the group of a private file may use it too, as far as the umask allows.",
    "NEUROFED_TRACES": "With `otlp`, rounds are sent as OpenTelemetry traces.",
    "NEUROFED_USE_INSTALLED_CODE": "With 1, a model runs with your installed package, also if other code trained it.",
    "NEUROFED_TRUSTED_USERS": "The other users of this machine that a process trusts on loopback ports, with commas.",
    "NEUROFED_WORKERS": "The default of `--workers` for `neurofed submit`.",
}


def commands() -> str:
    """Every command with its options, as `--help` has them."""
    from neurofed.cli import cli

    context = click.Context(cli, info_name="neurofed")
    lines = ["# Commands", "", "This page has the text that each command prints with `--help`."]
    lines += [
        "",
        "A flag overrides the variable `NEUROFED_COMMAND_OPTION` in the environment. That variable overrides the "
        "file of",
    ]
    lines += ["`neurofed --config FILE`, and the file overrides the option's default.", *_command(cli, context, 2)]
    return "\n".join(lines) + "\n"


def _command(command: click.Command, context: click.Context, level: int) -> Iterator[str]:
    if isinstance(command, click.Group):
        for name in command.list_commands(context):
            child = command.get_command(context, name)
            if child is not None:
                own = click.Context(child, info_name=name, parent=context)
                yield from ("", f"{'#' * min(level, 4)} {own.command_path}", "", "```text", child.get_help(own), "```")
                yield from _command(child, own, level + 1)


def settings() -> str:
    """What `--set KIND.KEY=VALUE` can be said of."""
    from neurofed import codecs
    from server import aggregation, privacy
    from server.rounds import selection
    from workloads import registry

    lines = [
        "# Settings",
        "",
        "This page lists the settings that `--set KIND.KEY=VALUE` changes. Choices without settings are left out.",
    ]
    for name in registry.available():
        workload = registry.load(name)
        lines += [
            "",
            f"## `--workload {name}`",
            "",
            f"{workload.summary}.",
            "",
            "| `--preset` | purpose |",
            "|---|---|",
        ]
        lines += [f"| `{preset}` | {registry.describe_preset(workload, preset)} |" for preset in workload.presets]
        for kind in dict.fromkeys(map(type, workload.presets.values())):
            presets = {preset: chosen for preset, chosen in workload.presets.items() if type(chosen) is kind}
            lines += ["", *_settings_by_preset(kind, presets)]
    found: dict[str, dict[str, Any]] = {
        "strategy": {name: family.defaults for name, family in aggregation.BUILT_IN.items()},
        "codec": {"NAME": codecs.Settings()},
        "selection": dict(selection.DEFAULTS),
        "privacy": dict(privacy.DEFAULTS),
    }
    for kind, tables in found.items():
        for name, defaults in tables.items():
            if dataclasses.fields(defaults):
                lines += [
                    "",
                    f"## `--{kind} {name}`",
                    "",
                    *_documented(type(defaults), kind, "-" if kind == "codec" else "_"),
                ]
    return "\n".join(lines) + "\n"


def _settings_by_preset(kind: type[Any], presets: Mapping[str, Any]) -> Iterator[str]:
    """A row for each setting: its meaning, its value in the first preset, and the presets with another value."""
    first = next(iter(presets))
    yield f"| `workload.KEY` | meaning | in `{first}` | in other presets |"
    yield "|---|---|---|---|"
    for key, meaning in describe_settings_class(kind).items():
        values = {preset: format_toml_value(getattr(chosen, key)) or '""' for preset, chosen in presets.items()}
        others = ", ".join(f"{preset}: `{value}`" for preset, value in values.items() if value != values[first])
        yield f"| `{key}` | {meaning} | `{values[first]}` | {others} |"


def _documented(table: type[Any], kind: str, dash: str = "_") -> Iterator[str]:
    """A row for each field of a dataclass, with the words of its docstring."""
    meanings = read_meanings(table)
    yield f"| `{kind}.KEY` | default | |"
    yield "|---|---|---|"
    for field in dataclasses.fields(table):
        default = "" if field.default is dataclasses.MISSING else f"`{field.default}`"
        yield f"| `{field.name.replace('_', dash)}` | {default} | {meanings[field.name]} |"


def protocol() -> str:
    """Services and messages of the protocol, with their comments."""
    lines = [
        "# Protocol",
        "",
        "`proto/neurofed/v1`, protocol buffers over gRPC. [Formats](../formats.md) explains how the messages are used.",
    ]
    for path in sorted((ROOT / "proto" / "neurofed" / "v1").glob("*.proto")):
        text = path.read_text()
        lines += ["", f"## {path.name}"]
        for comment, kind, name, body in re.findall(
            r"((?:^// .*\n)*)^(service|message|enum) (\w+) \{\n(.*?)^\}", text, re.MULTILINE | re.DOTALL
        ):
            words = " ".join(line.removeprefix("//").strip() for line in comment.splitlines())
            lines += ["", f"### {kind} {name}", "", words, "", "```proto", inspect.cleandoc(body), "```"]
    return "\n".join(lines) + "\n"


def chips() -> str:
    """The shipped chips, and what each key of a chip's file says."""
    from neuro_engine.chip import schema

    lines = ["# Chips", "", "`neurofed chips show NAME` prints a chip with the source of every value."]
    for path in sorted((ROOT / "neuro_engine" / "chips").glob("*.toml")):
        chip = tomllib.loads(path.read_text())
        lines += ["", f"## {path.stem}", "", " ".join(str(chip.get("description", chip.get("summary", ""))).split())]
    lines += ["", "## Keys of a chip's file"]
    for name, table in inspect.getmembers(schema, dataclasses.is_dataclass):
        if table.__module__ == schema.__name__:
            about = inspect.cleandoc(table.__doc__ or "").split("\n\nAttributes:")[0]
            lines += ["", f"### {re.sub(r'(?<!^)(?=[A-Z])', '_', name).lower()}", "", about, ""]
            lines += _documented(table, name.lower())
    return "\n".join(lines) + "\n"


def python() -> str:
    """The public names, from their docstrings."""
    return "\n".join(["# Python", *(f"\n::: {name}" for name in PYTHON)]) + "\n"


def environment() -> str:
    """The environment variables of the commands and of Compose."""
    from neurofed.cli import cli

    sections = {
        "Options with a shorter variable": dict(sorted(_iter_options(cli))),
        "Variables without an option": _WITHOUT_OPTION,
        "Compose, in `deploy/.env`": dict(_iter_compose_variables()),
    }
    lines = [
        "# Environment variables",
        "",
        "An option can be set as `NEUROFED_COMMAND_OPTION`, such as `NEUROFED_SERVER_HTTP`.",
        "`NEUROFED_WORKER_JOIN_THREADS` also applies to the workers that `neurofed run` starts.",
        "A flag overrides the variable, and the variable overrides `neurofed --config FILE`.",
    ]
    for title, variables in sections.items():
        lines += _section(title, ("variable", "meaning"), ((f"`{name}`", text) for name, text in variables.items()))
    return "\n".join(lines) + "\n"


def _iter_options(command: click.Command) -> Iterator[tuple[str, str]]:
    for option in command.params:
        if isinstance(option, click.Option) and option.envvar:
            names = [option.envvar] if isinstance(option.envvar, str) else option.envvar
            yield "`, `".join(names), f"`{option.opts[0]}`: {option.help}"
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


def metrics() -> str:
    """The metrics of a run, and the series, recording rules and alerts for Prometheus."""
    from worker.prometheus import WorkerCollector

    lines = [
        "# Metric names",
        "",
        "[Monitor a federation](../monitor.md#read-the-data-from-a-program) explains how to read the metrics.",
        "In a name, `ENGINE` is `fp`, `bp`, `wg`, `update`, or `backbone` for the forward pass of a frozen backbone.",
        "`TENSOR_CLASS` is `input`, `spikes`, `current`, `membrane`, `gradient`, `weights`, `weight_gradient` or",
        "`optimizer`. Counts and costs cover only the workers' training and the final head refit.",
    ]
    found = [metric for module in _METRIC_MODULES for metric in _iter_run_metrics(module)]
    for provenance in _PROVENANCES:
        rows = ((names, meaning) for names, meaning, kind in found if kind == provenance)
        lines += _section(f"{provenance} in a run", ("name", "meaning"), rows)
    with tempfile.TemporaryDirectory() as folder:
        of_aggregator = asyncio.run(_collect_from_aggregator(Path(folder)))
    for title, families in (("the aggregator", of_aggregator), ("a worker", WorkerCollector().collect())):
        rows = map(_describe_series, families)
        lines += _section(f"Series of {title}", ("name", "type", "labels", "meaning"), rows)
    rows = ((f"`{rule['record']}`", f"`{rule['expr']}`") for rule in _read_rules("rules.yml"))
    lines += _section("Recording rules", ("name", "expression"), rows)
    rows = (
        (f"`{rule['alert']}`", rule["labels"]["severity"], f"`{rule['expr']}`", rule.get("for", ""))
        for rule in _read_rules("alerts.yml")
    )
    lines += _section("Alerts", ("name", "severity", "condition", "for"), rows)
    return "\n".join(lines) + "\n"


def _iter_run_metrics(module_name: str) -> Iterator[tuple[str, str, str]]:
    """Names, meaning and provenance of a module's constants whose docstring ends with a provenance."""
    module = importlib.import_module(module_name)
    for statement, below in itertools.pairwise(ast.parse(inspect.getsource(module)).body):
        match statement, below:
            case ast.Assign(targets=[target]), ast.Expr(value=ast.Constant(value=str(docstring))):
                meaning, _, provenance = " ".join(docstring.split()).removesuffix(".").rpartition(" ")
                if provenance in _PROVENANCES:
                    names = [getattr(module, node.id) for node in ast.walk(target) if isinstance(node, ast.Name)]
                    yield ", ".join(f"`{name}`" for name in names), meaning, provenance


async def _collect_from_aggregator(folder: Path) -> list[Any]:
    """The metric families of an aggregator with an empty run. A family is there even if it has no value."""
    from neurofed.v1.monitor_pb2 import RunSubmitted
    from server.fleet.service import FleetService
    from server.runs.queue import RunManager
    from server.runs.run import Run
    from server.web.live_run import Feed
    from server.web.live_runs import Feeds
    from server.web.prometheus import _RunCollector

    fleet = FleetService()
    runs = RunManager(folder, fleet)
    run = Run(folder / "empty")
    run.log.emit(RunSubmitted(run_id="empty"))
    run.log.close()
    feed = Feed(run, list)
    try:
        return list(_RunCollector(feed, Feeds(runs, fleet), folder, ()).collect())
    finally:
        feed.close()
        await asyncio.to_thread(runs.close, stop=False)


def _describe_series(family: Any) -> tuple[str, ...]:
    suffix = "_total" if family.type == "counter" else ""
    labels = family._labelnames  # a family without values shows them nowhere else
    return f"`{family.name}{suffix}`", family.type, ", ".join(labels), family.documentation


def _read_rules(file: str) -> list[dict[str, Any]]:
    groups = yaml.safe_load((ROOT / "deploy/monitoring" / file).read_text())["groups"]
    return [rule for group in groups for rule in group["rules"]]


def _section(title: str, columns: Sequence[str], rows: Iterable[Sequence[str]]) -> list[str]:
    """A heading and a table."""
    return ["", f"## {title}", "", *(f"| {' | '.join(row)} |" for row in (columns, ["---"] * len(columns), *rows))]

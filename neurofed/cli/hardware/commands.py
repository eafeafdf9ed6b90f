"""`neurofed profile`, `sweep` and `claims`: the modelled cost of training on a chip."""

from __future__ import annotations

import csv
import io
import json
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from neurofed.cli import numbers
from neurofed.cli.completion import complete_presets
from neurofed.cli.ignored import warn_of_no_effect, warn_of_options
from neurofed.cli.options import F, json_option, split_chips
from neurofed.errors import ConfigError

if TYPE_CHECKING:
    from neuro_engine.chip import Chip
    from neuro_engine.studies.claims import Claims
    from neuro_engine.studies.profile import Profile
    from neurofed.cli.hardware.target import ProfileTarget

_DEFAULT_CHIP, _PUBLISHED_CHIP, _DEFAULT_PRESET = "core20_28nm", "core32_28nm", "small"
_PICTURE_WIDTH = 1000
_TARGET_ARGUMENT = click.argument("target")
_MAX_STEPS, _MAX_BATCH = 1_000_000, 1_000_000_000
_PRESET_OPTION = click.option(
    "--preset",
    default=_DEFAULT_PRESET,
    show_default=True,
    shell_complete=complete_presets,
    help="Named group of workload settings.",
)
_STEP_OPTIONS = (
    click.option(
        "--batch",
        type=int,
        help=f"Samples per training step, up to {_MAX_BATCH}. Default: a usual value for the network.",
    ),
    click.option("--norm", default="", help="Normalization, such as weight or batch. Default: the network's."),
    click.option(
        "--steps",
        type=click.IntRange(1, _MAX_STEPS),
        help="Number of time steps. Default: the network's; 4 for a NIR file.",
    ),
    click.option(
        "--sparsity",
        "sparsity_file",
        type=click.Path(path_type=Path),
        help="File with firing rates and gradient densities, or report.json of a run.",
    ),
    click.option(
        "--spike-rate", type=float, help="Firing rate of all layers: fraction of neurons that fire per time step."
    ),
    click.option("--gradient-density", type=float, help="Fraction of the input currents' gradients that are not zero."),
    click.option(
        "--set", "settings", multiple=True, metavar="KEY=VALUE", help="Change a parameter of the chip; repeatable."
    ),
)


def _out_option(contents: str) -> Callable[[F], F]:
    folder = click.Path(file_okay=False, path_type=Path)
    return click.option("--out", type=folder, default=None, help=f"Folder for {contents}.")


def _step_options(function: F) -> F:
    for option in reversed(_STEP_OPTIONS):
        function = option(function)
    return function


@click.command()
@_TARGET_ARGUMENT
@click.option(
    "--chip", help=f"Chip or its TOML file, or a list A,B,... of several. Default: a run's own, or {_DEFAULT_CHIP}."
)
@_PRESET_OPTION
@_step_options
@_out_option("profile.json, the charts and the schedule")
@json_option
def profile(target: str, chip: str | None, out: Path | None, as_json: bool, **options: Any) -> None:
    """Model the time, energy and DRAM traffic of one training step of TARGET on a chip.

    TARGET is the name of a network, workload:NAME, a .nir file, or a run: its name in runs/, or its folder.
    It can also be a .json file of `meter.save`, which has its own chip.
    """
    from neurofed.cli.hardware.data import serialize_profile
    from neurofed.cli.hardware.tables import make_console, show_profile

    profiles = _compute_profiles(target, () if chip is None else split_chips(chip), **options)
    reports = [serialize_profile(each) for each in profiles]
    for each, data in zip(profiles, reports, strict=True):
        if out is not None:
            _write_profile(out if len(reports) == 1 else out / each.chip.name, each, data)
    if as_json:
        click.echo(_format_json(reports[0] if len(reports) == 1 else reports))
        return
    console = make_console()
    for data in reports:
        show_profile(data, console)
    if out is not None:
        click.echo(f"diagrams and JSON: {out}", err=True)


@click.command()
@_TARGET_ARGUMENT
@click.option(
    "--vary",
    multiple=True,
    required=True,
    metavar="KEY=VALUES",
    help="Parameter and its values: V1,V2,... or START:STOP:xFACTOR; repeatable.",
)
@click.option(
    "--random",
    "points",
    type=numbers.COUNT,
    help="Number of random points to take from the grid. Default: all points.",
)
@click.option(
    "--seed",
    type=numbers.WideRange(-(2**63), numbers.SEED.max),
    default=0,
    show_default=True,
    help="Random seed of --random.",
)
@click.option("--chip", help=f"Chip to vary, or its TOML file. Default: a run's own, or {_DEFAULT_CHIP}.")
@_PRESET_OPTION
@_step_options
@_out_option("sweep.json, sweep.csv and pareto.svg")
@json_option
def sweep(
    target: str, vary: tuple[str, ...], points: int | None, seed: int, out: Path | None, as_json: bool, **options: Any
) -> None:
    """Vary a chip's parameters. Shows energy and time per sample of TARGET, and the Pareto front."""
    from neurofed.cli.hardware.data import serialize_sweep
    from neurofed.cli.hardware.tables import make_console, show_sweep

    if points is None:
        warn_of_options("seed", reason="without --random")
    data = serialize_sweep(*_compute_sweep(target, vary, points, seed, **options))
    if out is not None:
        _write_sweep(out, data)
    if as_json:
        click.echo(_format_json(data))
        return
    show_sweep(data, make_console())


@click.command()
@click.option("--chip", default=_PUBLISHED_CHIP, show_default=True, help="Chip or its TOML file.")
@click.option("--definitions", is_flag=True, help="Show the abstract's claims under all other definitions instead.")
@click.option(
    "--networks",
    default="",
    metavar="A,B,...",
    help="Networks, as TARGET of `neurofed profile`; implies --definitions. Default: six of the catalogue.",
)
@click.option(
    "--preset",
    default="",
    help="Named group of workload settings; implies --definitions. Without --networks it adds all workloads.",
)
@_out_option("claims.json")
@json_option
def claims(chip: str, definitions: bool, networks: str, preset: str, out: Path | None, as_json: bool) -> None:
    """Show each published figure of arXiv:2412.05302 beside ours, and whether ours is fitted, assumed or predicted."""
    from neuro_engine.studies.paper import compare_with_paper
    from neurofed.cli.hardware.data import serialize_claims, serialize_figures
    from neurofed.cli.hardware.tables import make_console, show_claims, show_figures
    from neurofed.cli.hardware.target import load_chip, translate_errors

    loaded_chip = load_chip(chip)
    if definitions or networks or preset:
        data, show = serialize_claims(_compute_definitions(loaded_chip, networks, preset)), show_claims
    else:
        with translate_errors("claims"):
            data, show = serialize_figures(compare_with_paper(loaded_chip)), show_figures
    if out is not None:
        _write_texts(out, {"claims.json": _format_json(data)})
    if as_json:
        click.echo(_format_json(data))
        return
    show(data, make_console())


def _compute_definitions(chip: Chip, networks: str, preset: str) -> Claims:
    from rich.progress import track

    from neuro_engine.studies.claims import NETWORKS, NetworkCase, compute_claims
    from neurofed.cli.console import TextConsole
    from neurofed.cli.hardware.target import WORKLOAD_PREFIX, load_target, translate_errors
    from workloads import registry

    names = [*NETWORKS, *(f"{WORKLOAD_PREFIX}{name}" for name in registry.available() if preset)]
    if networks:
        names = list(dict.fromkeys(name.strip() for name in networks.split(",")))
    if not any(name.startswith(WORKLOAD_PREFIX) for name in names):
        warn_of_options("preset", reason=f"without a network {WORKLOAD_PREFIX}NAME")
    console = TextConsole(stderr=True)
    progress = partial(track, console=console, transient=True, disable=not console.is_terminal)
    targets = [load_target(name, preset or _DEFAULT_PRESET) for name in progress(names, "Loading networks")]
    cases = [NetworkCase(each.shape, each.batch, each.sparsity) for each in targets]
    with translate_errors("claims"):
        return compute_claims(chip, progress(cases, "Modelling"))


def _compute_profiles(target: str, chips: Sequence[str], settings: tuple[str, ...], **options: Any) -> list[Profile]:
    from neuro_engine.studies.profile import profile as compute
    from neuro_engine.trace_scaling import average_steps
    from neurofed.cli.hardware.target import load_chip, load_default_chip, translate_errors

    loaded_chips = [load_chip(name, settings) for name in chips] or [load_default_chip(target, settings)]
    network = _load_network(target, **options)
    counted = None if network.counted is None else average_steps(network.counted)
    moments = network.optimizer_moments
    with translate_errors(target):
        return [
            compute(network.shape, chip, network.batch, network.sparsity, optimizer_moments=moments, counted=counted)
            for chip in loaded_chips
        ]


def _compute_sweep(
    target: str,
    vary: tuple[str, ...],
    points: int | None,
    seed: int,
    chip: str | None,
    settings: tuple[str, ...],
    **options: Any,
) -> tuple[Any, Any, Any, bool]:
    """Axes, points, Pareto front, and whether they are those of predictions."""
    from neuro_engine.cost.synthetic import synthetic_trace
    from neuro_engine.studies import sweep as engine
    from neuro_engine.studies.profile import needed_fractions
    from neurofed.cli.hardware.target import load_chip, load_default_chip, translate_errors

    base = load_default_chip(target, settings) if chip is None else load_chip(chip, settings)
    with translate_errors("--vary"):
        axes = tuple(engine.parse_axis(base, text) for text in vary)
        combinations = engine.grid(axes, points, seed)
    keys = [*(engine.parse_setting(base, text)[0] for text in settings), *(axis.key for axis in axes)]
    for index, text in enumerate([*(f"--set {text}" for text in settings), *(f"--vary {text}" for text in vary)]):
        if keys[index] in keys[max(index + 1, len(settings)) :]:
            warn_of_no_effect(text, f"beside another --vary of {keys[index]}")
    network = _load_network(target, **options)
    if network.counted is None:
        trace = synthetic_trace(network.shape, network.sparsity, network.batch, network.optimizer_moments)
        needed = needed_fractions(network.shape, network.sparsity)
    else:
        click.echo(f"{target}: {network.shape.description}", err=True)
        trace, needed = network.counted, {}
    with translate_errors("--vary"):
        swept = engine.sweep(trace, base, combinations, needed)
    return axes, swept, engine.pareto_front(swept), trace.is_prediction


def _load_network(
    target: str, preset: str, batch: int | None, norm: str, steps: int | None, **sparsity_options: Any
) -> ProfileTarget:
    """The network, with the batch size and the sparsity of the options."""
    from neurofed.cli.hardware.target import WORKLOAD_PREFIX, is_meter_file, load_meter_file, load_sparsity, load_target

    if batch is not None and not 1 <= batch <= _MAX_BATCH:
        raise ConfigError(f"--batch: expected at least 1 and at most {_MAX_BATCH}, got {batch}")
    if not target.startswith(WORKLOAD_PREFIX):
        warn_of_options("preset", reason=f"on {target}: it is for a TARGET {WORKLOAD_PREFIX}NAME")
    if is_meter_file(target):
        for name, value in {"batch": batch, "norm": norm or None, "steps": steps, **sparsity_options}.items():
            if value is not None:
                option = name.removesuffix("_file").replace("_", "-")
                raise ConfigError(f"--{option} cannot change {target!r}, whose work is counted; leave the option out")
        return load_meter_file(Path(target))
    network = load_target(target, preset, steps, norm)
    return replace(network, batch=batch or network.batch, sparsity=load_sparsity(network, **sparsity_options))


def _write_profile(folder: Path, profile: Profile, data: dict[str, Any]) -> None:
    from neuro_engine.pictures import energy, mesh, timeline
    from neuro_engine.schedule import chrome_trace
    from neurofed.cli.hardware.charts import draw_energy, draw_roofline

    trace = chrome_trace(profile.schedule, profile.chip.clock.frequency_hz / 1e6)
    gantt = timeline.draw_timeline(profile.schedule, _PICTURE_WIDTH, profile.chip.clock.frequency_hz)
    texts = {
        "profile.json": _format_json(data),
        "schedule.trace.json": json.dumps(trace),
        "gantt.svg": gantt.to_svg(),
        "cores.svg": mesh.draw_mesh(profile, _PICTURE_WIDTH).to_svg(),
        "layers.svg": energy.draw_energy(energy.split_energy(profile), _PICTURE_WIDTH).to_svg(),
        "roofline.svg": draw_roofline(data["roofline"]),
        "energy.svg": draw_energy(data["energy_by_engine_and_component_j"]),
    }
    _write_texts(folder, texts)


def _write_sweep(folder: Path, data: dict[str, Any]) -> None:
    from neurofed.cli.hardware.charts import draw_pareto

    table = io.StringIO()
    writer = csv.DictWriter(table, list(data["points"][0]), lineterminator="\n")
    writer.writeheader()
    writer.writerows(data["points"])
    pareto = draw_pareto(data["points"], data["pareto"], list(data["axes"]))
    _write_texts(folder, {"sweep.csv": table.getvalue(), "sweep.json": _format_json(data), "pareto.svg": pareto})


def _write_texts(folder: Path, texts: dict[str, str]) -> None:
    from neurofed.storage.files import write_atomically
    from neurofed.storage.modes import PUBLIC
    from neurofed.storage.whole_folders import build_or_add_to_folder

    with build_or_add_to_folder(folder, PUBLIC) as place:
        for name, text in texts.items():
            write_atomically(place / name, text.encode(), PUBLIC)


def _format_json(data: Any) -> str:
    return json.dumps(data, indent=1)

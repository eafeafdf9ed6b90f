"""Commands that list what is installed: workloads and chips."""

from __future__ import annotations

import dataclasses
import json
from pathlib import Path
from typing import Any

import click

from neurofed.cli.completion import complete_presets, complete_workloads
from neurofed.cli.defaults import format_toml_value
from neurofed.cli.options import json_option
from neurofed.options.meanings import describe_settings_class
from neurofed.options.spec import DEFAULT_PRESET, format_workload_name
from neurofed.system.commands import adapt_commands

_MAX_COLUMNS = 120


@click.command()
@click.argument("workload", required=False, metavar="[NAME]", shell_complete=complete_workloads)
@click.option(
    "--preset",
    metavar="NAME",
    shell_complete=complete_presets,
    help=f"Preset whose settings are shown. Default: {DEFAULT_PRESET}.",
)
@json_option
def workloads(workload: str | None, preset: str | None, as_json: bool) -> None:
    """List the presets for real data, and all installed workloads. With NAME, explain its presets and settings."""
    from workloads import registry

    if preset and not workload:
        raise click.UsageError("--preset needs the name of a workload: neurofed workloads NAME --preset PRESET")
    table = {one: _describe_workload(one) for one in ([workload] if workload else registry.available())}
    preset = preset or DEFAULT_PRESET
    if workload:
        table[workload] |= _explain_settings(registry.load(workload).settings(preset, {}))
    if as_json:
        click.echo(json.dumps(table))
        return
    text = click.HelpFormatter(max_width=_MAX_COLUMNS)
    if workload:
        _write_workload(text, workload, table[workload], preset)
    else:
        _write_overview(text, table)
    click.echo(text.getvalue(), nl=False)


def _explain_settings(settings: object) -> dict[str, Any]:
    """The meaning of each setting, and the names of those that the model of these settings reads."""
    from workloads.traits import describe_settings

    meanings = describe_settings_class(type(settings))
    unread = describe_settings(settings).unread_settings
    return {"settings": meanings, "read_settings": [name for name in meanings if name not in unread]}


def _write_overview(text: click.HelpFormatter, table: dict[str, Any]) -> None:
    from workloads.guide import DEMOS, RECOMMENDATIONS

    with text.section("For real data (--workload and --preset)"):
        text.write_dl([(f"{row.workload} {row.preset}", row.data) for row in RECOMMENDATIONS], col_max=36)
    for title, names in (("Workloads", table.keys() - DEMOS), ("Demos on generated data", table.keys() & DEMOS)):
        with text.section(title):
            for name in sorted(names, key=format_workload_name):
                shown = format_workload_name(name)
                also = f" (also: {name})" if shown != name else ""
                text.write_text(f"{shown}: {table[name]['summary']}{also}")
                with text.indentation():
                    text.write_text(f"presets: {', '.join(table[name]['presets'])}")
    text.write_paragraph()
    text.write_text(
        adapt_commands("`neurofed run --data FOLDER` chooses for you. `neurofed workloads NAME` explains each preset.")
    )


def _write_workload(text: click.HelpFormatter, name: str, entry: dict[str, Any], preset: str) -> None:
    text.write_text(f"{name}: {entry['summary']}")
    with text.indentation():
        text.write_dl(list(entry["descriptions"].items()))
    values = entry["presets"][preset]
    meanings = entry["settings"]
    with text.section(f"Settings of --preset {preset}. Change one with --set workload.KEY=VALUE"):
        text.write_dl([(f"{key}={format_toml_value(values[key])}", meanings[key]) for key in entry["read_settings"]])


def _describe_workload(name: str) -> dict[str, Any]:
    from workloads import registry

    workload = registry.load(name)
    presets = {preset: dataclasses.asdict(settings) for preset, settings in workload.presets.items()}
    descriptions = {preset: registry.describe_preset(workload, preset) for preset in presets}
    return {"summary": workload.summary, "presets": presets, "descriptions": descriptions}


@click.group()
def chips() -> None:
    """List, show and check chips that can be emulated."""


@chips.command("list")
@json_option
def list_chips(as_json: bool) -> None:
    """List the shipped chips."""
    from neuro_engine.chip import Chip, available

    table = {name: Chip.load(name).description for name in available()}
    click.echo(json.dumps(table) if as_json else "\n".join(f"{name}: {text}" for name, text in table.items()))


@chips.command()
@click.argument("name")
@json_option
def show(name: str, as_json: bool) -> None:
    """Show every parameter of a chip and its source. NAME is a shipped chip or a TOML file."""
    from neurofed.cli.hardware.target import load_chip

    chip = load_chip(name, option="NAME")
    if as_json:
        click.echo(json.dumps({key: {"value": v, "source": chip.sources[key]} for key, v in chip.values.items()}))
        return
    click.echo(f"{chip.name}: {chip.description}")
    for key, value in chip.values.items():
        shown = value if isinstance(value, str) else f"{value:g}"
        click.echo(f"  {key} = {shown}   ({chip.sources[key]})")


@chips.command()
@click.argument("file", type=click.Path(path_type=Path))
def validate(file: Path) -> None:
    """Check a chip's TOML file."""
    from neurofed.cli.hardware.target import load_chip

    chip = load_chip(str(file), option="FILE")
    click.echo(f"{file}: {chip.name} is valid")

"""`neurofed init`: create a working project with a workload, a chip and a run file."""

from __future__ import annotations

import json
import re
import shlex
from importlib.resources import files
from importlib.resources.abc import Traversable
from pathlib import Path

import click

from neuro_engine.extras import pip_command
from neurofed.cli.options import json_option
from neurofed.errors import ConfigError
from neurofed.storage.files import convert_write_errors
from neurofed.storage.modes import PUBLIC
from neurofed.storage.whole_folders import build_folder

_TEMPLATE_NAME = "my-workload"
_TEMPLATE_PACKAGE = _TEMPLATE_NAME.replace("-", "_")


@click.command()
@click.argument("folder", type=click.Path(path_type=Path))
@json_option
def init(folder: Path, as_json: bool) -> None:
    """Create a project in FOLDER: a workload, a chip and a run file.

    FOLDER must be new or empty. The workload gets its name.
    """
    name = re.sub(r"[-_. ]+", "-", folder.resolve().name).lower()
    if not re.fullmatch(r"[a-z][a-z0-9]*(-[a-z0-9]+)*", name):
        raise ConfigError(
            f"cannot name a workload after the folder {folder.resolve().name!r}: use letters, digits and dashes, and "
            "begin with a letter"
        )
    with build_folder(folder, PUBLIC) as draft:
        drafted = _copy_template(files("neurofed.cli") / "template", draft, name)
    written = sorted(folder / path.relative_to(draft) for path in drafted)
    if as_json:
        click.echo(json.dumps({"workload": name, "files": [str(path) for path in written]}))
        return
    for path in written:
        click.echo(path)
    click.echo(f"\ncd {shlex.quote(str(folder))}; {pip_command('-e', '.')}; neurofed run run.toml")


def _copy_template(source: Traversable, target: Path, name: str) -> list[Path]:
    """Copy a folder of the template, and return the new files."""
    package = name.replace("-", "_")
    written: list[Path] = []
    with convert_write_errors(target):
        target.mkdir(exist_ok=True)
    for entry in source.iterdir():
        to = target / entry.name.replace(_TEMPLATE_PACKAGE, package)
        if entry.is_dir():
            if entry.name == _TEMPLATE_PACKAGE:
                written += _copy_template(entry, to, name)
            continue
        text = entry.read_text("utf-8").replace(_TEMPLATE_PACKAGE, package).replace(_TEMPLATE_NAME, name)
        with convert_write_errors(to):
            to.write_text(text, "utf-8")
        written.append(to)
    return written

"""Fills in workload, preset and number of workers from `--initial` and `--data`, where the user has named none."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
from click.core import ParameterSource

from neurofed.cli import numbers
from neurofed.cli.options import is_default
from neurofed.errors import ConfigError
from neurofed.local_fleet import LocalData, find_worker_folders
from neurofed.options import spec
from neurofed.options.own_data import list_offers
from neurofed.units import format_quantity
from neurofed.v1.fleet_pb2 import DataOffer
from neurofed.v1.monitor_pb2 import WorkerEntry

if TYPE_CHECKING:
    from server.models.origin import Origin


def needs_workload(options: Mapping[str, Any]) -> bool:
    """Whether the run has private data, and a default workload that cannot use them."""
    from workloads.choice import takes_private_data

    if not options["data"] or not is_default("workload"):
        return False
    return not takes_private_data(options["workload"], options["preset"])


def choose_like_initial(options: Mapping[str, Any], origin: Origin | None) -> dict[str, str]:
    """The workload and the preset of the initial model, where the user has named none. They then count as named."""
    from server.models.origin import choose_like

    workload, preset = (None if is_default(name) else options[name] for name in ("workload", "preset"))
    chosen = choose_like(origin, workload, preset)
    for name in chosen:
        click.get_current_context().set_parameter_source(name, ParameterSource.DEFAULT_MAP)
    if chosen:
        _print_choice("a trained model", chosen, subject="--initial")
    return chosen


def choose_workload_of_preset(options: Mapping[str, Any]) -> dict[str, Any]:
    """The workload, if the user has named only a preset, which the run's workload lacks and one other has."""
    workload = _prefer_owner(options["workload"], options["preset"])
    if workload == options["workload"]:
        return {}
    click.echo(
        f"using --workload {spec.format_workload_name(workload)}, which has the preset {options['preset']}", err=True
    )
    return {"workload": workload}


def choose_demo_preset(options: Mapping[str, Any]) -> dict[str, Any]:
    """The preset, if the workload has one for a first try, and the user has chosen nothing that depends on `small`."""
    from workloads import registry

    if not is_default("preset") or options["data"] or options["initial"]:
        return {}
    if _select_workload_settings(options["settings"]):
        return {}
    preset = registry.find_demo_preset(options["workload"])
    if preset == options["preset"]:
        return {}
    click.echo(f"using --preset {preset}, the demo of {options['workload']}", err=True)
    return {"preset": preset}


def choose_preset_for_data(
    options: Mapping[str, Any], read_offers: Callable[[], Iterable[DataOffer]]
) -> dict[str, Any]:
    """The preset, if the user has named local data and no preset. `read_offers` is as in `choose_preset`."""
    from workloads.choice import choose_preset

    if not options["data"] or not is_default("preset"):
        return {}
    preset = choose_preset(options["workload"], read_offers, _select_workload_settings(options["settings"]))
    if preset == options["preset"]:
        return {}
    click.echo(f"using --preset {preset}, which suits the data", err=True)
    return {"preset": preset}


def _prefer_owner(workload: str, preset: str) -> str:
    from workloads import registry

    if not is_default("workload") or is_default("preset") or preset in registry.load(workload).presets:
        return workload
    owners = [one.name for one in registry.load_all() if preset in one.presets]
    return owners[0] if len(owners) == 1 else workload


def choose_options(options: Mapping[str, Any], folder: Path, *, counts_workers: bool) -> dict[str, Any]:
    """The options that a folder on this machine decides. They are printed.

    Args:
        options: those of the run.
        folder: has a folder for each worker.
        counts_workers: whether the user has left the number of workers open.

    Raises:
        ConfigError: if no workload can be chosen.
    """
    from workloads.choice import choose_workload, iter_offers

    data = LocalData(options["data"], folder)
    count = min(data.count_workers(), spec.MAX_WORKERS)
    chosen: dict[str, Any] = {}
    content = f"folders for {format_quantity(count, 'worker')}"
    if needs_workload(options):
        if not count:
            find_worker_folders(data.name, folder, options["workers"])  # it raises the error
        offers = _read_offers(data.name, data.list_folders(count))
        choice = choose_workload(data.name, offers, _select_workload_settings(options["settings"]))
        content = f"{choice.content} in {content}"
        chosen = _select_open_options(workload=_prefer_owner(choice.workload, options["preset"]), preset=choice.preset)
    if counts_workers and count not in (0, options["workers"]):
        chosen["workers"] = count
    if chosen:
        _print_choice(content, chosen)
    if not needs_workload(options):
        chosen |= choose_preset_for_data(options, lambda: iter_offers(data.list_folders(count)))
    if chosen.get("preset") == "fused" and count:
        _mention_kinetics(data.list_folders(count)[0])
    return chosen


def _mention_kinetics(folder: Path) -> None:
    """CLIP's warning keeps this preset from being the default."""
    from workloads.data.clip_colour import has_colour
    from workloads.own_data import Layout, list_examples
    from workloads.pretrained.settings import CLIP_WARNING

    with contextlib.suppress(ConfigError, OSError):  # the run's checks name a folder that cannot be read
        if has_colour([folder / example.path for example in list_examples(folder, Layout(("clips",)))]):
            advice = "--preset kinetics is often more accurate on actions in colour, but derives from CLIP."
            click.echo(f"{advice} {CLIP_WARNING}", err=True)


def choose_options_for_boards(options: Mapping[str, Any], boards: Sequence[WorkerEntry]) -> dict[str, Any]:
    """The options that the offers of an aggregator's workers decide. They are printed.

    Raises:
        ConfigError: if no workload can be chosen.
    """
    from workloads.choice import choose_workload

    settings = _select_workload_settings(options["settings"])
    choice = choose_workload(options["data"], list_offers(boards), settings)
    workload = _prefer_owner(choice.workload, options["preset"])
    chosen = _select_open_options(workload=workload, preset=choice.preset, workers=choice.workers)
    _print_choice(f"{choice.content} on {format_quantity(choice.workers, 'worker')}", chosen)
    return chosen


def choose_for_check(
    folder: Path, workload: str, preset: str, settings: Sequence[str], stated: Mapping[str, Any]
) -> tuple[str, str]:
    """The workload and the preset that a run on a folder or on its parts would get. A chosen workload is printed.

    Args:
        folder: has the examples, or a folder for each worker.
        workload: the value of `--workload`; empty if the folder decides it.
        preset: the value of `--preset`. It stays if the user has named it.
        settings: the values of `--set`.
        stated: how the folder is read, from `--read`.

    Raises:
        ConfigError: if no workload can be chosen.
    """
    from workloads.choice import choose_preset, choose_workload, iter_offers
    from workloads.data.private.content import read_content
    from workloads.offer import create_offer

    data = LocalData("own", folder)
    parts = data.list_folders(data.count_workers()) or [folder]
    if workload:
        if is_default("preset"):
            preset = choose_preset(workload, lambda: iter_offers(parts, stated), _select_workload_settings(settings))
        return workload, preset
    offers = []
    for part in parts:
        content = read_content(part, stated)
        summary = content.summarize(content.find_main_kind())
        if summary.examples:
            offers.append(create_offer(data.name, part, summary))
    if not offers:
        raise ConfigError(f"{folder}: found no images, videos or event recordings; with --workload, the check says why")
    try:
        choice = choose_workload(data.name, offers, _select_workload_settings(settings))
    except ConfigError as error:
        raise ConfigError(f"{folder}: {str(error).removeprefix('--data: ')}") from None
    workload = _prefer_owner(choice.workload, preset)
    chosen = {"workload": workload, **_select_open_options(preset=choice.preset)}
    _print_choice(choice.content, chosen, subject="the folder")
    return workload, chosen.get("preset", preset)


def list_other_kinds(folder: Path, stated: Mapping[str, Any], used: Container[str]) -> dict[str, str]:
    """The options that train on each kind of labelled data in a folder, apart from the kinds that are used."""
    from workloads.choice import choose_workload
    from workloads.data.private.content import read_content
    from workloads.offer import create_offer

    options = {}
    with contextlib.suppress(ConfigError):  # the check reports it
        content = read_content(folder, stated)
        for kind, listing in content.listings.items():
            if kind not in used and len(listing.classes) > 1 and not listing.frames:
                choice = choose_workload("own", [create_offer("own", folder, content.summarize(kind))])
                options[kind] = f"--workload {spec.format_workload_name(choice.workload)} --preset {choice.preset}"
    return options


def read_fleet_size(default: int) -> int:
    """The value of NEUROFED_WORKERS, which is the number of workers that Compose starts."""
    text = os.environ.get("NEUROFED_WORKERS", "")
    if text in ("", "0"):  # with 0, all workers are on other machines
        return default
    try:
        return int(numbers.WORKERS(text))
    except click.BadParameter:
        raise ConfigError(f"NEUROFED_WORKERS: expected a number up to {spec.MAX_WORKERS}, got {text!r}") from None


def _read_offers(data_name: str, folders: Sequence[Path]) -> list[DataOffer]:
    """What workers with these folders will offer."""
    from workloads.offer import create_offer
    from workloads.own_data import summarize_folder

    offers = []
    for folder in folders:
        try:
            summary = summarize_folder(folder)
        except OSError:
            continue  # the run's checks name a folder that cannot be read
        except ConfigError as error:
            raise ConfigError(f"--data: {folder}: {error}") from None
        if summary.examples:
            offers.append(create_offer(data_name, folder, summary))
    if not offers:
        raise ConfigError(f"--data: found no images, videos or event recordings in {folders[0]}: check the folder")
    return offers


def _select_workload_settings(settings: Sequence[str]) -> Mapping[str, str]:
    pairs = (text.partition("=") for text in settings if text.startswith("workload."))
    return {key.removeprefix("workload."): value for key, _, value in pairs}


def _select_open_options(**values: Any) -> dict[str, Any]:
    return {name: value for name, value in values.items() if is_default(name)}


def _print_choice(content: str, chosen: Mapping[str, Any], subject: str = "--data") -> None:
    flags = " ".join(
        f"--{name} {spec.format_workload_name(value) if name == 'workload' else value}"
        for name, value in chosen.items()
    )
    click.echo(f"{subject} has {content}: using {flags}", err=True)

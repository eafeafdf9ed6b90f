"""What `neurofed run` and `neurofed simulate` do before and after the rounds."""

from __future__ import annotations

import json
import shlex
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

import click

from neuro_engine.nesting import parse_json
from neurofed.api.held_out_samples import add_held_out_samples
from neurofed.api.local_run import LocalRun
from neurofed.api.run_folder import open_stored_run
from neurofed.cli.baselines import run_baselines
from neurofed.cli.data.choice import choose_demo_preset, choose_like_initial, choose_options, choose_workload_of_preset
from neurofed.cli.data.options import split_local_data_option
from neurofed.cli.options import is_default, pop_chip, split_chips
from neurofed.cli.run_file import merge_settings
from neurofed.errors import NeuroFedError, StoppedError, StorageError, UnfinishedModelError
from neurofed.events.log import fold_beginning, fold_log
from neurofed.options.own_data import derive_data_name
from neurofed.options.spec import format_workload_name
from neurofed.report.summary import MODEL_COMMANDS, PREDICT, UPSCALE, is_below_shipped, name_domain
from neurofed.storage.run_folder import EVENTS_FILE, REPORT_FILE, REPORT_PAGE
from neurofed.system.commands import adapt_commands, format_command
from neurofed.units import format_quantity
from neurofed.v1.control_pb2 import RunSpec
from neurofed.v1.monitor_pb2 import Snapshot


class RunEnd(NamedTuple):
    """How a run has ended: its exit code, its report as JSON if asked for, advice on its model, and why it failed."""

    exit_code: int
    report: str = ""
    next_steps: str = ""
    reason: str = ""


def split_options(
    options: Mapping[str, Any], run_file: Mapping[str, str], out: Path, resume: str | None, *, counts_workers: bool
) -> tuple[dict[str, Any], tuple[str, ...], Path | None]:
    """The options for `to_spec`, with the run file's settings; the workers' chips; and the folder of their data.

    Args:
        options: those of the command.
        run_file: the settings of its run file.
        out: the folder of runs.
        resume: the run that it continues, if any.
        counts_workers: whether the folder of the data may decide the number of workers.
    """
    resumed = out / resume if resume else None
    of_run = {**options, "settings": merge_settings(run_file, options["settings"])}
    name, folder = split_local_data_option(options["data"])
    of_run["data"] = name or (_name_data(folder, resumed) if folder else "")
    if options["initial"] and not resumed:
        from server.models.origin import read_local_origin

        of_run |= choose_like_initial(of_run, read_local_origin(out, options["initial"]))
    if folder and not resumed:
        of_run |= choose_options(of_run, folder, counts_workers=counts_workers)
    of_run |= choose_workload_of_preset(of_run)
    if not resumed:
        of_run |= choose_demo_preset(of_run)
    chips = split_chips(pop_chip(of_run))
    return {**of_run, "chip": chips[0] if len(chips) == 1 else ""}, chips, folder


def _name_data(folder: Path, resumed: Path | None) -> str:
    """Data without a NAME have the one that they had in the resumed run, or else that of their folder."""
    events = resumed / EVENTS_FILE if resumed else None
    recorded = fold_beginning(events).spec.data if events and events.is_file() else ""
    return recorded or derive_data_name(folder.resolve().name)


def describe_training(run: RunSpec) -> str:
    """What a run trains, in one line."""
    from workloads import registry

    subject = f"the local data {run.data!r}" if run.data else registry.load(run.workload).summary
    workload = format_workload_name(run.workload)
    return f"training {workload}, preset {run.preset}, with {format_quantity(run.workers, 'worker')}: {subject}"


def _list_next_steps(local_run: LocalRun, snapshot: Snapshot) -> list[str]:
    """The last one uses the model, if any command can."""
    steps = []
    if not local_run.data:
        commands = format_command("data split FOLDER parts"), format_command("run --data parts")
        steps.append(f"to train on your own files: {' && '.join(commands)}")
    if is_below_shipped(fold_log(local_run.folder / EVENTS_FILE) if local_run.completed else snapshot):
        return [*steps, f"to use the shipped network, which is better than this model: {format_command(UPSCALE)}"]
    if sample := _write_demo_clip(local_run):
        command = f"predict {shlex.quote(str(sample))}"
    else:
        command = MODEL_COMMANDS.get(local_run.spec.workload) or _find_plugin_command(local_run.folder)
    if command:
        command = format_command(f"{command} --run {local_run.run_id}{format_out(local_run.out)}")
        steps.append(f"to use the model{name_domain(local_run.spec)}: {command}")
    return steps


def _write_demo_clip(local_run: LocalRun) -> Path | None:
    """A file to try the demo's model on, because no user has videos of its digits. None for other models."""
    if local_run.spec.workload != "video-classification":
        return None
    from workloads import registry
    from workloads.video_classification.sample_clip import write_sample_clip
    from workloads.video_classification.settings import Settings

    settings = registry.read_settings(local_run.spec)
    if not isinstance(settings, Settings):
        return None
    try:
        return write_sample_clip(local_run.folder, settings, local_run.spec.seed)
    except StorageError as error:  # the run itself is complete
        click.echo(f"warning: there is no sample clip: {error}", err=True)
        return None


def _format_resume_command(local_run: LocalRun) -> str:
    context = click.get_current_context()
    data = f" --data {shlex.quote(f'{local_run.data.name}={local_run.data.folder}')}" if local_run.data else ""
    ray = f" --ray {shlex.quote(address)}" if (address := context.params.get("ray")) else ""
    return format_command(f"{context.info_name} --resume {local_run.run_id}{data}{ray}{format_out(local_run.out)}")


def format_out(out: Path) -> str:
    """The option `--out` for a further command; empty if the current command has the default."""
    return "" if is_default("out") else f" --out {shlex.quote(str(out))}"


def _find_plugin_command(folder: Path) -> str:
    """The command that takes the model of another package's workload; empty if that model reads no files."""
    from workloads.task import as_task

    try:
        model = open_stored_run(folder).load_model()
        with model.prepare_task() as task:
            if as_task(task).upscaler():
                return UPSCALE
            model.reading(task)
    except NeuroFedError:
        return ""
    return PREDICT


def finish_run(
    local_run: LocalRun,
    snapshot: Snapshot,
    devices: Sequence[str],
    *,
    as_json: bool,
    processes: int | None = None,
    simulation: Mapping[str, Any] | None = None,
) -> RunEnd:
    """Train the baselines of a completed run, and print the path of its report.

    Args:
        local_run: the run.
        snapshot: the run at its end; empty if it had ended before.
        devices: where the baselines train.
        as_json: return the report, and print nothing.
        processes: number of processes for the baselines; 0 means this one, and None one for each core.
        simulation: the results of a simulation, which are returned with the report.
    """
    folder, end = local_run.folder, RunEnd(snapshot.exit_code, reason=snapshot.reason)
    if not snapshot.exit_code:
        add_held_out_samples(local_run)
    if local_run.baselines and not (snapshot.exit_code or snapshot.unfinished_round):
        verdict = run_baselines(folder, local_run.data, devices, processes)
        if not as_json:
            click.echo(verdict)
    if snapshot.exit_code == StorageError.exit_code:
        pass  # the run ended because of the disk, so it has no report
    elif as_json:
        report = parse_json((folder / REPORT_FILE).read_bytes())
        text = json.dumps({**report, "simulation": simulation}) if simulation else json.dumps(report, indent=1)
        end = end._replace(report=text)
    else:
        click.echo(f"report: {folder / REPORT_PAGE}")
        if snapshot.exit_code in (0, UnfinishedModelError.exit_code) and snapshot.unfinished_round:
            click.echo(f"next, to finish the model: {_format_resume_command(local_run)}")
        elif not snapshot.exit_code and (steps := _list_next_steps(local_run, snapshot)):
            end = end._replace(next_steps="next, " + "\nor, ".join(steps))
        if snapshot.exit_code == StoppedError.exit_code:
            click.echo(f"next, to continue the run: {_format_resume_command(local_run)}")
    if local_run.completed and not local_run.baselines:
        advice = f"To train its model further, start a new run with --initial {local_run.run_id}"
        click.echo(f"neurofed: the run was already complete, so nothing was trained. {advice}", err=True)
    if snapshot.reason:
        click.echo(f"neurofed: {adapt_commands(snapshot.reason)}", err=True)
    return end

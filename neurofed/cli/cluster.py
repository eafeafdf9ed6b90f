"""`neurofed cluster`: a federation in containers, and tests of its faults."""

from __future__ import annotations

import contextlib
import json
import sys
from dataclasses import asdict
from typing import TYPE_CHECKING, Any

import click

from neurofed import units
from neurofed.cli import numbers
from neurofed.cli.data.options import split_data_option
from neurofed.cli.ignored import warn_of_options
from neurofed.cli.options import json_option
from neurofed.options import spec
from neurofed.options.own_data import require_data_name

if TYPE_CHECKING:
    from neurofed.cluster.federation import ContainerFederation
    from neurofed.cluster.layout import ClusterLayout

_NAME_OPTION = click.option(
    "--name", default="neurofed", show_default=True, help="Name of the federation or Compose project."
)
_IMAGE_OPTIONS = (
    click.option("--server-image", default="neurofed-server", show_default=True, help="Image of the aggregator."),
    click.option("--worker-image", default="neurofed-worker", show_default=True, help="Image of the workers."),
)


@click.group()
def cluster() -> None:
    """Run a federation in containers on this machine. These commands also work with one that Compose started."""


@cluster.command()
@_NAME_OPTION
@click.option(
    "--workers",
    type=click.IntRange(1, 1000),
    default=spec.DEFAULT_WORKERS,
    show_default=True,
    help="Number of workers.",
)
@click.option("--chip", default=spec.DEFAULT_CHIP, show_default=True, help="Chip to emulate if the run names none.")
@_IMAGE_OPTIONS[0]
@_IMAGE_OPTIONS[1]
@click.option("--worker-memory", default="2g", show_default=True, help="Memory limit of each worker.")
@click.option("--server-memory", default="2g", show_default=True, help="Memory limit of the aggregator.")
@click.option(
    "--data",
    default="",
    metavar="NAME=FOLDER",
    help="The workers' local data, in the folders that `neurofed data split` has written to FOLDER.",
)
@json_option
def up(as_json: bool, data: str, **options: Any) -> None:
    """Start an aggregator and workers, and wait until all are healthy. They use a private network and certificates."""
    name, folder = split_data_option(data)
    if folder:
        options |= {"data": require_data_name(name), "data_folder": str(folder)}
    federation, plan = _open_federation(**options)
    federation.up(plan)
    _print_status(federation, as_json)
    if not as_json:
        click.echo(f"next: neurofed cluster do --name {plan.name} submit --rounds 3")


@cluster.command()
@_NAME_OPTION
@json_option
def status(name: str, as_json: bool) -> None:
    """Show the state of each container and of the worker in it."""
    _print_status(_open_federation(name=name)[0], as_json)


@cluster.command()
@click.argument("workers", type=click.IntRange(1, 1000))
@_NAME_OPTION
@_IMAGE_OPTIONS[0]
@json_option
def scale(as_json: bool, **options: Any) -> None:
    """Change the number of workers to WORKERS. New workers join, or those with the highest numbers leave."""
    federation, plan = _open_federation(**options)
    federation.scale(plan)
    _print_status(federation, as_json)


@cluster.command()
@_NAME_OPTION
@click.option("--volumes", is_flag=True, help="Also delete runs, certificates and the workers' state.")
@json_option
def down(name: str, volumes: bool, as_json: bool) -> None:
    """Stop the federation. Runs and certificates are kept for the next `up`."""
    removed = _open_federation(name=name)[0].down(volumes=volumes)
    click.echo(json.dumps({"removed": removed}) if as_json else "\n".join(removed))


@cluster.command("do", context_settings={"ignore_unknown_options": True, "allow_interspersed_args": False})
@_NAME_OPTION
@_IMAGE_OPTIONS[0]
@click.argument("arguments", nargs=-1, required=True, type=click.UNPROCESSED)
def do_command(arguments: tuple[str, ...], **options: Any) -> None:
    """Run a neurofed command in the federation, such as `cluster do submit --rounds 3`."""
    federation, plan = _open_federation(**options)
    sys.exit(federation.command(plan, list(arguments), lambda output: click.echo(output, nl=False)))


@cluster.command()
@click.argument("kind", type=click.Choice(["kill", "pause", "cut", "slow"]))
@click.argument("worker")
@_NAME_OPTION
@click.option(
    "--for-s",
    type=numbers.FloatRange(0, 86_400),
    default=30.0,
    show_default=True,
    help="Duration of the fault in seconds.",
)
@click.option("--rate-kbit", type=int, default=2000, show_default=True, help="Bandwidth during `slow`, in kbit/s.")
def fault(kind: str, worker: str, name: str, for_s: float, rate_kbit: int) -> None:
    """Cause a fault of WORKER, then undo it: kill or pause its process, cut or slow its network."""
    from neurofed.cluster import faults
    from neurofed.cluster.containers import connect
    from neurofed.cluster.federation import ContainerFederation

    if kind == "kill":
        warn_of_options("for_s", reason="on kill: the container restarts the worker at once")
    if kind != "slow":
        warn_of_options("rate_kbit", reason=f"on {kind}: it is for slow")
    client = connect()
    container = ContainerFederation(client, name).worker(worker)
    if kind == "kill":
        faults.kill(container)
        click.echo(f"{worker}: killed; the container restarts it")
        return
    fault: contextlib.AbstractContextManager[None] = {
        "pause": lambda: faults.pause_processes(container),
        "cut": lambda: faults.cut_network(client, container),
        "slow": lambda: faults.limit_bandwidth(client, container, rate_kbit),
    }[kind]()
    with fault:
        faults.wait_with_countdown(for_s, lambda left: click.echo(f"{worker}: {kind}, {units.duration(left)} left"))
    click.echo(f"{worker}: {kind} is over")


def _open_federation(**options: Any) -> tuple[ContainerFederation, ClusterLayout]:
    from neurofed.cluster.containers import connect
    from neurofed.cluster.federation import ContainerFederation
    from neurofed.cluster.layout import ClusterLayout

    plan = ClusterLayout(**options)
    return ContainerFederation(connect(), plan.name), plan


def _print_status(federation: ContainerFederation, as_json: bool) -> None:
    rows = federation.status()
    if as_json:
        click.echo(json.dumps([asdict(row) for row in rows]))
        return
    for row in rows:
        restarts = f"{row.restarts} restarts" if row.restarts else ""
        view = "" if not row.worker else f"{row.seen or 'not joined':<11}"
        age = "" if row.heartbeat_age_s is None else f"heard {units.duration(row.heartbeat_age_s)} ago"
        line = f"{row.container:<24} {row.state:<9} {row.health:<10} {view:<11} {age:<20} {restarts}"
        click.echo(line.rstrip())

"""`neurofed server` and `neurofed worker`."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import click

from neurofed.cli import numbers
from neurofed.cli.data.options import data_folders_option
from neurofed.cli.ignored import warn_of_options
from neurofed.cli.options import (
    address_file_option,
    device_option,
    give_up_option,
    json_option,
    log_options,
    out_option,
    security_options,
)
from neurofed.errors import ConfigError
from neurofed.link.addresses import join_address, split_address
from neurofed.options import spec
from neurofed.security.options import Security
from neurofed.system.processors import choose_threads
from workloads.data.camera.address import CameraAddress, is_address, parse_address, read_address
from workloads.data.camera.limits import MAX_WINDOW_S


@click.command()
@click.option(
    "--listen",
    default=f"127.0.0.1:{spec.DEFAULT_PORT}",
    show_default=True,
    help="HOST:PORT for workers; port 0 picks a free port.",
)
@out_option
@click.option(
    "--resume",
    is_flag=False,
    flag_value="",
    default=None,
    metavar="[RUN]",
    help="Also continue RUN, which was stopped or has failed. Runs that have not ended always continue.",
)
@address_file_option
@click.option("--threads", type=numbers.THREADS, default=2, show_default=True, help="CPU threads for evaluation.")
@device_option("evaluation")
@security_options
@click.option(
    "--tls-revoked",
    type=click.Path(path_type=Path),
    envvar="NEUROFED_TLS_REVOKED",
    help="File with revoked certificates. Default: revoked.txt in --tls-dir.",
)
@click.option(
    "--enrol-dir",
    type=click.Path(path_type=Path),
    envvar="NEUROFED_ENROL_DIR",
    help="The folder ca/ of `neurofed provision`, for its join tokens. Invitations do not need it.",
)
@click.option(
    "--enrol-listen",
    default=None,
    help="HOST:PORT for enrolment. Boards download their installer at the next port. Default: the port after --listen.",
)
@click.option(
    "--public-address",
    default=None,
    metavar="HOST:PORT",
    help="Address for invitations, if a router or a container forwards it to --listen. It must also forward "
    "the next two ports. Default: the first host of the certificate, and the port of --listen.",
)
@click.option(
    "--http",
    default=None,
    envvar="NEUROFED_HTTP",
    metavar="HOST:PORT",
    help="HOST:PORT for the dashboard and /metrics, or off; port 0 picks a free port. Default: off.",
)
@click.option(
    "--http-token-file",
    type=click.Path(path_type=Path),
    envvar="NEUROFED_HTTP_TOKEN_FILE",
    help="File with lines `operator TOKEN` and `viewer TOKEN`, to log in to the dashboard. Required unless --http is a "
    "loopback address.",
)
@click.option(
    "--http-enrol",
    is_flag=True,
    envvar="NEUROFED_HTTP_ENROL",
    help="With --enrol-dir, let operators of the dashboard make join tokens. Needs --http-token-file.",
)
@data_folders_option("Test data on the aggregator, for runs with --data NAME; repeatable.")
@click.option(
    "--grace-s",
    type=numbers.DURATION_S,
    default=5.0,
    show_default=True,
    help="Seconds for a disconnected worker to reconnect.",
)
@click.option("--reflection", is_flag=True, help="Allow gRPC reflection, for tools such as grpcurl.")
@click.option("--device-sharers", type=numbers.WORKERS, default=1, hidden=True)
@click.option("--parent-pid", type=numbers.PROCESS_ID, default=0, hidden=True)
@log_options
def server(threads: int, **options: Any) -> None:
    """Start an aggregator. It waits for workers and for submitted runs."""
    if options["http"] == "off":
        options["http"] = None
    if options["public_address"]:
        split_address(options["public_address"])  # refuses a malformed one
    if not (options["security"].folder or options["security"].cert):
        warn_of_options("enrol_listen", "tls_revoked", reason="without TLS: add --tls-dir")
    from server.app import ServerOptions, main

    main(ServerOptions(torch_threads=threads, **options))


def _read_camera(_ctx: click.Context, _param: click.Parameter, value: str | None) -> CameraAddress | None:
    if not value:
        return None
    if not is_address(value) and not Path(value).is_file():  # the value may have a password
        raise ConfigError("--camera: expected rtsp://..., http://..., /dev/video0, or a file with one of them")
    return parse_address(value) if is_address(value) else read_address(Path(value))


class _WorkerGroup(click.Group):
    """Recognises an address in place of a subcommand."""

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        if args and ":" in args[0] and not ctx.resilient_parsing:
            raise click.UsageError(f"`join` is missing: use `neurofed worker join {args[0]}`", ctx)
        return super().resolve_command(ctx, args)


@click.group(cls=_WorkerGroup)
def worker() -> None:
    """Start a worker, or show its privacy budget."""


@worker.command()
@click.argument("address")
@click.option(
    "--name",
    default=None,
    help="Name of this worker. Default: the name in its certificate, else the host name at its first start.",
)
@click.option("--chip", default=spec.DEFAULT_CHIP, show_default=True, help="Chip to emulate if the run names none.")
@click.option(
    "--threads",
    type=numbers.THREADS,
    default=None,
    help="CPU threads. They change no result. Default: one for each core, up to 8; --camera keeps one core.",
)
@device_option("training")
@security_options
@click.option(
    "--token-file",
    type=click.Path(path_type=Path),
    envvar="NEUROFED_TOKEN_FILE",
    help="File with a join token. The worker exchanges each fresh token for a key and a certificate in --tls-dir.",
)
@click.option("--enrol-address", default=None, help="HOST:PORT for enrolment. Default: the port after ADDRESS.")
@click.option(
    "--state-dir",
    type=click.Path(path_type=Path),
    help="Folder for the state that the worker needs after a restart. Default: NAME in the user's state folder.",
)
@click.option(
    "--metrics",
    default=None,
    envvar="NEUROFED_METRICS",
    metavar="[HOST:]PORT",
    help="Address of metrics for Prometheus; port 0 picks a free port.",
)
@click.option(
    "--serve",
    default=None,
    metavar="[HOST:]PORT",
    help="Serve predictions of the deployed model: HTTP at PORT, gRPC at the port after it. 0 picks free ports.",
)
@click.option(
    "--camera",
    metavar="ADDRESS|FILE",
    callback=_read_camera,
    help="Predict on this camera's frames, and keep those that need a label in the first folder of --data: rtsp://..., "
    "http://... or /dev/video0. Put an address with a password into a file.",
)
@click.option(
    "--window",
    "window_s",
    type=numbers.FloatRange(0.1, MAX_WINDOW_S),
    metavar="SECONDS",
    help="Until there is a model, keep a clip of each action that the camera sees. SECONDS is the usual length of an "
    "action. Default: images, unless the folder has videos.",
)
@click.option(
    "--page",
    metavar="[HOST:]PORT",
    help="Address of the board's page, on which you watch the camera and label its frames. Its token is in the state "
    "folder. Other machines get HTTPS. Default: no page.",
)
@click.option(
    "--serve-tls-dir",
    type=click.Path(path_type=Path),
    help="Folder with a server certificate for --serve and --page, which callers can verify. Default: the "
    "worker's certificate, and a self-signed one for the page.",
)
@click.option(
    "--hours",
    default="",
    metavar="FROM-TO,...",
    help="Start to train only in these hours of local time, such as 22:00-06:00. Default: always.",
)
@click.option(
    "--max-temperature-c",
    type=numbers.FloatRange(30, 120),
    default=None,
    help="Pause training while the board is hotter than this. Default: no limit.",
)
@click.option(
    "--memory-limit-mib",
    type=numbers.COUNT,
    default=None,
    help="Memory limit of the process. A task that needs more fails, but the worker continues. Only with --device cpu. "
    "Default: no limit.",
)
@data_folders_option("Local data, for runs with --data NAME. The files never leave this worker. Repeatable.")
@click.option(
    "--allow",
    multiple=True,
    metavar="PATH|VALUE",
    help="A file or folder that a run may name, such as a published data set or a chip file, or a value for a text "
    "setting of a plug-in. Repeatable. Default: runs can name nothing but the data of --data.",
)
@click.option(
    "--data-tells",
    type=click.Choice(["counts", "classes", "size", "name"]),
    default=None,
    help="What the aggregator learns about the local data. name: only NAME; size: also the numbers of examples, of "
    "waiting frames, and of unknown and failed answers; classes: also the names of the classes; counts: also "
    "the confusion matrix of the held-out examples, and the class of the last answer. With any choice, a run "
    "with a pretrained backbone begins by sending masked feature statistics. The aggregator sees only their "
    "total over three or more workers. Default: classes, or name with --privacy-budget.",
)
@click.option(
    "--privacy-budget",
    type=numbers.FloatRange(0.1, 1000),
    default=None,
    metavar="EPSILON",
    help="Largest epsilon that all runs together may spend on each data name, at delta 1e-5. Runs on local data "
    "then need --privacy dp-examples. Default: no limit.",
)
@click.option(
    "--trust-aggregator",
    is_flag=True,
    help="Send feature statistics even with fewer than three workers, or after fewer than ten changed examples. Use "
    "this only with your own aggregator, which can then learn the features of single examples. --privacy and "
    "--privacy-budget still apply.",
)
@give_up_option
@click.option("--device-sharers", type=numbers.WORKERS, default=1, hidden=True)
@click.option("--parent-pid", type=numbers.PROCESS_ID, default=0, hidden=True)
@log_options
def join(
    name: str | None,
    security: Security,
    token_file: Path | None,
    enrol_address: str | None,
    **options: Any,
) -> None:
    """Join the aggregator at ADDRESS (HOST:PORT) and train for it.

    Behind an HTTP proxy, set NEUROFED_PROXY=http://HOST:PORT.
    """
    if (options["camera"] or options["page"]) and not options["data"]:
        raise ConfigError("--camera and --page need a folder for the frames: add --data NAME=FOLDER")
    has_budget = options["privacy_budget"] is not None
    options["data_tells"] = options["data_tells"] or ("name" if has_budget else "classes")
    if has_budget and options["data_tells"] != "name":
        raise ConfigError(f"--privacy-budget cannot cover --data-tells {options['data_tells']}: leave one of them out")
    if not options["camera"]:
        warn_of_options("window_s", reason="without --camera")
    if not token_file:
        warn_of_options("enrol_address", reason="without --token-file")
    if not (options["serve"] or options["page"]):
        warn_of_options("serve_tls_dir", reason="without --serve or --page")
    options["threads"] = options["threads"] or choose_threads(has_camera=bool(options["camera"]))
    enrolment = None
    if token_file is not None:
        if security.folder is None:
            raise ConfigError("--token-file needs --tls-dir, the folder for the certificate")
        from neurofed.link.enrolment import EnrolmentClient

        enrolment = EnrolmentClient(enrol_address or _increment_port(options["address"]), token_file, security.folder)
        serves = any(options[option] for option in ("serve", "camera", "page"))
        enrolment.prepare(options["give_up_after_s"], accept_expired=serves)
    from worker.app import WorkerOptions, main
    from worker.link.default_name import load_default_name

    name = name or security.read_certificate_name() or load_default_name(options["state_dir"])
    main(WorkerOptions(name=name, security=security, enrolment=enrolment, **options))


@worker.command()
@click.option("--name", default=None, help="Name of the worker, if it has no --state-dir. Default: as for `join`.")
@click.option("--state-dir", type=click.Path(path_type=Path, exists=True, file_okay=False), help="The worker's state.")
@json_option
def budget(name: str | None, state_dir: Path | None, as_json: bool) -> None:
    """Show the epsilon that runs with --privacy dp-examples have spent on the data of a worker on this machine."""
    from worker.link.default_name import load_default_name
    from worker.privacy.budget import list_budgets
    from worker.state import default_folder

    if state_dir:
        warn_of_options("name", reason="with --state-dir")
    state_dir = state_dir or default_folder(name or load_default_name(None))
    budgets = list_budgets(state_dir)
    spent = [one.summarize() for one in budgets]
    lines = [one.describe() for one in budgets] or [f"{state_dir} has no record of spent privacy"]
    click.echo(json.dumps(spent) if as_json else "\n".join(lines))


def _increment_port(address: str) -> str:
    host, port = split_address(address)
    return join_address(host, port + 1)

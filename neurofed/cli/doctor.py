"""`neurofed doctor`: check whether this machine can run a worker or an aggregator."""

from __future__ import annotations

import json
from collections.abc import Iterator
from dataclasses import asdict, replace
from pathlib import Path
from typing import TYPE_CHECKING

import click

from neurofed.cli.ignored import warn_of_options
from neurofed.cli.options import json_option, security_options
from neurofed.errors import ConfigError, UnfitError
from neurofed.security.file_names import RENEWED_FOLDER
from neurofed.security.options import Security
from neurofed.storage.folders import state_home

if TYPE_CHECKING:
    from neurofed.doctor.finding import Finding


@click.command()
@click.option("--address", default=None, help="HOST:PORT of an aggregator: also check the connection to it.")
@click.option("--listen", default=None, help="HOST:PORT for an aggregator on this machine: check that it is free.")
@security_options
@click.option(
    "--state-dir",
    type=click.Path(file_okay=False, path_type=Path),
    default=None,
    help="Folder for the worker's state. Default: the user's state folder.",
)
@click.option(
    "--ntp",
    "references",
    multiple=True,
    metavar="HOST",
    help="Time server to compare this machine's clock with; repeatable.",
)
@json_option
def doctor(
    address: str | None,
    listen: str | None,
    security: Security,
    state_dir: Path | None,
    references: tuple[str, ...],
    as_json: bool,
) -> None:
    """Check this machine and the connection to an aggregator. Each problem comes with a solution.

    The exit code is 0 if a worker can run, else 61.
    """
    if not address:
        warn_of_options("tls_ca", "tls_cert", "tls_key", "insecure", reason="without --address")
    findings = []
    for finding in _run_checks(address, listen, security, state_dir, references):
        findings.append(finding)
        if not as_json:
            click.echo(f"{finding.level:<8} {finding.check:<12} {finding.text}")
    failures = [finding.check for finding in findings if finding.level == "failure"]
    if as_json:
        click.echo(json.dumps({"fit": not failures, "findings": [asdict(finding) for finding in findings]}))
    if failures:
        raise UnfitError(f"these checks failed: {', '.join(failures)}; see the lines marked failure")


def _run_checks(
    address: str | None, listen: str | None, security: Security, state_dir: Path | None, references: tuple[str, ...]
) -> Iterator[Finding]:
    from neurofed.doctor import link, machine

    yield machine.check_python()
    yield machine.check_processor()
    torch = machine.check_torch()
    yield torch
    if torch.level == "ok":
        from neuro_engine.kernels import build

        yield machine.check_kernels(*build.find())
        yield machine.check_training()
        yield machine.check_gpu()
    yield machine.check_memory()
    yield _check_state_folder(state_dir)
    yield link.check_clock(references)
    security = replace(security, renewed=state_dir and state_dir / RENEWED_FOLDER)
    yield link.check_certificate(security.folder, renewed=security.renewed)
    if listen:
        yield link.check_listen(listen)
    if address:
        yield from _check_connection(address, security)


def _check_state_folder(folder: Path | None) -> Finding:
    """Check the folder of the worker's state."""
    from neurofed.doctor import finding, machine

    try:
        return machine.check_disk(folder or state_home())
    except ConfigError as error:
        return finding.failure("disk", str(error))


def _check_connection(address: str, security: Security) -> Iterator[Finding]:
    """Check the connection to the aggregator step by step, up to the first step that fails."""
    from neurofed.doctor import link

    for step in (link.check_name, link.check_port):
        finding = step(address)
        yield finding
        if finding.level == "failure":
            return
    yield link.check_trust(address, security)

"""`neurofed provision`: certificates and join tokens."""

from __future__ import annotations

import json
from datetime import timedelta
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from neurofed.cli import numbers
from neurofed.cli.options import json_option

if TYPE_CHECKING:
    from neurofed.security.identity import Peer
    from neurofed.security.pki import Pki

_FOLDER_ARGUMENT = click.argument("folder", type=click.Path(file_okay=False, path_type=Path))
_HOSTS_OPTION = click.option(
    "--host", "hosts", multiple=True, help="Host name or IP address of the aggregator; repeatable."
)
_DAYS_OPTION = click.option(
    "--days",
    type=numbers.FloatRange(0, 3650, min_open=True),
    help="Days until the certificates expire. Default: 365 for workers, which renew theirs, and for named users; for "
    "servers, `operator` and `viewer` as long as the CA, which lasts ten years.",
)


@click.group()
def provision() -> None:
    """Create certificates and join tokens for a federation."""


@provision.command()
@_FOLDER_ARGUMENT
@_HOSTS_OPTION
@click.option("--worker", "workers", multiple=True, metavar="NAME", help="Worker that gets a certificate; repeatable.")
@_DAYS_OPTION
@json_option
def init(folder: Path, hosts: tuple[str, ...], workers: tuple[str, ...], days: float | None, as_json: bool) -> None:
    """Create a CA and certificates in FOLDER.

    The server, an operator, a viewer and each --worker get a folder for --tls-dir.
    """
    from neurofed.security.pki import Pki

    _print_certificates(Pki.create(folder, hosts, workers, days), as_json)


@provision.command()
@_FOLDER_ARGUMENT
@click.argument("role", type=click.Choice(["server", "worker", "operator", "viewer"]))
@click.argument("names", nargs=-1)
@_HOSTS_OPTION
@click.option("--renew", is_flag=True, help="Replace the certificate in an existing folder, and keep its key.")
@click.option("--relay", is_flag=True, help="For the role server: also let it renew the certificates of its workers.")
@_DAYS_OPTION
@json_option
def issue(
    folder: Path,
    role: str,
    names: tuple[str, ...],
    hosts: tuple[str, ...],
    renew: bool,
    relay: bool,
    days: float | None,
    as_json: bool,
) -> None:
    """Create a --tls-dir folder for each of NAMES, with the given role. Without NAMES, the name is the role."""
    from neurofed.security.identity import Role
    from neurofed.security.pki import Pki

    pki = Pki(folder)
    made = [pki.issue(Role(role), name, hosts, renew=renew, days=days, relay=relay) for name in names or (role,)]
    _print_folders(made, as_json)


@provision.command()
@_FOLDER_ARGUMENT
@_DAYS_OPTION
@json_option
def renew(folder: Path, days: float | None, as_json: bool) -> None:
    """Renew the CA and the certificates that are due, and print the changed folders. All keys stay.

    A FOLDER of an earlier version gets the issuer, with which the aggregator renews its workers' certificates.
    """
    from neurofed.security.pki import Pki

    _print_folders(Pki(folder).renew(days), as_json)


def _print_folders(folders: list[Path], as_json: bool) -> None:
    names = [str(path) for path in folders]
    click.echo(json.dumps({"folders": names}) if as_json else "\n".join(names) or "no certificate is due")


@provision.command()
@_FOLDER_ARGUMENT
@click.argument("name")
@click.option(
    "--hours",
    type=numbers.FloatRange(0, 8760, min_open=True),
    default=24,
    show_default=True,
    help="Hours until the token expires.",
)
@click.option("--file", type=click.Path(path_type=Path), help="File for the token. Default: FOLDER/NAME.token.")
@json_option
def token(folder: Path, name: str, hours: float, file: Path | None, as_json: bool) -> None:
    """Create a join token for the worker NAME. The worker exchanges it once for a certificate."""
    from neurofed.security.pki import Pki

    path = file or folder / f"{name}.token"
    Pki(folder).token(name, timedelta(hours=hours), path)
    click.echo(json.dumps({"name": name, "file": str(path)}) if as_json else path)


@provision.command()
@_FOLDER_ARGUMENT
@click.argument("names", nargs=-1, required=True, metavar="NAME|SERIAL...")
@json_option
def revoke(folder: Path, names: tuple[str, ...], as_json: bool) -> None:
    """Revoke certificates and their renewals by name or serial number. The aggregator closes their connections.

    A name also withdraws its invitations and join tokens.
    """
    from neurofed.security.pki import Pki

    pki = Pki(folder)
    withdrawn = sorted({token.name for token in pki.list_open_tokens()} & set(names))
    found = pki.revoke(names)
    if as_json:
        click.echo(json.dumps({"revoked": [_describe_certificate(peer) for peer in found], "withdrawn": withdrawn}))
        return
    for peer in found:
        click.echo(f"{peer.serial}  {peer}")
    for name in withdrawn:
        click.echo(f"the invitation {name} is withdrawn", err=True)


@provision.command("list")
@_FOLDER_ARGUMENT
@json_option
def list_certificates(folder: Path, as_json: bool) -> None:
    """List the certificates of the CA and of invited boards. Renewals of workers are in the aggregator's /metrics."""
    from neurofed.security.pki import Pki

    _print_certificates(Pki(folder), as_json)


def _print_certificates(pki: Pki, as_json: bool) -> None:
    revoked = pki.list_revoked()
    table = [{**_describe_certificate(peer), "revoked": peer.serial in revoked} for peer in pki.list_issued()]
    if as_json:
        click.echo(json.dumps({"ca_fingerprint": pki.ca.fingerprint, "certificates": table}))
        return
    click.echo(f"CA {pki.ca.fingerprint}")
    for row in table:
        state = "revoked" if row["revoked"] else f"until {row['expires'][:10]}"
        click.echo(f"{row['role']:<9} {row['name']:<20} {state:<16}  {row['serial']}")


def _describe_certificate(peer: Peer) -> dict[str, Any]:
    return {"role": peer.role, "name": peer.name, "serial": peer.serial, "expires": peer.expires.isoformat()}

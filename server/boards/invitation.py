"""The invitation that an operator pastes on a board, to install a worker or to upgrade one."""

from __future__ import annotations

import asyncio
import logging
import shlex
import socket
from dataclasses import dataclass
from datetime import timedelta

from neurofed.errors import AddressInUseError, ConfigError, CredentialsError, StorageError
from neurofed.events.preparation import join_names
from neurofed.link.addresses import join_address, split_address
from neurofed.options.spec import DEFAULT_PORT
from neurofed.security.credentials import Credentials
from neurofed.security.identity import NAME_PATTERN, read_hosts
from neurofed.security.options import is_loopback
from neurofed.security.tokens import hash_secret
from neurofed.v1.control_pb2 import InviteBoardResponse, JoinStep
from neurofed.v1.monitor_pb2 import InvitationEntry
from server.boards.installer import PACKAGE_KEY_VARIABLE
from server.boards.options import TOKEN_HOURS, BoardOptions
from server.boards.plugin_wheels import list_left_out, pack_plugin
from server.boards.ports import BoardPorts
from server.boards.reachability import TLS_ADVICE, UnreachableAggregatorError, choose_public_address
from server.boards.registry import BoardRegistry
from server.fleet.service import FleetService

_LOG = logging.getLogger(__name__)
_UNREACHABLE = "Boards cannot reach this aggregator yet."
_ALL_INTERFACES = ("0.0.0.0", "::")  # noqa: S104 (compared, not bound)
_OPERATOR_FOLDER = "pki/operator"


@dataclass(frozen=True, slots=True)
class BoardInviter:
    """Makes the invitations for boards. Its answers have the commands that work, and else what to change.

    Attributes:
        listen: `HOST:PORT` of the aggregator's main port.
        public: its option --public-address.
        credentials: its certificate; None without TLS.
        ports: its ports for new boards; None without TLS.
        page_makes_tokens: whether operators of the web page get invitations. Else they get the command that makes one.
        insecure: whether other machines may join without TLS.
        page_has_logins: whether the web page knows who its operators are. Else they cannot remove boards.
    """

    listen: str
    public: str | None = None
    credentials: Credentials | None = None
    ports: BoardPorts | None = None
    page_makes_tokens: bool = False
    insecure: bool = False
    page_has_logins: bool = False

    async def invite(self, name: str, board: BoardOptions, *, for_page: bool = False) -> InviteBoardResponse:
        """The invitation with which a new board joins.

        Args:
            name: the name of its worker. With several uses, it only names the invitation.
            board: what it does.
            for_page: whether the web page asks.

        Raises:
            ConfigError: if the name is not valid.
        """
        if not NAME_PATTERN.fullmatch(name):
            raise ConfigError(f"invalid worker name {name!r}; use a name like board-1 ({NAME_PATTERN.pattern})")
        if self.ports is None:
            return self._invite_without_tls(name, board)
        return await self._answer(name, board, for_page=for_page)

    async def invite_upgrade(
        self, hours: str = "", package: str = "", *, for_page: bool = False
    ) -> InviteBoardResponse:
        """The invitation that upgrades any installed board to this aggregator's code. It has no secret."""
        return await self._answer("", BoardOptions.parse({"hours": hours, "package": package}), for_page=for_page)

    def format_connection(self) -> str:
        """The options with which an operator's command on this machine reaches the aggregator."""
        host, port = split_address(self.listen)
        if self.credentials is None:
            address = join_address("127.0.0.1" if host in _ALL_INTERFACES else host, port)
            if address == f"127.0.0.1:{DEFAULT_PORT}":
                return ""
            return f"--address {address}" + ("" if is_loopback(split_address(address)[0]) else " --insecure")
        certified = read_hosts(self.credentials.cert)
        if host not in certified:
            local = [name for name in certified if is_loopback(name) == (is_loopback(host) or host in _ALL_INTERFACES)]
            host = next(iter([*local, *certified]), host)
        return f"--address {join_address(host, port)} --tls-dir {_OPERATOR_FOLDER}"

    def list_invitations(self) -> list[InvitationEntry]:
        """See `BoardRegistry.list_invitations`."""
        return self.ports.registry.list_invitations() if self.ports else []

    def require_registry(self, *, for_page: bool = False) -> BoardRegistry:
        """The registry, to remove a board or to withdraw an invitation.

        Raises:
            ConfigError: without TLS, and for a page without logins.
        """
        if self.ports is None:
            raise ConfigError(f"without certificates, a worker can join again under any name. {TLS_ADVICE}")
        if for_page and not self.page_has_logins:
            raise ConfigError("this dashboard has no logins: use `neurofed workers --remove NAME`, or --withdraw NAME")
        return self.ports.registry

    async def _answer(self, name: str, board: BoardOptions, *, for_page: bool) -> InviteBoardResponse:
        if self.ports is None or self.credentials is None:
            return InviteBoardResponse(problem=f"{_UNREACHABLE} {TLS_ADVICE}")
        try:
            certified = read_hosts(self.credentials.reload().cert)
            address = choose_public_address(self.listen, self.public, self.ports.host, certified)
            if for_page and not self.page_makes_tokens:
                return InviteBoardResponse(steps=[_make_operator_step(address, name, board)])
            return InviteBoardResponse(steps=[await self._make_line(self.ports, address, name, board)])
        except UnreachableAggregatorError as error:
            return InviteBoardResponse(problem=f"{_UNREACHABLE} {error}")
        except (AddressInUseError, CredentialsError, StorageError) as error:
            return InviteBoardResponse(problem=f"This aggregator cannot enrol boards: {error}.")

    async def _make_line(self, ports: BoardPorts, address: str, name: str, board: BoardOptions) -> JoinStep:
        """Without a name, the token only permits the download: no worker can have it, and its secret is dropped."""
        hours, uses = int(board.hours or TOKEN_HOURS), int(board.uses or 1)
        package_remarks = await asyncio.to_thread(_describe_packages, board.packages)
        remarks = _describe_replaced(ports.registry, name, uses) + package_remarks
        host, port = split_address(address)
        # The download has no TLS, and a query may have a password. So such an address stays in the invitation
        served = board._replace(camera="") if "?" in board.camera else board

        def find_enrol_port() -> int:
            return port + 1 if self.public else ports.enrol_port

        def list_arguments() -> list[str]:
            if not name:
                return ["--fallback-address", address, *board.list_package_arguments()]
            arguments = [address, "--token", "-"]  # on the standard input, other users of the board do not see it
            if find_enrol_port() != port + 1:
                arguments += ["--enrol-address", join_address(host, find_enrol_port())]
            if board.extras:
                arguments += ["--extras", board.extras]
            return [*arguments, *board.list_package_arguments(), *served.list_arguments()]

        token, installer = await ports.admit(name, timedelta(hours=hours), uses, list_arguments)
        _LOG.info("an operator made an invitation for %s", name or "an upgrade")
        url = f"http://{join_address(host, find_enrol_port() + 1)}/{hash_secret(token.secret)}"
        download = f'f=$(mktemp) && wget -nv -O "$f" {shlex.quote(url)} && echo "{installer.sha256}  $f" | sha256sum -c'
        run = 'sh "$f"'
        if installer.package_key:
            run = f"{PACKAGE_KEY_VARIABLE}={installer.package_key} {run}"
        lifetime = f"{hours} hours" if hours != 1 else "an hour"
        if not name:
            words = f"Paste this command on each board to upgrade it. It works for {lifetime}"
            return JoinStep(words=" ".join([*package_remarks, words]), command=f"{download} && {run}")
        if uses > 1:
            words = f"Paste this command on up to {uses} boards, within {lifetime}. Each is named after its host"
            install = f"echo :{token.secret} | {run}"
        else:
            words = f"Paste this command on the board. It works once, within {lifetime}"
            install = f"echo {name}:{token.secret} | {run}"
        if served != board:
            install += f" --camera {shlex.quote(board.camera)}"
        return JoinStep(words=" ".join([*remarks, words]), command=f"{download} && {install}")

    def _invite_without_tls(self, name: str, board: BoardOptions) -> InviteBoardResponse:
        """Only a worker that is started by hand can join: the service of a board needs TLS."""
        host, port = split_address(self.public or self.listen)
        if host in _ALL_INTERFACES:
            host = socket.gethostname()
        command = f"neurofed worker join {shlex.quote(join_address(host, port))} --name {name}"
        if self.insecure and not is_loopback(host):
            words = "On a board where NeuroFed is installed, start a worker"
            command += " --insecure"
            problem = f"An invitation that installs a board needs TLS. {TLS_ADVICE}"
        else:
            words = "Until then, start a worker on this machine"
            problem = f"{_UNREACHABLE} {TLS_ADVICE}"
        if board.uses not in ("", "1"):
            words += ". Give each one a name of its own"
        command += "".join(f" {shlex.quote(word)}" for word in board.list_arguments())
        if board.package:
            words += f". It needs the package {board.package}"
        if board.extras:
            words += f". First install the extra {board.extras}, in a clone of NeuroFed"
            command = f"pip install '.[{board.extras}]'\n{command}"
        return InviteBoardResponse(steps=[JoinStep(words=words, command=command)], problem=problem)


def find_name_problem(fleet: FleetService, name: str) -> str:
    """Why a new board cannot have a name; empty if it can."""
    if any(worker.name == name and worker.connected for worker in fleet.roster()):
        return f"a worker named {name!r} is already connected; choose another name, or upgrade that board"
    return ""


def _describe_replaced(registry: BoardRegistry, name: str, uses: int) -> list[str]:
    """Sentences on what a new invitation takes the place of.

    Raises:
        ConfigError: if an invitation for several boards would have the name of a board, or Compose uses the name.
    """
    if name in registry.list_compose_workers():
        raise ConfigError(f"Compose runs a worker named {name!r}; choose another name, such as board-1")
    remarks = []
    if registry.has_board(name):
        if uses > 1:
            raise ConfigError(f"a board has the name {name!r}; give the invitation another one, such as hall")
        remarks.append(f"A board has the name {name} already. It is removed when this invitation is used.")
    if registry.find_invitations(name):
        remarks.append(f"The earlier invitation for {name} does not work any more.")
    return remarks


def _describe_packages(packages: list[str]) -> list[str]:
    """Sentences on the code that an invitation installs. Raises `ConfigError` for a package that cannot be packed."""
    remarks = []
    for package in packages:
        remarks.append(f"It installs {pack_plugin(package)[0]}.")
        if left_out := list_left_out(package):
            remarks.append(
                f"To include {join_names(left_out)}, install {package} on the aggregator without --editable."
            )
    return remarks


def _make_operator_step(address: str, name: str, board: BoardOptions) -> JoinStep:
    arguments = "--upgrade"
    if name:
        given = {"page": board.page, "uses": board.uses, "hours": board.hours}  # `invite` takes only the page's port
        more = [word for option, value in given.items() if value for word in (f"--{option}", value)]
        extras = ["--extras", board.extras or "none"]
        arguments = shlex.join([name, *extras, *board._replace(page="").list_arguments(), *more])
    arguments = " ".join([arguments, *board.list_package_arguments()])
    words = (
        "This dashboard may not make join tokens. To print the invitation, run this command on the machine with the "
        "operator's certificate"
    )
    return JoinStep(
        words=words, command=f"neurofed invite {arguments} --address {address} --tls-dir {_OPERATOR_FOLDER}"
    )

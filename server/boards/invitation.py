"""The line that an operator pastes on a board, to install a worker or to upgrade one."""

from __future__ import annotations

import logging
import shlex
import socket
from dataclasses import dataclass
from datetime import timedelta

from neurofed.errors import AddressInUseError, ConfigError, CredentialsError, StorageError
from neurofed.link.addresses import join_address, split_address
from neurofed.security.credentials import Credentials
from neurofed.security.identity import NAME_PATTERN, read_hosts
from neurofed.security.options import is_loopback
from neurofed.security.tokens import hash_secret
from neurofed.v1.control_pb2 import InviteBoardResponse, JoinStep
from server.boards.options import BoardOptions
from server.boards.ports import BoardPorts
from server.boards.reachability import TLS_ADVICE, UnreachableAggregatorError, choose_public_address
from server.fleet.service import FleetService

_LOG = logging.getLogger(__name__)
TOKEN_HOURS = 24
_UNREACHABLE = "Boards cannot reach this aggregator yet."


@dataclass(frozen=True, slots=True)
class BoardInviter:
    """Makes the lines for boards. Its answers have the commands that work, and else what to change.

    Attributes:
        listen: `HOST:PORT` of the aggregator's main port.
        public: its option --public-address.
        credentials: its certificate; None without TLS.
        ports: its ports for new boards; None without TLS.
        page_makes_tokens: whether operators of the web page get lines. Else they get the command that makes one.
        insecure: whether other machines may join without TLS.
    """

    listen: str
    public: str | None = None
    credentials: Credentials | None = None
    ports: BoardPorts | None = None
    page_makes_tokens: bool = False
    insecure: bool = False

    async def invite(self, name: str, board: BoardOptions, *, for_page: bool = False) -> InviteBoardResponse:
        """The line with which a new board joins.

        Args:
            name: the name of its worker.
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

    async def invite_upgrade(self, *, for_page: bool = False) -> InviteBoardResponse:
        """The line that upgrades any installed board to this aggregator's version. It has no secret."""
        return await self._answer("", BoardOptions(), for_page=for_page)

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
        token, installer = await ports.admit(name, timedelta(hours=TOKEN_HOURS))
        _LOG.info("an operator made a line for %s", f"the board {name}" if name else "an upgrade")
        host, port = split_address(address)
        enrol_port = port + 1 if self.public else ports.enrol_port
        url = f"http://{join_address(host, enrol_port + 1)}/{hash_secret(token.secret)}"
        download = f'f=$(mktemp) && wget -nv -O "$f" {shlex.quote(url)} && echo "{installer.sha256}  $f" | sha256sum -c'
        if not name:
            words = f"Paste this line on each board to upgrade it. It works for {TOKEN_HOURS} hours"
            return JoinStep(words=words, command=f'{download} && sudo sh "$f"')
        arguments = [address, "--token", "-"]  # on the standard input, other users of the board do not see it
        if enrol_port != port + 1:
            arguments += ["--enrol-address", join_address(host, enrol_port)]
        if board.extras:
            arguments += ["--extras", board.extras]
        install = f'echo {name}:{token.secret} | sudo sh "$f" {shlex.join(arguments)}{board.format_arguments()}'
        words = f"Paste this line on the board. It works once, within {TOKEN_HOURS} hours"
        return JoinStep(words=words, command=f"{download} && {install}")

    def _invite_without_tls(self, name: str, board: BoardOptions) -> InviteBoardResponse:
        """Only a worker that is started by hand can join: the service of a board needs TLS."""
        host, port = split_address(self.public or self.listen)
        if host in ("0.0.0.0", "::"):  # noqa: S104 (compared, not bound)
            host = socket.gethostname()
        command = f"neurofed worker join {shlex.quote(join_address(host, port))} --name {name}"
        if self.insecure and not is_loopback(host):
            words = "On a board where NeuroFed is installed, start a worker"
            command += " --insecure"
            problem = f"A line that installs a board needs TLS. {TLS_ADVICE}"
        else:
            words = "Until then, start a worker on this machine"
            problem = f"{_UNREACHABLE} {TLS_ADVICE}"
        command += board.format_arguments()
        if board.extras:
            words += f". First install the extra {board.extras}, in a clone of NeuroFed"
            command = f"pip install '.[{board.extras}]'\n{command}"
        return InviteBoardResponse(steps=[JoinStep(words=words, command=command)], problem=problem)


def find_name_problem(fleet: FleetService, name: str) -> str:
    """Why a new board cannot have a name; empty if it can."""
    if any(worker.name == name and worker.connected for worker in fleet.roster()):
        return f"a worker named {name!r} is already connected; choose another name, or ask for the line that upgrades"
    return ""


def _make_operator_step(address: str, name: str, board: BoardOptions) -> JoinStep:
    arguments = "--upgrade"
    if name:
        page = f" --page {board.page}" if board.page else ""  # `invite` takes only its port
        arguments = f"{name} --extras {board.extras or 'none'}{board._replace(page='').format_arguments()}{page}"
    words = "This page may not make join tokens. Where the operator's certificate is, this prints the board's line"
    return JoinStep(words=words, command=f"neurofed invite {arguments} --address {address} --tls-dir pki/operator")

"""Who may be a board: the open invitations, the names that are taken, and removals."""

from __future__ import annotations

import logging
import time
from dataclasses import dataclass
from datetime import UTC, datetime

from cryptography import x509

from neurofed.errors import ConfigError, StorageError
from neurofed.security.ca import PublicKey
from neurofed.security.identity import Peer, Role, identify_peer
from neurofed.security.invitations import FOLDER_VARIABLE, InvitationFolder
from neurofed.security.tokens import TokenRecord, hash_secret
from neurofed.v1.monitor_pb2 import InvitationEntry
from server.boards.compose_workers import read_compose_workers, require_removable
from server.boards.registrars import Registrar
from server.fleet.certificates import FleetCertificates
from server.fleet.service import FleetService

_LOG = logging.getLogger(__name__)
UNINSTALL_COMMAND = "sudo /opt/neurofed/install.sh --uninstall"


@dataclass(frozen=True, slots=True)
class _Contact:
    """The last request with an invitation: where it came from, when on the monotonic clock, and why it was refused."""

    address: str
    time_s: float
    error: str


class BoardRegistry:
    """Decides which boards get a certificate, and takes certificates and invitations back. Use it in the event loop.

    Attributes:
        registrar: has the tokens, and signs certificates.
        revoked: the revoked certificates and tokens.
    """

    def __init__(self, registrar: Registrar, certificates: FleetCertificates, fleet: FleetService) -> None:
        self.registrar, self.revoked = registrar, certificates.revoked
        self._certificates, self._fleet = certificates, fleet
        self._folder = InvitationFolder(certificates.folder)
        self._contacts: dict[str, _Contact] = {}

    def list_invitations(self) -> list[InvitationEntry]:
        """The invitations that can still be used, and those whose boards have a certificate but have not joined."""
        records = [record for record in self.registrar.tokens.list_records() if not record.has_expired]
        return [self._describe(record) for record in records if record.is_open(self.revoked) or self._awaits(record)]

    def note_contact(self, token_hash: str, address: str, error: str = "") -> None:
        """Remember a request with a token of this aggregator."""
        if self.registrar.tokens.find(token_hash):
            self._contacts[token_hash] = _Contact(address, time.monotonic(), error)

    def enrol(self, secret: str, name: str, key: PublicKey, fingerprint: str) -> x509.Certificate:
        """Exchange a token for a certificate. An invited board replaces an earlier one with its name.

        Raises:
            TokenError: if the token is not valid.
        """
        before = self.registrar.tokens.find(hash_secret(secret))
        record = self.registrar.tokens.redeem(secret, name, fingerprint, self._list_taken_names(), self.revoked)
        name = record.holders[fingerprint]
        if record == before:  # a used token repeats its answer. A new certificate would undo a revocation
            for certificate in reversed(self.registrar.read_issued()):
                if certificate.public_key() == key:
                    return certificate
        if record.installer_sha256:
            self._revoke_certificates(name)
        return self.registrar.sign(name, key)

    def has_board(self, name: str) -> bool:
        """Whether a worker with this name has a certificate that counts, as far as the aggregator knows."""
        return any(peer.name == name for peer in self._list_holders())

    def list_compose_workers(self) -> list[str]:
        """The names of the workers that Compose runs. No board may take one of them."""
        return read_compose_workers(self._certificates.folder)

    def find_invitations(self, name: str) -> list[TokenRecord]:
        """The open invitations for new boards with a name. Upgrades have none, and replace nothing."""
        return [record for record in self._list_open() if name and record.name == name]

    def list_unlisted(self) -> list[str]:
        """The boards that have a valid certificate, but are not on the list of workers. Any thread may call it."""
        now, listed = datetime.now(UTC), {worker.name for worker in self._fleet.roster()}
        return sorted({peer.name for peer in self._list_holders() if peer.expires > now} - listed)

    def foresee_withdrawal(self, name: str) -> str:
        """What `withdraw` will do. It raises the same errors, and any thread may call it."""
        count = len(self._require_open(name))
        commands = "Its command stops" if count == 1 else f"All {count} commands of this name stop"
        return f"{commands} working. Boards that have used it stay as they are."

    def foresee_removal(self, name: str) -> list[str]:
        """What `remove` will do. It raises the same errors, and any thread may call it."""
        if not self._is_board(name):
            return [self.foresee_withdrawal(name)]
        own = "Its certificate is revoked, so it cannot join again without a new invitation. Runs give up its classes."
        ended = [*self.find_invitations(name), *self._list_shared(name)]
        return [
            own,
            *(f"The invitation {record.name} ends too, because the board could use it." for record in ended),
        ]

    def withdraw(self, name: str) -> str:
        """End an invitation. Boards that have used it stay. Returns a sentence for the operator.

        Raises:
            ConfigError: if there is no such invitation.
        """
        self.revoke_tokens(self._require_open(name))
        return f"The invitation {name} is withdrawn."

    def remove(self, name: str) -> str:
        """Refuse a board from now on, and end its invitations. Returns sentences for the operator.

        Raises:
            ConfigError: if there is no such board or invitation, or if Compose runs this worker.
        """
        if not self._is_board(name):
            return self.withdraw(name)
        shared = self._list_shared(name)
        self.revoke_tokens([*self.find_invitations(name), *shared])
        self._revoke_certificates(name)
        self._fleet.remove(name)
        words = f"{name} is removed. On a board, this deletes its key and caches: {UNINSTALL_COMMAND}"
        for record in shared:
            words += (
                f"\nThe invitation {record.name} is withdrawn, because {name} could use it again. Its other boards "
                "stay. For further boards, make a new invitation."
            )
        return words

    def revoke_tokens(self, records: list[TokenRecord]) -> None:
        """End tokens."""
        self._revoke({record.serial: f"invitation {record.title!r}" for record in records})

    def _list_open(self) -> list[TokenRecord]:
        return [record for record in self.registrar.tokens.list_records() if record.is_open(self.revoked)]

    def _require_open(self, title: str) -> list[TokenRecord]:
        if records := [record for record in self._list_open() if record.title == title]:
            return records
        raise ConfigError(f"no open invitation has the name {title!r}; see `neurofed workers`")

    def _list_shared(self, name: str) -> list[TokenRecord]:
        """A board still has the token that it used, and could join with it under any name."""
        return [record for record in self._list_open() if name in record.holders.values()]

    def _is_board(self, name: str) -> bool:
        """Whether a removal is that of a board, and not of an invitation. Raises `ConfigError` if it can be neither."""
        require_removable(self._certificates.folder, name)
        if self._fleet.find_worker(name) or self.has_board(name):
            return True
        if all(record.title != name for record in self._list_open()):
            raise ConfigError(f"no worker or invitation has the name {name!r}; see `neurofed workers`")
        return False

    def _revoke_certificates(self, name: str) -> None:
        self._revoke({one.first_serial or one.serial: str(one) for one in self._list_holders() if one.name == name})
        self._certificates.guard.end_invalid_calls()

    def _revoke(self, holders: dict[str, str]) -> None:
        if not holders:
            return
        try:
            self._folder.revoke(holders)
        except StorageError as error:
            raise StorageError(f"{error}; or set {FOLDER_VARIABLE} to a writable folder") from None
        _LOG.info("revoked: %s", ", ".join(holders.values()))

    def _list_holders(self) -> list[Peer]:
        """The workers' certificates that are not revoked: those that the registrar signed, and those that joined."""
        joined = [*self._fleet.roster(), *self._fleet.forgotten.copy().values()]
        shown = [worker.certificate for worker in joined if worker.certificate]
        peers = filter(None, map(identify_peer, [*self.registrar.read_issued(), *shown]))
        return [peer for peer in peers if peer.role is Role.WORKER and not self.revoked.covers(peer)]

    def _list_taken_names(self) -> set[str]:
        invited = (record.name for record in self._list_open())
        return {*invited, *self.list_compose_workers(), *(peer.name for peer in self._list_holders())}

    def _awaits(self, record: TokenRecord) -> bool:
        """Whether a board has enrolled with a token, and has neither joined nor been removed."""
        listed = {worker.name for worker in self._fleet.roster()}
        absent = set(record.holders.values()) - listed - self._fleet.forgotten.keys()
        return bool(absent) and record.serial not in self.revoked and any(map(self.has_board, absent))

    def _describe(self, record: TokenRecord) -> InvitationEntry:
        entry = InvitationEntry(
            name=record.title,
            is_upgrade=not record.name,
            expires_unix_s=record.expires.timestamp(),
            uses=record.uses,
            used=len(record.holders),
            data=_find_data(record.arguments),
        )
        if contact := self._contacts.get(record.token_hash):
            entry.address, entry.last_error = contact.address, contact.error
            entry.contact_age_s = time.monotonic() - contact.time_s
        return entry


def _find_data(arguments: tuple[str, ...]) -> str:
    """The name of the data among an installer's options."""
    return arguments[arguments.index("--data") + 1].partition("=")[0] if "--data" in arguments else ""

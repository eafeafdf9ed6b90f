"""The aggregator's record of the boards that it has invited, and enrolled with its issuer.

tokens/        the hashes of their join tokens
issued/        their first certificates, which `neurofed provision` needs to list and revoke them
revoked.txt    the boards and invitations that operators have removed through the aggregator
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path

from cryptography import x509

from neurofed.security.ca import cert_pem
from neurofed.security.credentials import read_certificate
from neurofed.security.file_names import REVOKED_FILE
from neurofed.security.identity import get_serial
from neurofed.security.private import write_private
from neurofed.security.revocation import add_serials
from neurofed.security.tokens import TokenStore

FOLDER_VARIABLE = "NEUROFED_INVITATIONS"


class InvitationFolder:
    """The record on disk. It is in the aggregator's --tls-dir, unless `FOLDER_VARIABLE` names another folder.

    Args:
        server_folder: the aggregator's --tls-dir.
    """

    def __init__(self, server_folder: Path) -> None:
        self._folder = Path(os.environ.get(FOLDER_VARIABLE) or server_folder / "invitations")
        self.tokens = TokenStore(self._folder / "tokens")
        self.revoked_file = self._folder / REVOKED_FILE

    def revoke(self, holders: Mapping[str, str]) -> None:
        """Revoke certificates or tokens; see `add_serials`."""
        add_serials(self.revoked_file, holders)

    def record(self, certificate: x509.Certificate) -> None:
        """Keep a copy of a certificate."""
        write_private(self._folder / "issued" / f"{get_serial(certificate)}.crt", cert_pem(certificate))

    def read_issued(self) -> list[x509.Certificate]:
        """All certificates, in the order of their signing."""
        certificates = map(read_certificate, self._folder.glob("issued/*.crt"))
        return sorted(certificates, key=lambda one: one.not_valid_before_utc)

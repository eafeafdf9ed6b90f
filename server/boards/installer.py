"""The installer that a board downloads: a shell script, followed by an archive of this aggregator's source.

The script unpacks the archive and runs its `deploy/edge/install.sh` with the options of an invitation. That builds
NeuroFed for the board's own Python and processor. Equal sources give equal bytes, so the digest in an invitation
outlasts a restart of the aggregator.

The download has no TLS. So the user's own packages are encrypted, with a key that only the pasted command has.
"""

from __future__ import annotations

import functools
import gzip
import hashlib
import io
import itertools
import secrets
import shlex
import tarfile
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes

from neurofed.errors import CredentialsError
from neurofed.revision import version
from server.boards.plugin_wheels import pack_plugin
from server.boards.project_files import find_project_files, refuse_private_key

PACKAGE_KEY_VARIABLE = "NEUROFED_PACKAGE_KEY"
_ROOT = Path(__file__).resolve().parents[2]
_SCRIPT = """#!/bin/sh
# Installs a NeuroFed worker. `sed '1,/^exit$/d' THIS_FILE | tar -tz` lists the source that follows the last line.
set -eu
if [ "$(id -u)" != 0 ] && [ "${1:-}" != --check ]; then
  if ! command -v sudo >/dev/null; then
    echo "install.sh: expected root or sudo, got the user $(id -un) and no sudo: paste the command as root" >&2
    exit 60
  fi
  needed=$(env | grep -iE '^((https?|no)_proxy|NEUROFED_PACKAGE_KEY)=' | cut -d = -f 1 | paste -sd , -)
  exec sudo ${needed:+--preserve-env="$needed"} sh "$0" "$@"
fi
source=$(mktemp -d)
trap 'rm -rf "$source"' EXIT
trap 'exit 60' HUP INT TERM
LC_ALL=C sed '1,/^exit$/d' "$0" | tar -xzm -C "$source"
if [ -e "$source/packages.enc" ]; then
  if ! openssl enc -d -aes-256-ctr -K "${NEUROFED_PACKAGE_KEY:-}" -iv "$(printf %032d 0)" <"$source/packages.enc" |
    tar -xzm -C "$source"; then
    echo "install.sh: cannot decrypt the packages: install openssl, and paste the whole command" >&2
    exit 60
  fi
  rm "$source/packages.enc"
fi
unset NEUROFED_PACKAGE_KEY
sh "$source/deploy/edge/install.sh" ARGUMENTS "$@"
exit
"""


@dataclass(frozen=True, slots=True)
class Installer:
    """The file, its digest, and the key of the packages in it. Without packages, the key is empty."""

    content: bytes
    sha256: str
    package_key: str


def build_installer(authority_pem: bytes, arguments: Sequence[str] = (), package_key: str = "") -> Installer:
    """The installer for the boards that trust an authority. It shows no secret.

    Args:
        authority_pem: the authority's certificate.
        arguments: options of `install.sh`, without line breaks. The installer contains each `--package` of them.
        package_key: the key of an installer that is built again. Send the result only if its digest is the same,
            because a key must not encrypt two contents. By default the key is new.

    Raises:
        CredentialsError: if it would contain a private key, or lack a file.
        ConfigError: if a package cannot be packed.
    """
    packages = [name for option, name in itertools.pairwise(arguments) if option == "--package"]
    encrypted = b""
    if packages:
        package_key = package_key or secrets.token_hex(32)
        encrypted = _encrypt_packages(packages, package_key)
    content = _SCRIPT.replace("ARGUMENTS", shlex.join(arguments)).encode() + pack_source(authority_pem, encrypted)
    return Installer(content, hashlib.sha256(content).hexdigest(), package_key)


@functools.lru_cache(maxsize=2)
def pack_source(authority_pem: bytes, encrypted_packages: bytes = b"") -> bytes:
    """The archive of `build_installer`."""
    try:
        refuse_private_key("the certificate of the CA", authority_pem)
        files = {name: path.read_bytes() for name, path in find_project_files(_ROOT).items()}
    except ValueError as error:
        raise CredentialsError(f"cannot make the boards' installer: {error}") from None
    files["PKG-INFO"] = f"Metadata-Version: 2.1\nName: neurofed\nVersion: {version()}\n".encode()
    files["deploy/edge/ca.crt"] = authority_pem
    if encrypted_packages:
        files["packages.enc"] = encrypted_packages
    return _pack(files)


def _encrypt_packages(packages: Sequence[str], key: str) -> bytes:
    """An archive of the packages' wheels. The installer's digest protects it from changes."""
    wheels = {}
    for package in packages:
        file_name, content = pack_plugin(package)
        wheels[f"served-packages/{package}/{file_name}"] = content
    encryptor = Cipher(algorithms.AES(bytes.fromhex(key)), modes.CTR(bytes(16))).encryptor()
    return encryptor.update(_pack(wheels)) + encryptor.finalize()


def _pack(files: Mapping[str, bytes]) -> bytes:
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w") as writer:
        for name in sorted(files):
            entry = tarfile.TarInfo(name)
            entry.size = len(files[name])
            writer.addfile(entry, io.BytesIO(files[name]))
    return gzip.compress(archive.getvalue(), compresslevel=6, mtime=0)

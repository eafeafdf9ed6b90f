"""The installer that a board downloads: a shell script, followed by an archive of this aggregator's source.

The script unpacks the archive and runs its `deploy/edge/install.sh` with the options of an invitation. That builds
NeuroFed for the board's own Python and processor. Equal sources give equal bytes, so the digest in an invitation
outlasts a restart of the aggregator.
"""

from __future__ import annotations

import functools
import gzip
import hashlib
import io
import itertools
import shlex
import tarfile
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from neurofed.errors import CredentialsError
from neurofed.revision import version
from server.boards.plugin_wheels import pack_plugin
from server.boards.project_files import find_project_files, refuse_private_key

_ROOT = Path(__file__).resolve().parents[2]
_SCRIPT = """#!/bin/sh
# Installs a NeuroFed worker. `sed '1,/^exit$/d' THIS_FILE | tar -tz` lists the source that follows the last line.
set -eu
if [ "$(id -u)" != 0 ] && [ "${1:-}" != --check ]; then
  if ! command -v sudo >/dev/null; then
    echo "install.sh: expected root or sudo, got the user $(id -un) and no sudo: paste the command as root" >&2
    exit 60
  fi
  proxies=$(env | grep -iE '^(https?|no)_proxy=' | cut -d = -f 1 | paste -sd , -) # sudo would drop them
  exec sudo ${proxies:+--preserve-env="$proxies"} sh "$0" "$@"
fi
source=$(mktemp -d)
trap 'rm -rf "$source"' EXIT
trap 'exit 60' HUP INT TERM
LC_ALL=C sed '1,/^exit$/d' "$0" | tar -xzm -C "$source"
sh "$source/deploy/edge/install.sh" ARGUMENTS "$@"
exit
"""


@dataclass(frozen=True, slots=True)
class Installer:
    """The file, and its digest."""

    content: bytes
    sha256: str


def build_installer(authority_pem: bytes, arguments: Sequence[str] = ()) -> Installer:
    """The installer for the boards that trust an authority. It has no secret.

    Args:
        authority_pem: the authority's certificate.
        arguments: options of `install.sh`, without line breaks. The installer contains each `--package` of them.

    Raises:
        CredentialsError: if it would contain a private key, or lack a file.
        ConfigError: if a package cannot be packed.
    """
    packages = [name for option, name in itertools.pairwise(arguments) if option == "--package"]
    wheels = tuple((name, *pack_plugin(name)) for name in packages)
    content = _SCRIPT.replace("ARGUMENTS", shlex.join(arguments)).encode() + pack_source(authority_pem, wheels)
    return Installer(content, hashlib.sha256(content).hexdigest())


@functools.lru_cache(maxsize=2)
def pack_source(authority_pem: bytes, wheels: tuple[tuple[str, str, bytes], ...] = ()) -> bytes:
    """The archive of `build_installer`. Each of `wheels` has a package's name, a file name and the file's content."""
    try:
        refuse_private_key("the certificate of the CA", authority_pem)
        files = {name: path.read_bytes() for name, path in find_project_files(_ROOT).items()}
    except ValueError as error:
        raise CredentialsError(f"cannot make the boards' installer: {error}") from None
    files["PKG-INFO"] = f"Metadata-Version: 2.1\nName: neurofed\nVersion: {version()}\n".encode()
    files["deploy/edge/ca.crt"] = authority_pem
    files |= {f"served-packages/{package}/{file_name}": content for package, file_name, content in wheels}
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w") as writer:
        for name in sorted(files):
            entry = tarfile.TarInfo(name)
            entry.size = len(files[name])
            writer.addfile(entry, io.BytesIO(files[name]))
    return gzip.compress(archive.getvalue(), compresslevel=6, mtime=0)

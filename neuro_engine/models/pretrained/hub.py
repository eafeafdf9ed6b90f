"""Downloads a file from the Hugging Face hub into its cache, and again if the cached file is damaged."""

from __future__ import annotations

import errno
import hashlib
import json
import logging
import re
import ssl
import time
from pathlib import Path

from safetensors import SafetensorError, safe_open

from neuro_engine.models.pretrained.downloads import announce_download
from neuro_engine.models.pretrained.header import MAX_FILE_BYTES

WEIGHTS_FILE = "model.safetensors"
_PAUSES_S = (0.5, 1.0, 2.0)
"""The pause before each further attempt, unless the hub asks for a longer one."""
_PATIENCE_S = 30.0
"""No attempt begins later than this after the first."""
_SHA256 = re.compile("[0-9a-f]{64}")
_LOG = logging.getLogger(__name__)


def fetch_file(name: str, file: str, weights_file: str = WEIGHTS_FILE, max_file_bytes: int = MAX_FILE_BYTES) -> Path:
    """A JSON, text or safetensors file of a model. If the hub's cache has it undamaged, the network is not used.

    An error names `weights_file` as the one to fetch by hand.

    Raises:
        ValueError: with the cause, if the hub cannot supply it.
    """
    import huggingface_hub as hub  # here, because a board never needs it

    cached, damage = hub.try_to_load_from_cache(name, file), ""
    if isinstance(cached, str):
        if _is_intact(Path(cached)):
            return Path(cached)
        damage = f"{cached} is damaged"
        _LOG.warning("%s, and is downloaded again", damage)
    pauses_s, deadline_s = iter(_PAUSES_S), time.monotonic() + _PATIENCE_S
    while True:
        try:
            # `hf_hub_download` alone would retry for long without a network, and would take a file of any size.
            if (size_bytes := hub.get_hf_file_metadata(hub.hf_hub_url(name, file)).size or 0) > max_file_bytes:
                break
            if file.endswith(".safetensors"):  # the others take a moment
                announce_download(f"{name}/{file}", size_bytes)
            path = Path(hub.hf_hub_download(name, file, force_download=bool(damage)))
            if not _is_intact(path):  # the client reuses a file to which only the reference was lost
                path = Path(hub.hf_hub_download(name, file, force_download=True))
        except Exception as error:  # the client passes on the errors of its HTTP library
            cause, wait_s = _explain_failure(error, file)
            pause_s = next(pauses_s, None)
            if wait_s is None or pause_s is None or time.monotonic() + wait_s > deadline_s:
                raise ValueError(
                    f"{damage and damage + '; '}cannot download it from the Hugging Face hub ({cause}). Without the "
                    f"hub, fetch https://huggingface.co/{name}/resolve/main/{weights_file} on another machine, copy it "
                    "here, and give the file's path instead of the name"
                ) from None
            time.sleep(max(wait_s, pause_s))
        else:
            if not _is_intact(path):
                raise ValueError(f"{path} is damaged as the hub sends it: check HF_ENDPOINT and the proxy")
            return path
    raise ValueError(f"expected a file of at most {max_file_bytes >> 20} MiB, got {size_bytes >> 20} MiB")


def _is_intact(path: Path) -> bool:
    """Whether a file is complete. The cache names a large file after its SHA-256 digest, which is checked too."""
    try:
        if path.suffix == ".json":
            json.loads(path.read_bytes())
            return True
        if path.suffix == ".txt":
            return path.read_bytes().endswith(b"\n")
        with safe_open(path, "numpy"), path.open("rb") as stream:
            name = path.readlink().name if path.is_symlink() else ""
            return not _SHA256.fullmatch(name) or hashlib.file_digest(stream, "sha256").hexdigest() == name
    except (OSError, ValueError, RecursionError, SafetensorError):
        return False


def _explain_failure(error: BaseException, file: str) -> tuple[str, float | None]:
    """The cause with its remedy, and the least pause before another attempt; None if that cannot help."""
    chain = [error]
    while (inner := chain[-1].__cause__ or chain[-1].__context__) and inner not in chain:
        chain.append(inner)
    for one in chain:
        response = getattr(one, "response", None)
        if status := getattr(response, "status_code", None):
            return _explain_status(status, getattr(response, "headers", {}), file)
        if cause := _explain_local_failure(one):
            return cause, None
    reason = getattr(chain[-1], "strerror", None) or type(error).__name__
    return f"no connection: {reason}; check the network and HTTPS_PROXY", 0.0


def _explain_local_failure(error: BaseException) -> str:
    from huggingface_hub import constants, errors

    cause, text = "", str(error)
    if isinstance(error, errors.OfflineModeIsEnabled):
        cause = "HF_HUB_OFFLINE forbids it; unset this variable"
    elif isinstance(error, ImportError) and "socks" in text.lower():
        cause = "a SOCKS proxy needs the package socksio; install it, or set HTTPS_PROXY to an HTTP proxy"
    elif type(error).__name__ == "ProxyError" or (isinstance(error, ValueError) and "proxy URL" in text):
        cause = "the proxy cannot be used; check HTTPS_PROXY and ALL_PROXY"  # the text may have its password
    elif isinstance(error, ssl.SSLCertVerificationError):
        cause = f"its certificate is refused: {error.verify_message}; check the clock, or set SSL_CERT_FILE"
    elif getattr(error, "errno", None) in (errno.ENOSPC, errno.EDQUOT) or "No space left" in text:
        cause = f"the disk of {constants.HF_HUB_CACHE} is full; free space, or set HF_HOME to another folder"
    elif isinstance(error, OSError) and error.filename:
        cause = f"cannot write to its cache {error.filename}: {error.strerror}; set HF_HOME to another folder"
    return cause


def _explain_status(status: int, headers: dict[str, str], file: str) -> tuple[str, float | None]:
    answer, code = f"the hub answers {status}", headers.get("X-Error-Code")
    if status in (408, 429) or status >= 500:
        asked = headers.get("Retry-After", "")
        cause = "too many requests" if status == 429 else "it is out of service"
        return f"{answer}: {cause}; try again later", float(asked) if asked.isdecimal() else 0.0
    if code == "GatedRepo":
        return f"{answer}: the model is gated; accept its terms on the hub, and set HF_TOKEN", None
    if code == "EntryNotFound":
        return f"{answer}: the model has no {file}; choose one of timm's ResNets", None
    if status in (401, 404):
        return f"{answer}; check the name, and set HF_TOKEN if the model is private", None
    return f"{answer}: access is refused; check HF_TOKEN and the proxy", None

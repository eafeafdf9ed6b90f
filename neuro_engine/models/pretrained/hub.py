"""Downloads a file from the Hugging Face hub into its cache."""

from __future__ import annotations

import hashlib
from pathlib import Path

from neuro_engine.models.pretrained.downloads import announce_download
from neuro_engine.models.pretrained.header import MAX_FILE_BYTES

WEIGHTS_FILE = "model.safetensors"


def fetch_file(name: str, file: str, weights_file: str = WEIGHTS_FILE, max_file_bytes: int = MAX_FILE_BYTES) -> Path:
    """A file of a model. If the hub's cache has it undamaged, the network is not used.

    An error names `weights_file` as the one to fetch by hand.

    Raises:
        ValueError: if the hub cannot supply the file, or if it is too large.
    """
    import huggingface_hub as hub  # here, because a board never needs it

    cached = hub.try_to_load_from_cache(name, file)
    if isinstance(cached, str) and _is_intact(Path(cached)):
        return Path(cached)
    try:
        size_bytes = hub.get_hf_file_metadata(hub.hf_hub_url(name, file)).size or 0
        if size_bytes <= max_file_bytes:
            if file.endswith(".safetensors"):  # the others take a moment
                announce_download(f"{name}/{file}", size_bytes)
            return Path(hub.hf_hub_download(name, file, force_download=True))
    except Exception as error:  # the client passes on the errors of its HTTP library
        cause = getattr(error, "strerror", None) or type(error).__name__  # the error's text may have a proxy's password
        raise ValueError(
            f"cannot download it from the Hugging Face hub ({cause}): check the name, HF_TOKEN and the network. Or "
            f"fetch https://huggingface.co/{name}/resolve/main/{weights_file} on another machine, copy it here, and "
            "give the file's path instead of the name"
        ) from None
    raise ValueError(f"expected a file of at most {max_file_bytes >> 20} MiB, got {size_bytes >> 20} MiB")


def _is_intact(path: Path) -> bool:
    """Whether a cached file has the digest after which the cache names it: SHA-256, or git's SHA-1 for a small file.

    The hub's client does not check this, and weights that a power cut has zeroed would load without an error.
    """
    name = path.readlink().name if path.is_symlink() else ""
    if len(name) not in (40, 64):  # a mirror may state no digest, and a disk without links keeps none
        return True
    digest = hashlib.sha256() if len(name) == 64 else hashlib.sha1(b"blob %d\0" % path.stat().st_size)  # noqa: S324
    with path.open("rb") as stream:
        return hashlib.file_digest(stream, lambda: digest).hexdigest() == name

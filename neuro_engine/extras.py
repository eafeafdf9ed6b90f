"""The commands that install optional dependencies, for error messages. They name the running interpreter."""

from __future__ import annotations

import importlib.metadata
import importlib.util
import os
import re
import shlex
import sys
from pathlib import Path

_ROOT = Path(__file__).resolve().parent.parent
_BRING_TORCHVISION = ("interop", "bench")


def install_command(extra: str) -> str:
    """The shell command that installs an extra. It asks no index for NeuroFed itself."""
    if (board_extras := Path(sys.prefix, "extras.txt")).is_file():  # written by deploy/edge/install.sh
        return f"sudo install.sh --extras {_add_extra(board_extras.read_text(), extra)}"
    deployment = os.environ.get("NEUROFED_DEPLOYMENT")
    if deployment in ("compose", "kubernetes"):  # their containers are read-only
        extras = _add_extra(os.environ.get("NEUROFED_IMAGE_EXTRAS", ""), extra)
        if deployment == "compose":
            return f"echo NEUROFED_EXTRAS={extras} >>deploy/.env && docker compose up --detach --build"
        return f"docker build -f deploy/docker/Dockerfile --build-arg EXTRAS={extras} --target ROLE ."
    torch = [pin_torch()] if extra in _BRING_TORCHVISION else []
    if (_ROOT / "pyproject.toml").is_file() and (_ROOT / "hatch_build.py").is_file():
        return pip_command("-e", f"{_ROOT}[{extra}]", *torch)
    return pip_command(*_list_requirements(extra) or [f".[{extra}]"], *torch)


def pip_command(*arguments: str) -> str:
    """The shell command that installs packages for the running interpreter."""
    if importlib.util.find_spec("pip") is None:  # uv makes environments without pip
        return shlex.join(["uv", "pip", "install", "--python", sys.executable, *arguments])
    return shlex.join([sys.executable, "-m", "pip", "install", *arguments])


def pin_torch() -> str:
    """The requirement that keeps the installed torch. For the newest torchvision, pip would replace it."""
    return f"torch=={importlib.metadata.version('torch').partition('+')[0]}"


def _add_extra(installed: str, extra: str) -> str:
    return ",".join(sorted({*installed.replace(",", " ").split(), extra}))


def _list_requirements(extra: str) -> list[str]:
    try:
        lines = importlib.metadata.requires("neurofed") or []
    except importlib.metadata.PackageNotFoundError:
        return []
    marker = re.compile(rf"""extra == ['"]{re.escape(extra)}['"]""")
    return [line.partition(";")[0].strip() for line in lines if marker.search(line)]

"""The commands that install optional dependencies, for error messages. They name the running interpreter."""

from __future__ import annotations

import importlib.metadata
import importlib.util
import re
import shlex
import sys
from pathlib import Path

_ROOT = Path(__file__).resolve().parent.parent
_BRING_TORCHVISION = ("interop", "bench")


def install_command(extra: str) -> str:
    """The shell command that installs an extra. It asks no index for NeuroFed itself."""
    if (board_extras := Path(sys.prefix, "extras.txt")).is_file():  # written by deploy/edge/install.sh
        wanted = {*board_extras.read_text().replace(",", " ").split(), extra}
        return f"sudo install.sh --extras {','.join(sorted(wanted))}"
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


def _list_requirements(extra: str) -> list[str]:
    try:
        lines = importlib.metadata.requires("neurofed") or []
    except importlib.metadata.PackageNotFoundError:
        return []
    marker = re.compile(rf"""extra == ['"]{re.escape(extra)}['"]""")
    return [line.partition(";")[0].strip() for line in lines if marker.search(line)]

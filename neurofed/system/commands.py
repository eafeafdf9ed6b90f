"""Words the commands that NeuroFed prints, so that they work where the user is: in a checkout, Compose or a board."""

from __future__ import annotations

import re
import shlex
import shutil
import sys
from pathlib import Path
from typing import Final

from neurofed.system.deployment import read_deployment

_PROGRAM: Final = "neurofed"
_QUOTED_COMMAND: Final = re.compile(r"`neurofed ([^`]+)`")
_PKI_FOLDER: Final = re.compile(r" pki(?= |$)")
_HOST_COMMANDS: Final = ("server", "worker", "relay", "cluster")
"""These start processes of a federation, which Compose's service `cli` cannot do."""
_BOARD_COMMANDS: Final = ("caption", "chips", "data", "doctor", "evaluate", "predict", "upscale", "workloads")
"""The other commands that a board names are meant for the aggregator's machine."""
_CLIENT_COMMAND: Final = re.compile(r"(`[^`]*neurofed'? (?:invite|resume|runs|use|workers)\b[^`]*)`")


def format_command(arguments: str) -> str:
    """The shell command that runs `neurofed` with some arguments, which are already quoted."""
    deployment = read_deployment()
    name = arguments.partition(" ")[0]
    if deployment == "compose" and name == "provision":  # its entry point adds the folder
        return f"docker compose run --rm provision {_PKI_FOLDER.sub('', arguments)}"
    if deployment == "compose" and name not in _HOST_COMMANDS:  # the federation runs already
        return f"docker compose run --rm cli {'submit' if arguments == 'run' else arguments}"
    if deployment == "board" and name in _BOARD_COMMANDS:
        return f"sudo /opt/neurofed/bin/neurofed {arguments}"
    return f"{_find_program() if deployment == 'manual' else _PROGRAM} {arguments}"


def adapt_commands(text: str) -> str:
    """A message whose commands between backquotes are worded by `format_command`. Call it where a message is shown."""
    return _QUOTED_COMMAND.sub(lambda found: f"`{format_command(found[1])}`", text)


def add_connection(text: str, options: str) -> str:
    """A message whose commands for an aggregator get these options. Compose's service `cli` has them already."""
    if not options or read_deployment() == "compose":
        return text
    return _CLIENT_COMMAND.sub(lambda found: f"{found[1]} {options}`", text)


def explain_missing_file(text: str) -> str:
    """An error, with a hint if it is about a missing file and the user's files are outside of this container."""
    is_missing = re.search("No such file|does not exist|is not a folder|there is no file", text)
    is_service = any(name in _HOST_COMMANDS for name in sys.argv[1:2])
    if not is_missing or is_service or read_deployment() != "compose":
        return text
    return f"{text} (Compose gives a command only the files in the folder that NEUROFED_FILES names in deploy/.env)"


def _find_program() -> str:
    """The command as the user's shell finds it. After `make run`, it is not on the PATH."""
    installed = Path(sys.executable).with_name(_PROGRAM)
    if shutil.which(_PROGRAM) or not installed.is_file():
        return _PROGRAM
    return shlex.quote(str(installed))

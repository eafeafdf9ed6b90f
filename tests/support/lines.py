"""Pastes the line of `neurofed invite` into a shell of this machine, which installs nothing."""

import os
import shutil
import socket
import subprocess

from support.common import need_program
from support.testbed.processes import free_port

HOST = "agg.example"


def free_ports(count=3):
    """The first of some free ports in a row."""
    while True:
        first = free_port()
        if not any(is_open(first + offset) for offset in range(count)):
            return first


def is_open(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def paste(line, folder, after_download=":", user_id=0):
    """`wget` finds `HOST` on the loopback interface. What `install.sh` would get is kept in files."""
    need_program("wget")
    folder.mkdir()
    keep = 'cat >input; printf "%s\\n" "${@:2}" >arguments'
    keep += '; (cd "${1%/deploy/edge/*}" && find . -name "*.whl" -printf "%P\\n") >packages'
    programs = {
        "wget": f'{shutil.which("wget")} --no-proxy "$1" "$2" "$3" "${{4/{HOST}/127.0.0.1}}" && {after_download}',
        "sh": f'if [[ $1 == */install.sh ]]; then {keep}; else exec {shutil.which("sh")} "$@"; fi',
        "id": f"if [ -e sudo-option ]; then echo 0; else echo {user_id}; fi",
        "sudo": 'echo "$1" >sudo-option; [ "$1" = sh ] || shift; exec "$@"',
    }
    for name, text in programs.items():
        (folder / name).write_text(f"#!/bin/bash\n{text}\n")
        (folder / name).chmod(0o755)
    environment = os.environ | {"PATH": f"{folder}:{os.environ['PATH']}", "TMPDIR": str(folder)}
    command = ["sh", "-c", line]
    return subprocess.run(command, cwd=folder, env=environment, input="", capture_output=True, text=True, check=False)

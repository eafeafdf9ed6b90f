"""A board for deploy/edge/install.sh whose system folders are below another folder, and where no systemd runs."""

import re
from collections.abc import Mapping
from pathlib import Path

SYSTEM, TRIAL = "etc/systemd/system", "run/systemd/system.control"
SYSTEM_PROGRAMS = {
    "id": "echo 0",
    "groupadd": ":",
    "chgrp": ":",
    "sync": ":",
    "journalctl": ":",
    # The worker joins, but in the environment $BAD it has the properties $STATE
    "systemctl": """
[ "$1" = show ] || exit 0
unit=$ROOT/run/systemd/system.control/neurofed-worker.service
[ -e $unit ] || unit=$ROOT/etc/systemd/system/neurofed-worker.service
if grep -q "^ExecStart=$BAD/" $unit; then
  for state in $STATE; do [ "${state%=*}" != "$5" ] || exec echo "${state#*=}"; done
fi
case $5 in ActiveState) echo active ;; StatusText) echo joined agg:9050 ;; *) echo 0 ;; esac
""",
    "systemd-run": """
while [ "$1" != find ]; do
  case $1 in *=StandardOutput=file:*) told=${1#*file:} ;; esac
  shift
done
[ ! -e "$2/secret" ] || echo "$2/secret" >"$told"
""",
}


def make_board(root: Path, scripts: Path, programs: Mapping[str, str]) -> None:
    """Make the board's folders and its programs in `root/bin`, and point the scripts of a folder there."""
    for script in scripts.glob("*.sh"):
        script.write_text(re.sub(r"(?<=[ ='])/(opt|etc|run|var)(?=/)", rf"{root}/\1", script.read_text()))
    for folder in ("run/systemd/system", SYSTEM, "opt", "bin"):
        (root / folder).mkdir(parents=True)
    for name, does in programs.items():
        (root / "bin" / name).write_text(f"#!/bin/sh\n{does}\n")
        (root / "bin" / name).chmod(0o755)

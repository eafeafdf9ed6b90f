"""All drills of a board, one after the other. The full run takes about 45 minutes, most of them waiting.

The parts need mediamtx, promtool, a Docker engine with the images, and the right to mount a disk. A part that cannot
run has a missed target.

PYTHONPATH=tests python -m drills.board [--quick] [--json FILE]
"""

from __future__ import annotations

import json
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

from support.results import finish, must, parse_arguments

_PARTS = ("port", "alerts", "certificates", "camera")


def run_part(name: str, *, quick: bool) -> dict[str, Any]:
    """The results of a part, which runs in a process of its own."""
    print(f"measuring: {name}", file=sys.stderr)
    with tempfile.TemporaryDirectory() as folder:
        file = Path(folder, "result.json")
        command = [sys.executable, "-m", f"drills.board.{name}", "--json", str(file), *["--quick"] * quick]
        if subprocess.run(command, stdout=sys.stderr, check=False).returncode:
            return {"rows": [], "must": [must(f"the part {name} has finished", None, "==", 1)]}
        result: dict[str, Any] = json.loads(file.read_text())
    return result


def main() -> None:
    """Run the drill."""
    options = parse_arguments(__doc__)
    results = {name: run_part(name, quick=options.quick) for name in _PARTS}
    rows = [{"part": name, **row} for name, result in results.items() for row in result["rows"]]
    finish("board", options, [0], rows, [target for result in results.values() for target in result["must"]])


if __name__ == "__main__":
    main()

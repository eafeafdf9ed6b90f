"""Writes `benchmarks/origins.json`: the date and version of each result, and a commit that stands for it.

A result names the commit that it was measured at. A rebase replaces that commit, and nobody can check it out any more.
The commit that recorded the result then takes its place, and the report says so. Run this after the merge.
"""

from __future__ import annotations

import json
import subprocess
from pathlib import Path
from typing import Final

from support.results import list_commits

from neurofed.storage.files import write_atomically
from neurofed.storage.modes import PUBLIC

_FILE: Final = Path(__file__).parent.parent / "origins.json"
RELEASES: Final = {
    "0.1": "bbfda05",
    "0.2": "56632f8",
    "0.3": "14e04a4f",
    "0.4": "11feaa6a",
    "0.5": "4d13a6c4",
    "0.6": "98202758",
    "0.7": "5526de31",
    "0.8": "78dfdcee",
    "0.9": "27386827",
    "0.10": "63065e5c",
}
NEXT_RELEASE: Final = "0.11"


def list_result_files() -> list[Path]:
    """The records, and the results of the suite."""
    return [file for folder in ("records", "results") for file in sorted(_FILE.with_name(folder).glob("*.json"))]


def load_origins() -> dict[str, dict[str, str]]:
    """The saved origins, by `NAME COMMIT` of a result."""
    origins: dict[str, dict[str, str]] = json.loads(_FILE.read_text())
    return origins


def find_origin(file: Path, commit: str) -> dict[str, str] | None:
    """The day on which a result was recorded, and `recorded_in` if HEAD lacks `commit`. None if it is not committed."""
    git = ("git", "-C", str(file.parent))
    log = [*git, "log", "--follow", "--abbrev=12", "--format=%h %as", f"-S{commit}", "--", file.name]
    if not (found := subprocess.check_output(log, text=True).split()):
        return None
    recorded_in, date = found[-2:]
    return {"date": date} if _is_ancestor(file, commit, "HEAD") else {"date": date, "recorded_in": recorded_in}


def find_version(file: Path, commit: str) -> str:
    """The first release that has a commit."""
    return next((version for version, last in RELEASES.items() if _is_ancestor(file, commit, last)), NEXT_RELEASE)


def _is_ancestor(file: Path, commit: str, later: str) -> bool:
    command = ["git", "-C", str(file.parent), "merge-base", "--is-ancestor", commit, later]
    return subprocess.run(command, capture_output=True, check=False).returncode == 0


def main() -> None:
    """Write the origins of all committed results."""
    origins = {}
    for file in list_result_files():
        result = json.loads(file.read_text())
        for commit in list_commits(result):
            if origin := find_origin(file, commit):
                origin["version"] = find_version(file, origin.get("recorded_in", commit))
                origins[f"{result['name']} {commit}"] = origin
    write_atomically(_FILE, (json.dumps(origins, indent=1) + "\n").encode(), PUBLIC)


if __name__ == "__main__":
    main()

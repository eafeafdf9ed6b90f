"""What the site has besides the files of docs/: the README as its first page, the changelog, the generated reference.

Links of pages to files of the repository outside docs/ are right where the repository is read; the site has no such
files. They become the file's name there, but for the pages that are copied and the benchmarks' results, which come
along.
"""

from __future__ import annotations

import posixpath
import re
import sys
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

from mkdocs.structure.files import File, Files

sys.path.insert(0, str(Path(__file__).parent))
import pages

ROOT = Path(__file__).resolve().parents[2]
COPIED = {
    "README.md": "index.md",
    "benchmarks/report.md": "benchmarks.md",
    "benchmarks/records.md": "records.md",
    "CHANGELOG.md": "changelog.md",
    "CONTRIBUTING.md": "contributing.md",
    "DESIGN.md": "design.md",
    "FORMATS.md": "formats.md",
}
RESULTS = ("benchmarks/results", "benchmarks/records")
_LINK = re.compile(r"(!?)\[((?:[^\[\]`]|`[^`]*`)*)\]\(([^()\s]+)\)")
GENERATED: Mapping[str, Callable[[], str]] = {
    "reference/cli.md": pages.commands,
    "reference/settings.md": pages.settings,
    "reference/environment.md": pages.environment,
    "reference/metrics.md": pages.metrics,
    "reference/protocol.md": pages.protocol,
    "reference/chips.md": pages.chips,
    "reference/python.md": pages.python,
}


def on_files(files: Files, config: Any) -> Files:
    """Add what is not in docs/."""
    for source, target in COPIED.items():
        files.append(File.generated(config, target, content=relinked((ROOT / source).read_text(), source, target)))
    for target, page in GENERATED.items():
        files.append(File.generated(config, target, content=page()))
    for path in sorted(path for folder in RESULTS for path in (ROOT / folder).glob("*.json")):
        files.append(File.generated(config, f"results/{path.name}", abs_src_path=str(path)))
    return files


def on_page_markdown(markdown: str, page: Any, **_: Any) -> str:
    """Links that leave docs/, for the site."""
    name = page.file.src_uri
    return markdown if name in {*COPIED.values(), *GENERATED} else relinked(markdown, f"docs/{name}", name)


def relinked(markdown: str, source: str, target: str) -> str:
    """A page's text with links that hold on the site.

    Args:
        markdown: as it is in the repository.
        source: where it is in the repository.
        target: where it is on the site.

    Raises:
        FileNotFoundError: if a link leads to nothing.
    """

    def link(match: re.Match[str]) -> str:
        picture, words, where = match.groups()
        path, _, anchor = where.partition("#")
        if not path or "://" in where or where.startswith("mailto:"):
            return match.group()
        found = posixpath.normpath(posixpath.join(posixpath.dirname(source), path))
        if not (ROOT / found).exists():
            raise FileNotFoundError(f"{source}: expected a file at the end of the link to {where!r}, got none")
        site = COPIED.get(found) or (found.removeprefix("docs/") if found.startswith("docs/") else "")
        if posixpath.dirname(found) in RESULTS:
            site = f"results/{posixpath.basename(found)}"
        if not site or site.endswith("/"):
            return words if "`" in words else f"{words} (`{found}`)"
        start = posixpath.relpath(site, posixpath.dirname(target) or ".")
        return f"{picture}[{words}]({start}{'#' + anchor if anchor else ''})"

    parts = re.split(r"(^```.*?^```$)", markdown, flags=re.MULTILINE | re.DOTALL)
    return "".join(part if part.startswith("```") else _LINK.sub(link, part) for part in parts)

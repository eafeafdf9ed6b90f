"""The blocks of a manual, and their commands."""

from __future__ import annotations

import re
import subprocess
from dataclasses import dataclass

from markdown_it import MarkdownIt
from support.releases import ROOT


@dataclass(frozen=True)
class Block:
    """A fenced block. `headings` are those of its section and of the sections around that."""

    line: int
    headings: tuple[str, ...]
    language: str
    text: str

    def list_commands(self) -> list[str]:
        """Its commands, without prompts and comments. A loop is one command, and a command's output is none."""
        lines = re.sub(r" *\\\n +", " ", self.text).splitlines()
        if self.text.startswith("$ "):
            lines = [line[2:] for line in lines if line.startswith("$ ")]
        text = "\n".join(re.sub(r" +# .*", "", line) for line in lines)
        return re.findall(r"^for .*\n(?: .*\n)+done.*|^\S.*", text, re.MULTILINE)


def read_pages(commit: str) -> dict[str, list[Block]]:
    """The blocks of the README and of each page under docs."""
    paths = _git("ls-tree", "-r", "--name-only", commit, "README.md", "docs").split()
    pages = {path: _find_blocks(_git("show", f"{commit}:{path}")) for path in paths if path.endswith(".md")}
    return {path: blocks for path, blocks in pages.items() if blocks}


def _git(*arguments: str) -> str:
    return subprocess.check_output(["git", "-C", ROOT, *arguments], text=True)


def _find_blocks(page: str) -> list[Block]:
    blocks, headings = [], list[str]()
    tokens = MarkdownIt().parse(page)
    for index, token in enumerate(tokens):
        if token.type == "heading_open":
            headings[int(token.tag[1]) - 1 :] = [tokens[index + 1].content]
        elif token.type == "fence" and token.map:
            blocks.append(Block(token.map[0] + 1, tuple(headings), token.info.partition(" ")[0], token.content))
    return blocks

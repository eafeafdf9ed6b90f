"""Runs the blocks of a release's README and manual with the code of this clone, and accounts for each block.

    PYTHONPATH=tests python -m drills.manual [--commit COMMIT] [--folder FOLDER] [PAGE ...]

Each page runs in an empty folder, with what `pages.toml` prepares for it. So does each section that has a plan of its
own. The drill has a network of its own with only a loopback interface, so the pages keep their ports, and reach no
other machine. Runs are shortened to one round, splits to two workers, and demos to the preset `tiny`.
Needs `unshare`, `ip`, the extras of the tests, and a clone with its history.
"""

from __future__ import annotations

import contextlib
import os
import re
import subprocess
import sys
import tempfile
import tomllib
from collections import Counter
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any
from unittest import mock

import click
from support.manual import parse_command
from support.processes import as_installed
from support.releases import COMMITS, ROOT
from support.results import Row, finish, make_parser, must

from drills.manual.blocks import Block, read_pages
from drills.manual.reader import Reader, StepError

Plan = Mapping[str, Any]
_PLANS = tomllib.loads(Path(__file__).with_name("pages.toml").read_text())
_ALL = _PLANS.pop("all")
_QUICK_PAGES = ("docs/meter.md", "docs/images.md")
_OUR_COMMAND = re.compile(r"(?:^neurofed|/bin/neurofed|exec \w+ neurofed|--rm cli|--rm provision) ([^|>]+)")


def _find(table: Mapping[str, Any], text: str) -> Any:
    """The value of the first key that occurs in the text."""
    return next((value for part, value in table.items() if part in text), None)


def _replace(table: Mapping[str, str], text: str) -> str:
    for old, new in table.items():
        text = text.replace(old, new)
    return text


def _fill(step: str, plan: Plan) -> str:
    return _replace(_ALL["fill"] | plan.get("fill", {}), step)


def _shorten(command: str) -> str:
    if command.startswith("neurofed data split"):
        return re.sub(r" --workers \d+", "", command) + " --workers 2"
    if not re.match("neurofed (run|simulate) ", command):
        return command
    is_demo = not re.search("--data|--preset", command)
    return command + " --rounds 1" * ("--rounds" not in command) + " --preset tiny" * is_demo


def _check_without_running(command: str) -> None:
    for arguments in _OUR_COMMAND.findall(command):
        try:
            parse_command(arguments)
        except click.UsageError as error:
            raise StepError(f"`{command}`: {error.format_message()}") from None
    for path in re.findall(r"\b(?:deploy|examples)/\w[\w./-]*", command):
        if not (ROOT / path).exists():
            raise StepError(f"`{command}`: there is no {path}")


def _run_step(step: str, is_python: bool, plan: Plan, reader: Reader) -> bool:
    """Run a command or a block of Python, between what the plan adds. Returns whether the step was shortened."""

    def run_added(when: str) -> None:
        added = _find(plan.get(when, {}), step) or ""
        if is_python and added:
            reader.run_python(added)
        else:
            for command in added.splitlines():
                reader.run_command(command)

    filled = _fill(step, plan)
    shortened = _replace(plan.get("shorten", {}), filled if is_python else _shorten(filled))
    run_added("before")
    (reader.run_python if is_python else reader.run_command)(shortened)
    run_added("after")
    return shortened != filled


def _follow_commands(block: Block, plan: Plan, reader: Reader) -> tuple[str, str]:
    reasons, shortened = [], []
    for command in block.list_commands():
        if reason := _find(plan.get("skip", {}) | _ALL["skip"], command):
            _check_without_running(_fill(command, plan))
            reasons.append(reason)
        elif command.startswith(tuple(_ALL["safe"])):
            shortened.append(_run_step(command, False, plan, reader))
        else:
            raise StepError(f"pages.toml does not say whether `{command}` may run")
    why = "; ".join(dict.fromkeys(reasons))
    if reasons:
        return "ran in part" if shortened else "not runnable", why
    return "ran shortened" if any(shortened) else "ran as written", why


def _find_test(block: Block, plan: Plan) -> str | None:
    """The test that runs a block. Tests read today's manual, so they cover only a block that is still there."""
    test = _find(plan.get("tested", {}), f"{' > '.join(block.headings)} ({block.language})\n{block.text}")
    pages = (ROOT / "README.md", *ROOT.glob("docs/*.md"))
    if not test or not any(f"\n{block.text}```" in page.read_text() for page in pages):
        return None
    file, name = test.split("::")
    if f"def {name}(" not in (ROOT / "tests" / file).read_text():
        raise StepError(f"there is no test {test}")
    return str(test)


def _follow_block(block: Block, plan: Plan, reader: Reader) -> tuple[str, str]:
    """The block's verdict, and its reason."""
    if test := _find_test(block, plan):
        return "run by a test", test
    if name := _find(plan.get("save", {}), block.text):
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).write_text(block.text)
        for command in (_find(plan.get("after", {}), block.text) or "").splitlines():
            reader.run_command(command)
        return "no command", f"used as {name}"
    if kind := _find(plan.get("text", {}), block.text):
        return "no command", kind
    if block.language != "python":
        return _follow_commands(block, plan, reader)
    try:
        return "ran shortened" if _run_step(block.text, True, plan, reader) else "ran as written", ""
    except StepError:
        step = _find(plan.get("broken", {}), block.text)
        if step and step in (ROOT / "CHANGELOG.md").read_text():
            return "broken with an upgrade step", step
        raise


@contextlib.contextmanager
def _open_page(folder: Path, plan: Plan) -> Iterator[Reader]:
    from drills.manual.stand_ins import WRITERS

    (home := folder / "home").mkdir(parents=True)
    variables = {"HOME": str(home), "XDG_STATE_HOME": str(folder / "state")}
    with contextlib.chdir(home), mock.patch.dict(os.environ, variables), contextlib.closing(Reader(folder)) as reader:
        os.umask(0o022)
        for name, kind in plan.get("files", {}).items():
            WRITERS[kind](Path(name))
        for command in plan.get("setup", "").splitlines():
            reader.run_command(command)
        if project := plan.get("installed"):
            os.environ.update(as_installed(home / project, folder / "site"))
        yield reader
        reader.check_runs()


def _divide_page(path: str, blocks: list[Block]) -> dict[str, list[Block]]:
    """A page's blocks by the name of their plan, which is `PAGE#HEADING` or `PAGE`."""
    parts: dict[str, list[Block]] = {}
    for block in blocks:
        sections = (f"{path}#{heading}" for heading in reversed(block.headings))
        parts.setdefault(next((name for name in sections if name in _PLANS), path), []).append(block)
    return parts


def _get_plan(name: str) -> Plan:
    plan = _PLANS.get(name, {})
    return _PLANS[plan["as"]] if "as" in plan else plan


def _follow_page(path: str, blocks: list[Block], folder: Path) -> Iterator[Row]:
    for number, (name, part) in enumerate(_divide_page(path, blocks).items()):
        yield from _follow_part(path, part, _get_plan(name), folder / str(number))


def _follow_part(path: str, blocks: list[Block], plan: Plan, folder: Path) -> Iterator[Row]:
    try:
        with _open_page(folder, plan) as reader:
            for block in blocks:
                try:
                    verdict, why = _follow_block(block, plan, reader)
                except StepError as error:
                    verdict, why = "failed", str(error)
                yield {"block": f"{path}:{block.line}", "verdict": verdict, "why": why}
    except StepError as error:
        yield {"block": path, "verdict": "failed", "why": str(error)}


def _restart_in_own_network(folder: Path) -> int:
    """Libraries read these variables on import."""
    variables = {
        "PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}",
        "PYTHONPATH": str(ROOT / "tests"),
        "CLONE": str(ROOT),
        "OMP_NUM_THREADS": "1",
        "XDG_CACHE_HOME": os.environ.get("XDG_CACHE_HOME", str(Path.home() / ".cache")),  # has the compiled kernels
        "HF_HUB_OFFLINE": "1",
        "HF_HUB_CACHE": str(folder / "hub"),
        "NEUROFED_EXAMPLE_CACHE": str(folder / "examples"),
        "NEUROFED_FROZEN_CACHE": str(folder / "frozen"),
        "MANUAL_FOLDER": str(folder),
    }
    unshare = ["unshare", "--map-root-user", "--net"]
    return subprocess.call([*unshare, sys.executable, "-m", __package__, *sys.argv[1:]], env=os.environ | variables)


def main() -> None:
    parser = make_parser(__doc__)
    parser.add_argument("--commit", default=list(COMMITS.values())[-1], help="default: the newest release")
    parser.add_argument("--folder", type=Path, help="keep the pages' files and logs in this new folder")
    parser.add_argument("pages", nargs="*", help="such as docs/runs.md; default: all")
    options = parser.parse_args()
    if "MANUAL_FOLDER" not in os.environ:
        with tempfile.TemporaryDirectory() as temporary:
            sys.exit(_restart_in_own_network((options.folder or Path(temporary)).resolve()))

    from drills.manual.stand_ins import write_hub_cache

    folder = Path(os.environ["MANUAL_FOLDER"])
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    write_hub_cache(folder / "hub")
    pages = read_pages(options.commit)
    chosen = options.pages or (_QUICK_PAGES if options.quick else pages)
    rows = []
    for path in chosen:
        for row in _follow_page(path, pages[path], folder / path.removesuffix(".md")):
            print(*row.values(), file=sys.stderr)
            rows.append(row)
    counts = Counter(row["verdict"] for row in rows)
    musts = [
        must(
            "blocks with a verdict", sum(":" in row["block"] for row in rows), "==", sum(len(pages[p]) for p in chosen)
        ),
        must("failures", counts["failed"], "==", 0),
    ]
    finish("manual", options, [], [*rows, counts], musts)


if __name__ == "__main__":
    main()

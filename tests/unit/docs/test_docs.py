"""The documentation says what the code does."""

from __future__ import annotations

import re
import runpy
import tomllib
from collections.abc import Iterator
from itertools import product
from pathlib import Path

import numpy as np
import pytest
import support.processes
from click.testing import CliRunner
from PIL import Image

from neurofed import __version__
from neurofed.cli import cli
from neurofed.errors import NeuroFedError
from workloads.guide import RECOMMENDATIONS

ROOT = Path(__file__).resolve().parents[3]
PAGES = (ROOT / "README.md", *sorted({*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md")} - {ROOT / "README.md"}))


def _tree(kind: type[NeuroFedError]) -> Iterator[type[NeuroFedError]]:
    yield kind
    for child in kind.__subclasses__():
        yield from _tree(child)


def test_every_error_has_its_line_in_the_table_of_exit_codes() -> None:
    table = (ROOT / "docs" / "errors.md").read_text()
    listed = {name: int(code) for code, name in re.findall(r"^\| (\d+) \| `(\w+)` \|", table, re.MULTILINE)}
    assert listed == {kind.__name__: kind.exit_code for kind in _tree(NeuroFedError)}


def test_no_two_errors_share_an_exit_code() -> None:
    codes = [kind.exit_code for kind in _tree(NeuroFedError)]
    assert len(codes) == len(set(codes))


def test_the_newest_version_in_the_changelog_is_this_one() -> None:
    newest = re.search(r"^## \[(\d.*?)\]", (ROOT / "CHANGELOG.md").read_text(), re.MULTILINE)
    assert newest
    release, between_releases, _ = __version__.partition(".dev")
    ours, theirs = ([int(number) for number in text.split(".")] for text in (release, newest[1]))
    assert ours > theirs if between_releases else ours == theirs


def test_every_extra_has_its_line_in_the_table_of_extras() -> None:
    table = (ROOT / "docs" / "install.md").read_text()
    listed = {
        extra: re.findall(r"`([^`]+)`", brings)
        for extra, brings in re.findall(r"^\| `(\w+)` \|.*\| (.+) \|$", table, re.MULTILINE)
    }
    extras = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"]
    assert listed == {
        extra: [re.split(r"[<>=]", library)[0] for library in libraries]
        for extra, libraries in extras.items()
        if extra != "dev"
    }


def test_links_lead_to_files_and_every_page_is_linked() -> None:
    linked = set()
    for page in PAGES:
        for target in re.findall(r"\]\(([^)#\s]+)", page.read_text()):
            if "://" not in target:
                path = (page.parent / target).resolve()
                assert path.exists(), f"{page.name} links to {target}"
                linked |= {path} - {page}
    assert set(PAGES[1:]) <= linked


@pytest.mark.slow
def test_links_lead_to_headings() -> None:
    for page in PAGES:
        for target, anchor in re.findall(r"\]\(((?:[\w./-]+\.md)?)#([\w-]+)\)", page.read_text()):
            headings = re.findall(r"^#+ (.*)", (page.parent / (target or page.name)).read_text(), re.MULTILINE)
            anchors = {re.sub(r"[^\w -]", "", heading).lower().replace(" ", "-") for heading in headings}
            assert anchor in anchors, f"{page.name} links to {target}#{anchor}"


@pytest.mark.slow
def test_each_page_that_the_source_names_exists() -> None:
    for folder in ("neurofed", "neuro_engine", "server", "worker", "workloads", "deploy", "proto"):
        for path in (path for path in (ROOT / folder).rglob("*") if path.is_file() and path.suffix != ".pyc"):
            for name in re.findall(rb"docs/[\w/-]+\.md", path.read_bytes()):
                assert (ROOT / name.decode()).exists(), path


@pytest.mark.slow
def test_the_page_of_variables_has_all_that_the_packages_name() -> None:
    page = runpy.run_path(str(ROOT / "docs/site/pages.py"))["environment"]()
    for package in ("neurofed", "neuro_engine", "server", "worker", "workloads"):
        for path in (ROOT / package).rglob("*.py"):
            assert set(re.findall(r'"(NEUROFED_[A-Z_]*[A-Z])"', path.read_text())) <= set(re.findall(r"\w+", page))


def test_the_pages_of_the_workloads_have_each_recommendation_once() -> None:
    pages = "".join((ROOT / "docs" / f"{name}.md").read_text() for name in ("images", "video", "super-resolution"))
    assert all(pages.count(f"| `{row.workload}` | `{row.preset}` |") == 1 for row in RECOMMENDATIONS)


def test_no_page_installs_neurofed_from_an_index() -> None:
    for page in PAGES:
        assert not re.search(r"pip install [^`\n]*(?<![\w/.-])neurofed\b(?!-)", page.read_text()), page.name


def test_extras_are_installed_into_the_clone_with_its_constraints() -> None:
    """Without them, pip replaces torch for the newest torchvision."""
    for page in PAGES:
        assert not re.search(r"\.venv/bin/python -m pip install (?!-c constraints\.txt)", page.read_text()), page.name


def test_every_target_of_make_that_pages_name_is_one() -> None:
    targets = set(re.findall(r"^([\w./]+):", (ROOT / "Makefile").read_text(), re.MULTILINE))
    named = re.findall(r"(?:^|`)make ([a-z./ ]+?)(?:`|  |$)", "\n".join(map(Path.read_text, PAGES)), re.MULTILINE)
    assert {".venv/cpu", "run", "docs"} <= {target for names in named for target in names.split()} <= targets


@pytest.mark.slow
def test_a_model_of_private_pictures_is_used_as_the_page_says(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(tmp_path)
    for worker, name in product((0, 1), ("left", "right")):
        folder = tmp_path / "parts" / f"worker-{worker}" / name
        folder.mkdir(parents=True)
        for number in range(40):
            pixels = np.full((20, 20, 3), 50 + number, np.uint8)
            pixels[:, :10] += 100 * (name == "left")
            pixels[:, 10:] += 100 * (name == "right")
            Image.fromarray(pixels).save(folder / f"{number}.png")
    Image.fromarray(pixels).save("new.jpg")
    options = "--workload image-classification --data camera=parts --clients 2 --processes 1 --preset tiny --rounds 3"
    more = "--set workload.mirror=false --run-id RUN"
    support.processes.run("simulate", *options.split(), *more.split(), folder=tmp_path).check_returncode()
    Path("new").mkdir()
    Path("new.jpg").rename("new/a picture.JPG")
    in_onnx, code = re.findall(r"^```python\n(.*?)^```$", (ROOT / "docs/predict.md").read_text(), re.M | re.S)
    Image.fromarray(pixels).save("photo.jpg")
    CliRunner().invoke(cli, ["export", "RUN", "--model", "birds.onnx"], catch_exceptions=False)
    exec(in_onnx, {})
    assert capsys.readouterr().out == "right\n"
    exec(code, {})
    assert capsys.readouterr().out.startswith("a picture.JPG right ")

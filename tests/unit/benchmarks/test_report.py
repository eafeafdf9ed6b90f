"""The benchmarks' report: it says what the results say."""

from __future__ import annotations

import argparse
import importlib.util
import json
import re
import subprocess
import sys
from pathlib import Path

import pytest
from click.testing import CliRunner
from support.golden_lists import check_json_keys
from support.results import finish, get_processor, list_commits, must, name_processor

from benchmarks.report import wording, writer
from benchmarks.report.current_rows import merge_results
from benchmarks.report.derived_rows import average
from benchmarks.report.origins import find_origin
from benchmarks.report.readme import render_headline
from benchmarks.report.result_table import Table
from benchmarks.report.tables import TABLES
from benchmarks.report.tuning import TUNING
from benchmarks.suite import SUITE
from neurofed.cli import bench, cli
from neurofed.errors import MachineError, UnknownNameError

ROWS = [
    {"who": "we", "size": 1, "cpu_ms": 2.0, "low": 1.0, "high": 3.0},
    {"who": "they", "size": 1, "cpu_ms": 4.0, "low": 3.5, "high": 5.0},
    {"who": "they", "size": 2, "cpu_ms": None, "low": 3.5, "high": 5.0},
    {"who": "they", "accuracy": 0.5},
]
TIMES = Table("Time", "measured", ("who",), {"cpu_ms": ""}, "size")


def find_first(found):
    return next(result for result in found if result["name"] == SUITE[0])


def list_record_sections():
    _, *parts = re.split(r"^### (\S+)$", (writer.HERE / "records.md").read_text(), flags=re.MULTILINE)
    return dict(zip(parts[::2], parts[1::2], strict=True))


def test_each_record_has_a_section_with_its_commit_and_its_misses() -> None:
    sections = list_record_sections()
    records = [result for result in writer.load_results() if result["name"] not in SUITE]
    assert set(sections) == {record["name"] for record in records}
    for record in records:
        section = sections[record["name"]]
        for commit, origin in record["origins"].items():
            assert origin.get("recorded_in", commit) in section, record["name"]
        missed = sum(not entry["met"] and entry["value"] is not None for entry in record["must"])
        assert section.count("| MISSED |") == missed, record["name"]


@pytest.mark.slow
def test_the_committed_report_is_that_of_the_committed_results() -> None:
    found = writer.load_results()
    assert writer.render_markdown(found) == (writer.HERE / "report.md").read_text(), "run `make report`"
    assert f"<!-- measured -->\n{render_headline(merge_results(found))}\n<!-- end -->" in writer.README.read_text(), (
        "run `make report`"
    )


@pytest.mark.slow
def test_every_missed_target_is_in_the_report() -> None:
    found = writer.load_results()
    targets = [entry for result in found if result["name"] in SUITE for entry in result["must"]]
    missed = sum(not entry["met"] and entry["value"] is not None for entry in targets)
    assert missed > 0
    assert writer.render_markdown(found).count("| MISSED |") == missed


@pytest.mark.slow
def test_met_targets_are_left_out_and_missed_ones_differ_from_unmeasured_ones() -> None:
    found = writer.load_results()
    for result in found:
        result["must"][:] = []
    find_first(found)["must"].extend(
        [must("a met target", 5, ">=", 5), must("boards", 4, ">=", 5), must("rounds", None, "==", 400)]
    )
    text = writer.render_markdown(found)
    assert "| boards | >= 5 | 4 | MISSED | The cause is not known. |\n" in text
    assert "| rounds | == 400 |  | not measured |" in text
    assert "a met target" not in text
    assert " 3 targets, with 1 missed and 1 not measured." in text


@pytest.mark.slow
def test_each_benchmark_says_which_data_chose_its_settings() -> None:
    found = writer.load_results()
    assert set(TUNING) == set(SUITE)
    text = writer.render_markdown(found)
    assert "| benchmark | subject | settings chosen on |" in text
    for name, (data, reason) in TUNING.items():
        assert re.search(rf"^\| \[{name}\]\S+ \| [^|]+ \| {data} \|", text, re.MULTILINE), name
        assert reason or data == "nothing to choose", name
        assert reason in text.partition(f"### {name}\n")[2].partition("\n#")[0], name


@pytest.mark.slow
def test_the_report_lists_the_data_that_benchmarks_read() -> None:
    listed = writer.render_markdown(writer.load_results()).partition("\n## Data sets\n")[2]
    code = "".join(file.read_text() for file in writer.HERE.rglob("*.py")).replace('" / "', "/")
    paths = set(re.findall(r'data_folder\(\) / "([^"]+)"', code))
    assert paths
    assert not {path for path in paths if f"| `{path}" not in listed}


@pytest.mark.slow
def test_the_report_has_no_empty_table() -> None:
    found = writer.load_results()
    assert not re.search(r"--- \|\n(?!\|)", writer.render_markdown(found))


def test_every_results_file_has_a_table_and_every_table_has_rows() -> None:
    by_name = {result["name"]: result["rows"] for result in writer.load_results() if result["name"] in SUITE}
    assert set(TABLES) == set(by_name) == set(SUITE)
    for name, rows in by_name.items():
        assert TABLES[name], name
        for table in TABLES[name]:
            assert table.cells(rows), (name, table.title)


@pytest.mark.slow
def test_a_commit_that_a_rebase_replaced_gives_way_to_the_one_that_recorded_the_result(tmp_path: Path) -> None:
    def git(*arguments: str) -> str:
        author = ("-c", "user.name=A", "-c", "user.email=a@example.org")
        return subprocess.check_output(["git", *author, *arguments], cwd=tmp_path, text=True).strip()

    def record(commit: str, day: str) -> str:
        file.write_text(json.dumps({"commit": commit, "day": day}))
        git("add", ".")
        git("commit", "--message", "Record", "--date", f"{day}T12:00:00")
        return git("rev-parse", "--short=12", "HEAD")

    file = tmp_path / "result.json"
    git("init")
    first = record("0123456789ab", "2026-01-02")
    record("0123456789ab", "2026-01-03")
    assert find_origin(file, "0123456789ab") == {"date": "2026-01-02", "recorded_in": first}
    assert find_origin(file, first) is None
    record(first, "2026-01-04")
    assert find_origin(file, first) == {"date": "2026-01-04"}


@pytest.mark.slow
def test_a_resumed_benchmark_shows_the_commits_and_dates_of_its_older_rows() -> None:
    rows = [{"commit": "bbb"}, {"commits": ["aaa", "bbb"]}, {"commits": []}, {"mean": 1.0}]
    assert list_commits({"commit": "ccc", "rows": rows}) == ["bbb", "aaa", "ccc"]
    origins = {"bbb": {"date": "2026-01-03"}, "aaa": {"date": "2026-01-02", "recorded_in": "ddd"}}
    found = writer.load_results()
    find_first(found)["origins"] = origins
    text = writer.render_markdown(found)
    assert "| 2026-01-02 to 2026-01-03 |" in text
    assert "Commits: before ddd (2026-01-02), bbb (2026-01-03); seeds " in text


@pytest.mark.slow
def test_rows_that_are_kept_from_another_machine_keep_its_processor(tmp_path: Path) -> None:
    options = argparse.Namespace(json=tmp_path / "result.json", quick=False)
    rows = [{"commit": "aaa"}, {"commit": "bbb"}]
    options.json.write_text(json.dumps({"commit": "bbb", "machine": {"processor": "Z80"}, "rows": rows}))
    for _ in range(2):
        finish("main_job", options, [0], rows[:1], [])
        result = json.loads(options.json.read_text())
        assert result["other_processors"] == {"aaa": "Z80"}
        assert get_processor(result, result["commit"]) == name_processor()
    found = writer.load_results()
    find_first(found).update(other_processors={"aaa": "Z80"}, origins={"aaa": {"date": "2026-01-02"}})
    assert "Commit: aaa (2026-01-02, on Z80); seeds " in writer.render_markdown(found)


def test_each_text_has_a_benchmark() -> None:
    reasons = wording.load_reasons()
    assert {*wording.load_notes(), *wording.load_summaries(), *wording.load_labels(), *reasons} <= set(TABLES)


@pytest.mark.parametrize(
    ("name", "stored", "shown"),
    [
        ("suite.skew", "8000 images, even, preset", "8000 images, IID, resnet18-counts"),
        ("suite.skew", "seven uneven classes", "seven uneven classes"),
        ("main_job", "even", "even"),
    ],
)
def test_only_whole_phrases_of_the_same_benchmark_are_reworded(name: str, stored: str, shown: str) -> None:
    assert wording.reword(name, stored) == shown


def test_contestants_stand_side_by_side() -> None:
    assert TIMES.cells(ROWS) == {
        "we": {"size: 1": "2"},
        "they": {"size: 1": "4"},
    }


def test_a_mean_leaves_out_missing_figures() -> None:
    assert average("who")(ROWS)[1] == {
        "who": "they",
        "size": 1.5,
        "cpu_ms": 4.0,
        "low": 3.5,
        "high": 5.0,
        "accuracy": 0.5,
    }


def test_a_figure_that_would_hide_another_is_refused() -> None:
    with pytest.raises(ValueError, match=r"two rows have a figure for 'we', 'size: 1'"):
        TIMES.cells([*ROWS, ROWS[0]])


@pytest.mark.slow
def test_bench_runs_a_benchmark_and_tells_what_is_met() -> None:
    command = [sys.executable, "-m", "neurofed", "bench", "--quick", "--json", "board.port"]
    done = subprocess.run(command, capture_output=True, text=True, check=True)
    (result,) = json.loads(done.stdout)
    assert (result["name"], result["quick"]) == ("board.port", True)
    assert result["must"]
    check_json_keys("bench", json.dumps({**result, "rows": [], "versions": {}}))  # each benchmark has its own rows


def test_bench_suggests_the_nearest_name() -> None:
    result = CliRunner().invoke(cli, ["bench", "main-job"])
    assert isinstance(result.exception, UnknownNameError)
    assert "did you mean 'main_job'?" in str(result.exception)


def test_an_installed_package_says_where_the_benchmarks_are(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bench, "_ROOT", tmp_path)
    result = CliRunner().invoke(cli, ["bench", "--quick"])
    assert isinstance(result.exception, MachineError)
    assert "clone the repository" in str(result.exception)


def test_bench_knows_every_benchmark_with_results_and_no_shared_part(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bench, "_run_benchmark", lambda name, *_, **__: {"name": name})
    names = [*SUITE, *(name for name, text in list_record_sections().items() if "This study is finished" not in text)]
    result = CliRunner().invoke(cli, ["bench", "--json", *names])
    assert json.loads(result.output) == [{"name": name} for name in names]
    assert isinstance(CliRunner().invoke(cli, ["bench", "support"]).exception, UnknownNameError)


def test_the_default_is_the_suite_and_each_of_its_names_is_a_program(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bench, "_run_benchmark", lambda name, *_, **__: name)
    assert json.loads(CliRunner().invoke(cli, ["bench", "--json"]).stdout) == list(SUITE)
    for name in SUITE:
        assert importlib.util.find_spec(bench._find_module(name)), name

"""The suite resumes, and its rows take the place of the records' in the README and the manual."""

import json

import pytest

from benchmarks.report import writer
from benchmarks.report.current_rows import merge_results
from benchmarks.report.manual_tables.grid import ResultRows
from benchmarks.report.manual_tables.videos import tabulate_gestures
from benchmarks.suite import __main__ as suite

pytestmark = pytest.mark.slow

PROGRAM = """
import pathlib, sys
print(__spec__.name, file=open("calls", "a"))
pathlib.Path(sys.argv[2]).write_text('{"commit": "abc"}')
"""


def test_only_what_has_not_finished_runs_again(tmp_path, monkeypatch):
    monkeypatch.setattr(suite, "_ROOT", tmp_path)
    tree, work = tmp_path / "benchmarks", tmp_path / "work"
    (tree / "records").mkdir(parents=True)
    for name, text in {
        "__init__.py": "",
        "a.py": PROGRAM + "sys.exit(1)",
        "b.py": PROGRAM,
        "records/a.json": "",
    }.items():
        (tree / name).write_text(text)
    assert suite.run_missing(["a", "b"], work, quick=False) == ["a"]
    (tree / "a.py").write_text(PROGRAM)
    assert suite.run_missing(["a", "b"], work, quick=False) == []
    assert (tmp_path / "calls").read_text().split() == ["benchmarks.a", "benchmarks.b", "benchmarks.a"]
    suite.store_results(["a", "b"], work, tree)
    assert json.loads((tree / "results/a.json").read_text()).keys() == {"commit", "total_cpu_s"}
    assert not (tree / "records/a.json").exists()
    (work / "b.json").write_text('{"commit": "other"}')
    with pytest.raises(SystemExit, match="the commit changed"):
        suite.store_results(["a", "b"], work, tree)


def test_a_processor_with_fewer_builds_leaves_the_stored_result(tmp_path, capsys):
    def store(commit, *builds):
        (tmp_path / "a.json").write_text(json.dumps({"commit": commit, "rows": [{"build": one} for one in builds]}))
        suite.store_results(["a"], tmp_path, tmp_path)
        return json.loads((tmp_path / "results/a.json").read_text())["commit"]

    assert store("first", "AVX2") == "first"
    assert store("second", "AVX-512", "AVX2") == "second"
    assert store("third", "AVX2") == "second"
    assert "lacks AVX-512" in capsys.readouterr().out


def test_a_repeated_partition_leaves_the_others_of_its_record():
    first, *others = (result for result in writer.load_results() if result["name"] != "suite.skew")
    row = {"record": "skew", "variant": "default", "set": "cifar10", "split": "two classes each", "accuracy": 0.123}
    merged = merge_results([first, {**first, "name": "suite.skew", "rows": [row]}, *others])
    rows = ResultRows(merged["skew"]["rows"]).select(variant="default", set="cifar10")
    assert rows.select(split="two classes each").average().text == "12.3 %"
    assert rows.select(split="central").average().seeds == 3


def test_a_repeated_row_stands_beside_the_recorded_baseline():
    first, *others = (result for result in writer.load_results() if result["name"] != "suite.video")
    key = {"record": "real_video", "part": "gestures", "variant": "fine-tuned", "set": "msr-action3d", "commit": "new"}
    rows = [{**key, "seed": seed, "accuracy": 0.123, "round_0": 0.1} for seed in range(3)]
    found = [first, {**first, "name": "suite.video", "rows": rows, "origins": {"new": {"version": "9.9"}}}, *others]
    highlights = writer.render_main_results(found)
    (record,) = (result for result in found if result["name"] == "real_video")
    (alone,) = (row["accuracy"] for row in record["rows"] if row.get("gestures") == "best worker alone")
    assert f"| **12.3 %** | {100 * alone:.1f} % | 10.0 % |" in highlights
    assert "| fine-tuned, msr-action3d | 12.3 % | 12.3 % | 12.3 % |" in writer.render_markdown(found)
    table = tabulate_gestures({"real_video": ResultRows(merge_results(found)["real_video"]["rows"])}).render()
    assert "| **`fine-tuned`** | 12.3 % | 3 | 9.9 |" in table
    assert "9.9 |" not in table.splitlines()[-1]

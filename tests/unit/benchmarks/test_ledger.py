import threading
import time

import pytest

from benchmarks.support.ledger import Ledger, summarise
from neurofed.revision import commit


def test_what_is_done_is_not_done_again_also_after_a_stop(tmp_path):
    path, calls = tmp_path / "kept.json", []

    def work():
        calls.append(1)
        return {"accuracy": 0.5}

    ledger = Ledger.open(path)
    first = ledger.once({"variant": "a", "seed": 0}, work)
    assert Ledger.open(path).once({"variant": "a", "seed": 0}, work) == first
    Ledger.open(path).once({"variant": "a", "seed": 1}, work)
    assert len(calls) == 2
    assert [row["seed"] for row in Ledger.open(path).rows] == [0, 1]


def test_each_row_is_worked_out_by_one_of_those_who_share_the_file(tmp_path):
    path = tmp_path / "kept.json"
    one, other = Ledger.open(path), Ledger.open(path)

    def meanwhile():
        assert other.once({"variant": "a"}, lambda: {"by": "other"}) == {"variant": "a"}, "one is at it"
        other.once({"variant": "b"}, lambda: {"by": "other"})
        return {"by": "one"}

    assert one.once({"variant": "a"}, meanwhile)["by"] == "one"
    assert [(row["variant"], row["by"]) for row in other.everything()] == [("b", "other"), ("a", "one")]


@pytest.mark.parametrize("asked", [{"needed": True}, {"alone": True}])
def test_what_is_needed_or_timed_waits_for_the_others(tmp_path, asked):
    path, began, order = tmp_path / "kept.json", threading.Event(), []
    key = {"variant": "a" if "needed" in asked else "b"}

    def slow():
        began.set()
        time.sleep(0.3)
        order.append("slow")
        return {}

    other = threading.Thread(target=lambda: Ledger.open(path).once({"variant": "a"}, slow))
    other.start()
    began.wait()
    Ledger.open(path).once(key, lambda: order.append("late") or {}, **asked)
    other.join()
    assert order == (["slow"] if "needed" in asked else ["slow", "late"])


def test_a_row_says_which_source_it_was_measured_on():
    ledger = Ledger(None, [], "f00")
    assert ledger.once({"variant": "a", "seed": 0}, dict)["commit"] == "f00"
    assert Ledger.open(None).source == commit()


def test_the_table_has_means_and_spreads_over_seeds():
    rows = [
        {"variant": "a", "seed": n, "accuracy": value, "cpu_s": 2.0, "commit": "f00"}
        for n, value in enumerate((0.5, 0.7))
    ]
    (line,) = summarise(rows)
    assert line["accuracy"] == pytest.approx(0.6)
    assert line["accuracy_spread"] == pytest.approx(0.02**0.5)
    assert (line["seeds"], line["cpu_s"], line["commits"]) == (2, 4.0, ["f00"])

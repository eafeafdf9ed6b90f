"""The README's results say only what the stored results support."""

import pytest

from benchmarks.report import writer
from benchmarks.report.current_rows import merge_results
from benchmarks.report.readme import render_results


@pytest.fixture(scope="module")
def results():
    return merge_results(writer.load_results())


def change_rows(results, benchmark, variant, **figures):
    rows = [row | figures if row.get("variant") == variant else row for row in results[benchmark]["rows"]]
    return {**results, benchmark: {**results[benchmark], "rows": rows}}


def test_the_table_has_no_empty_cell(results):
    table = render_results(results).partition("\n\n")[0]
    assert all(cell.strip() for line in table.splitlines() for cell in line.strip("|").split("|"))


def test_a_missing_score_is_an_error(results):
    with pytest.raises(ValueError, match="lack a score"):
        render_results(change_rows(results, "real_video", "fused", round_0=None))


def test_spikes_are_compared_with_the_cheapest_relu_network_that_is_as_accurate(results):
    changed = change_rows(results, "fine_tuning", "binary, 2 steps", accuracy=0.85, training_j_modelled=10.0)
    changed = change_rows(changed, "fine_tuning", "ReLU, half width", accuracy=0.86, training_j_modelled=1.0)
    changed = change_rows(changed, "fine_tuning", "ReLU, quarter width", accuracy=0.84, training_j_modelled=0.1)
    assert " to 10.0 times the energy" in render_results(changed)


@pytest.mark.parametrize("figures", [{"accuracy": 1.0}, {"training_j_modelled": 1e-3}])
def test_results_in_which_spikes_win_need_another_sentence(results, figures):
    with pytest.raises(ValueError, match="spikes save no training energy"):
        render_results(change_rows(results, "real_video", "events", **figures))

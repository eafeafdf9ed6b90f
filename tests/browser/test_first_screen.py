"""What the page shows without scrolling, on a desk and on a phone."""

import pytest
from support.browser import OPERATOR, guarded, log_in, wait_until, write_roster, written_run
from support.scores import ALL_DEER, GOOD, scored_run
from support.steps import list_step_metrics
from support.web import COMPLETED

from neurofed.v1 import monitor_pb2 as m
from neurofed.v1.control_pb2 import RUN_STATE_FAILED

pytestmark = pytest.mark.e2e

SCREENS = {
    (1280, 800): ("#health", "#headline", "#chart-quality", "#totals", "#step-bottleneck"),
    (390, 844): ("#health", "#headline", "#chart-quality"),
}
FITS = "document.documentElement.scrollWidth <= innerWidth"


def write_crowded_run(runs):
    """A run with all that competes with the curve: a long failure, warnings, and energy of each kind."""
    events = scored_run(GOOD, GOOD, ALL_DEER)
    events[0].spec.chip = "core20_28nm"
    energy = {f"energy-j/{part}": 1.0 for part in ("fp/mac", "bp/mac", "wg/mac", "update/mac", "fp/dram")}
    for event in events:
        if isinstance(event, m.ResultReceived):
            event.metrics.update({"energy-j": 5.0, **energy})
            event.bytes_up = 1000
        if isinstance(event, m.RoundAggregated):
            event.train_metrics.update({"spike-rate": 0.1, **list_step_metrics()})
    failure = m.RunFinished(state=RUN_STATE_FAILED, reason="a worker is lost, because its connection broke; " * 12)
    written_run(runs, "scored", [*events, failure])


@pytest.mark.parametrize("boards", [7, 50])
def test_the_curve_ends_on_the_first_screen_with_any_number_of_boards(look, tmp_path, pictures, boards):
    write_roster(tmp_path / "runs", boards)
    write_crowded_run(tmp_path / "runs")
    with guarded(tmp_path) as url:
        page = log_in(look.at(url), OPERATOR)
        for part in ("#step-bottleneck", "#chart-quality canvas", "#warnings", "#attention", "#run-reason"):
            page.locator(part).wait_for()
        assert page.locator("#health-words").inner_text() == f"{boards} of {boards} workers have a problem"
        assert page.locator("#headline strong").inner_text() == "95.2\u00a0%"
        assert page.locator("#totals .big").inner_text() == "30\u00a0J"
        assert page.locator("#totals .legend b").all_inner_texts() == ["6\u00a0J"] * 5
        for (width, height), parts in SCREENS.items():
            page.set_viewport_size({"width": width, "height": height})
            wait_until(page, lambda: page.evaluate(FITS), f"the page to fit {width} pixels")
            page.screenshot(path=pictures / f"first-screen-{boards}-{width}.png")
            for part in parts:
                bottom = page.locator(part).evaluate("part => part.getBoundingClientRect().bottom + scrollY")
                assert 0 < bottom <= height, (part, width)

        page.locator("#health").click()
        assert 0 < page.locator("#attention").bounding_box()["y"] < 844
        assert "#" not in page.url, "a fragment would name a run"
        page.close()
    look.complaints = [heard for heard in look.complaints if "401" not in heard]


def test_the_curve_marks_unfinished_models_and_shows_the_loss_without_a_score(look, tmp_path, pictures):
    submitted, *events = scored_run(GOOD, ALL_DEER)
    for event in events[-2:]:
        event.unfinished = True
    events[-1].model_round = 1
    plan = m.RunPlanned(start="sums", rounds=3, sums_after_training=True)
    written_run(tmp_path / "runs", "scored", [submitted, plan, *events, m.RunPaused()])
    submitted.run_id = "blind"
    trained = m.RoundAggregated(round=1, updates=2, train_metrics={"loss": 0.25})
    rounds = [m.RoundStarted(round=1), trained, m.ModelEvaluated(round=1, wall_s=1.0)]
    written_run(tmp_path / "runs", "blind", [submitted, *rounds, COMPLETED])
    with guarded(tmp_path) as url:
        page = log_in(look.at(f"{url}#scored"), OPERATOR)
        page.locator("#unfinished").wait_for()
        assert page.locator("#headline strong").inner_text() == "98.1\u00a0%"
        assert page.locator("#headline").inner_text().endswith("95.2\u00a0% in round 2 (before the head refit)")
        assert page.locator("#chart-quality .of").inner_text() == "round 2, before the head refit"

        page.locator("#pick").select_option("blind")
        page.locator("#quality-title", has_text="Training loss").wait_for()
        assert page.locator("#chart-quality .legend b").all_inner_texts() == ["0.250"]
        assert "no score" in page.locator("#warnings").inner_text()
        assert page.locator("#unfinished").is_hidden()
        page.screenshot(path=pictures / "no-score.png")
        page.close()
    look.complaints = [heard for heard in look.complaints if "401" not in heard]

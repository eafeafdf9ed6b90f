"""The report on paper."""

import pytest
from support.browser import written_run
from support.scores import GOOD, scored_run
from support.web import COMPLETED

from neurofed.events.log import fold_log
from neurofed.report import report_data
from neurofed.report.html import render_html
from neurofed.v1 import monitor_pb2 as m

pytestmark = pytest.mark.e2e

PAPER_MM = {"A4": 210, "Letter": 215.9}
MARGINS_MM = 24
CUT_OFF = """() => [...document.querySelectorAll("th, td, figure, .notes, details > p")].filter((one) => {
  const box = one.closest(".sheet") ?? document.body, edge = Math.min(innerWidth, box.getBoundingClientRect().right);
  const isOutside = one.getBoundingClientRect().right > edge + 1;
  return !one.checkVisibility() || isOutside || box.scrollHeight > box.clientHeight + 1;
}).map((one) => one.textContent.slice(0, 30))"""


def test_every_column_and_every_note_is_printed(look, tmp_path):
    events = scored_run(GOOD, GOOD)
    for event in events:
        if isinstance(event, m.ResultReceived):
            event.bytes_up = 123_456_789
            event.metrics.update({"energy-j": 0.0123, "dram-bytes": 1.23e11, "cycles": 1.23e11, "loss": 0.00123})
    notes = [m.RunNoted(text=f"note {number}") for number in range(40)]
    written_run(tmp_path, "r", [*events, *notes, COMPLETED])
    report = report_data(fold_log(tmp_path / "r/events.jsonl"))
    report["summary"]["notes"].append({"title": "A folded note", "text": "Its text."})
    report["final"]["workers"][0]["name"] = "w" * 60
    (path := tmp_path / "report.html").write_text(render_html(report))
    page = look.at(path.as_uri(), scheme="dark")
    page.get_by_text("Every worker in every round").click()
    assert page.get_by_text("Its text.").is_hidden()
    page.emulate_media(media="print")
    for paper, width_mm in PAPER_MM.items():
        page.set_viewport_size({"width": int((width_mm - MARGINS_MM) / 25.4 * 96), "height": 1000})
        assert page.evaluate(CUT_OFF) == [], paper

    def read_style(selector, name):
        return page.locator(selector).first.evaluate("(one, name) => getComputedStyle(one)[name]", name)

    assert read_style(".legend li", "printColorAdjust") == "exact"
    assert read_style("h2", "breakAfter") == "avoid"
    assert read_style("h2", "color") == "rgb(29, 35, 39)", "the ink of the light theme"

"""All HTML and SVG comes from templates, in which users' text stays text."""

import json
import re
import subprocess
import sys
from html.parser import HTMLParser
from pathlib import Path
from xml.etree import ElementTree

import pytest
from jinja2 import UndefinedError
from support.monitor import numbered

from neuro_engine.pictures.canvas import Canvas
from neurofed.api.profiling import Profile
from neurofed.cli.hardware.charts import draw_scatter
from neurofed.events.fold import fold_all
from neurofed.report import render_html, report_data
from neurofed.report.comparison import compare_runs
from neurofed.report.comparison_html import render_comparison
from neurofed.report.evaluation import render_evaluation
from neurofed.report.notebook import render_run
from neurofed.report.page import render_page
from neurofed.report.seed_plot import draw_plot
from neurofed.scoring.evaluation import Comparison, FolderEvaluation, ScoredFile
from neurofed.scoring.scores import Confusion, GroupSums, Scores, ScoreWarning
from neurofed.v1 import control_pb2 as c
from neurofed.v1 import monitor_pb2 as m

ROOT = Path(__file__).resolve().parents[2]
FOLDERS = ("neurofed", "neuro_engine", "workloads", "server", "worker", "benchmarks")


def mark(field):
    """A text that ends any attribute, opens an element, and contains an entity."""
    return f"'\"><x-{field}>&lt;"


class Page(HTMLParser):
    def __init__(self, markup):
        super().__init__()
        self.tags, self.text = set(), ""
        self.feed(markup)

    def handle_starttag(self, tag, attrs):
        self.tags.add(tag)

    def handle_data(self, data):
        self.text += data


def assert_shown_as_text(markup, fields):
    page = Page(markup)
    assert not [tag for tag in page.tags if tag.startswith("x-")]
    assert not [field for field in fields.split() if mark(field) not in page.text]


def make_report(run_id="run", seed=0):
    names = {name: mark(name) for name in ("workload", "preset", "codec", "strategy")}
    spec = c.RunSpec(**names, seed=seed, settings={mark("key"): json.dumps(mark("value"))})
    worker = mark("worker")
    numbers = {"loss": 1.0, f"spike-rate/{mark('layer')}": 0.5, f"energy-j/fp/{mark('part')}": 1.0}
    events = numbered(
        m.RunSubmitted(run_id=mark(run_id), spec=spec, version=mark("version")),
        m.WorkerJoined(name=worker, chip=mark("chip"), device=mark("device")),
        m.RoundStarted(round=1, workers=[worker, "b"]),
        m.ResultReceived(worker=worker, round=1, examples=1, metrics=numbers),
        m.TaskFailed(worker="b", round=1, reason=mark("failure")),
        m.RoundAggregated(round=1, updates=1, model_sha256=mark("digest"), train_metrics=numbers),
        m.ModelEvaluated(round=1, metrics={mark("metric"): 1.0, "loss": 1.0}),
        m.SamplesPublished(round=1, samples=[m.Sample(file="a.png", caption=mark("caption"))]),
        m.RunFinished(state=c.RUN_STATE_FAILED, reason=mark("error")),
    )
    return report_data(fold_all(events))


@pytest.mark.slow
def test_a_report_shows_markup_as_text():
    report = make_report()
    fields = "run workload preset codec strategy key version worker chip device layer part failure metric caption error"
    assert_shown_as_text(render_html(report, {"a.png": b"image"}), fields)
    assert_shown_as_text(render_run(mark("title"), report), "title metric error")


@pytest.mark.slow
def test_a_comparison_shows_markup_as_text():
    data = compare_runs([make_report("one", seed=1), make_report("two", seed=2)])
    assert_shown_as_text(render_comparison(data), "one two workload preset codec strategy key value metric")
    assert_shown_as_text(draw_plot(data), "metric")


@pytest.mark.slow
@pytest.mark.parametrize("classes", [0, 2, 40])
def test_an_evaluation_shows_markup_as_text(classes):
    files = [ScoredFile(mark("file"), 0.5, 0.1, mark("answer"), mark("expected"))]
    names = [f"class{index}" for index in range(classes)]
    scores = None
    if classes:
        confusion = Confusion.from_cells(list(map(mark, names)), {(index, 0): 1 for index in range(classes)})
        scores = Scores(GroupSums.from_groups([(classes, 1)]), 1 / classes, confusion)
    result = FolderEvaluation(
        **{name: mark(name) for name in ("workload", "run", "layout", "scored")},
        folder=Path(mark("folder")),
        round_number=1,
        selected=False,
        scores=scores,
        comparison=None if classes else Comparison("cider", "constant", "", files),
        mistakes=files,
        left_out={mark("skipped"): mark("reason")},
        warnings=[ScoreWarning("few-examples", mark("warning"))],
        unknown=[mark("unknown")],
    )
    fields = "workload run layout scored folder file answer expected skipped reason warning unknown"
    assert_shown_as_text(render_evaluation(result, lambda _: b"image"), " ".join([fields, *names]))


def test_a_profile_shows_markup_as_text():
    layer = dict.fromkeys(("spike_rate", "dense_ops", "executed_ops", "energy_j", "dram_bytes"), 1)
    profile = Profile(mark("chip"), 1, 1.0, 1.0, 1, 1, [{"layer": mark("layer"), **layer}], [], [mark("note")])
    assert_shown_as_text(profile._repr_html_(), "chip layer note")


def test_an_image_is_xml_with_any_text():
    text = mark("name") + "\x1b\udc80"
    canvas = Canvas(100)
    canvas.begin_group(text, text)
    canvas.fill([(0, 0, 1, 1)], "red", tip=text)
    canvas.write(0, 0, text, tip=text)
    for image in (canvas.finish(10, text).to_svg(), draw_scatter({text: [(1, 1, text)]}, text, text, text)):
        assert mark("name") + "\ufffd\ufffd" in ElementTree.fromstring(image.encode()).itertext()
        assert_shown_as_text(image, "name")


def test_a_missing_value_is_an_error():
    with pytest.raises(UndefinedError, match="names"):
        render_page("comparison.html")


@pytest.mark.slow
def test_jinja_is_not_imported_before_a_template_is_rendered():
    code = "import sys, neurofed.report.notebook, neuro_engine.pictures.mesh; assert 'jinja2' not in sys.modules"
    subprocess.run([sys.executable, "-c", code], check=True)


def find_lines(pattern, suffix):
    paths = (path for folder in FOLDERS for path in (ROOT / folder).rglob(f"*{suffix}"))
    return [f"{path}: {found}" for path in paths for found in re.findall(pattern, path.read_text())]


@pytest.mark.slow
def test_no_python_source_builds_markup():
    assert not find_lines(r"</(?!w>)[a-z]\w*>.*", ".py")  # a tokenizer ends its words with `</w>`
    assert not find_lines(r"<(?:svg|path|rect|line|circle|polyline|polygon|img|br|hr)[ />].*", ".py")
    assert not find_lines(r"import html\b|from html import|markupsafe|xml\.sax\.saxutils", ".py")


def test_only_the_style_sheet_is_not_escaped():
    assert not find_lines(r"(?<!\{\{ style )\|\s*safe\b|filter\s+safe|autoescape", ".jinja")

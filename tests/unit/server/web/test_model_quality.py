"""Whether the model is good: from the workers' replies to every view."""

import asyncio
import json
import random
import zipfile
from types import SimpleNamespace

import pytest
from click.testing import CliRunner
from PIL import Image
from prometheus_client.parser import text_string_to_metric_families
from support.monitor import numbered
from support.scores import ALL_DEER, ANIMALS, GOOD, evaluate, reply, scored_round, scored_run
from support.web import COMPLETED

from neurofed.api import trained_model
from neurofed.cli import cli
from neurofed.cli.live.run_tables import render_warning_titles
from neurofed.events.fold import fold_all
from neurofed.events.log import to_json_line
from neurofed.report import render_html, report_data
from neurofed.report.lines import SnapshotChanges
from neurofed.report.quality import assess_model, find_warnings
from neurofed.scoring.score_counts import MAX_MISTAKES, pack_counts
from neurofed.v1 import monitor_pb2 as m
from neurofed.v1.control_pb2 import RunSpec
from server.choice.trials import ScorePairs
from server.fleet.service import FleetService
from server.rounds.evaluation import combine_scores, create_evaluated_event, merge_scores, read_scores
from server.runs.run import Run
from server.web.downloads import ModelExporter
from server.web.json_views import classes_view, run_view
from server.web.live_run import Feed
from server.web.live_runs import Feeds
from server.web.prometheus import exposition


def fold(*payloads):
    return fold_all(numbered(*payloads))


def kinds(*payloads):
    return [warning.kind for warning in find_warnings(fold(*payloads))]


async def look_at(run):
    """The data of the page, and the series for Prometheus by their name and the values of their labels."""
    feed = Feed(run, list)
    body, _ = exposition(feed, Feeds(SimpleNamespace(entries=list), FleetService()), run.folder, "")
    feed.close()
    samples = (sample for family in text_string_to_metric_families(body.decode()) for sample in family.samples)
    series = {(s.name.removeprefix("neurofed_"), *s.labels.values()): s.value for s in samples}
    return feed.full_state()["run"], classes_view(feed.snapshot), series


@pytest.mark.slow
def test_a_model_that_calls_every_dog_a_deer_warns_on_every_view(tmp_path):
    """Each board has 160 deer and 8 dogs. Here they look alike, so that no model can find the dogs."""
    rng = random.Random(0)
    for board in ("worker-0", "worker-1"):
        for part, count in (("train/deer", 120), ("train/dog", 6), ("test/deer", 40), ("test/dog", 2)):
            (folder := tmp_path / "boards" / board / part).mkdir(parents=True)
            for number in range(count):
                Image.frombytes("RGB", (16, 16), rng.randbytes(768)).save(folder / f"{number}.png")
    (tmp_path / "run.toml").write_text('workload = "image-classification"\nclients = 2\nrounds = 9')
    options = f"{tmp_path}/run.toml --preset tiny --rounds 2 --processes 1 --run-id r --set workload.class_sizes=even"
    done = CliRunner().invoke(cli, ["simulate", *options.split(), "--out", tmp_path, "--data", f"c={tmp_path}/boards"])
    assert done.exit_code == 0, done.output
    assert done.stdout.count("round 2/2: accuracy 95.2 %") == 1
    report, run = json.loads((tmp_path / "r" / "report.json").read_text()), Run(tmp_path / "r")
    page, classes, series = asyncio.run(look_at(run))
    run.log.close()
    download = asyncio.run(ModelExporter().export(run))
    assert trained_model.read(download.path).scores["balanced-accuracy"] == 0.5
    asyncio.run(download.background())
    assert not download.path.parent.exists()
    download = asyncio.run(ModelExporter().export(run, onnx=True))
    with zipfile.ZipFile(download.path) as archive:
        assert {"r-onnx/model.onnx", "r-onnx/predict.py", "r-onnx/readers/host.py"} < set(archive.namelist())
    asyncio.run(download.background())

    quality, html = report["quality"], (tmp_path / "r" / "report.html").read_text().replace("&#39;", "'")
    assert (quality["confusion"], quality["balanced_accuracy"]) == ([[80, 0], [4, 0]], 0.5)
    assert quality["accuracy"] == pytest.approx(quality["majority_baseline"]) == 80 / 84
    assert [warning["kind"] for warning in report["warnings"]] == ["majority-class", "never-predicted", "few-examples"]
    for warning in report["warnings"]:
        assert (warning["text"] in done.output) == (warning["kind"] != "few-examples")
        assert warning["text"] in html
    assert "88 to 99 %" in done.output
    assert "88.4 to 98.1 %" in html
    assert page["warnings"] == report["warnings"]
    assert page["quality"].items() <= quality.items()
    assert (classes["by_class"], classes["cells"]) == (quality["by_class"], [[0, 0, 80], [1, 0, 4]])
    assert "A class is never predicted" in render_warning_titles(run.snapshot).plain
    raised = [key[1] for key, value in series.items() if key[0] == "model_warning" and value]
    assert raised == [warning["kind"] for warning in report["warnings"]]
    assert [series["accuracy_interval_ratio", end] for end in ("low", "high")] == quality["accuracy_interval"]
    assert (series["balanced_accuracy_ratio",], series["majority_baseline_ratio",]) == (0.5, 80 / 84)
    assert (series["class_recall_ratio", "dog"], series["confusion_examples", "dog", "deer"]) == (0, 4)


@pytest.mark.parametrize(
    ("how", "remark"),
    [({"allowed": (False, False)}, "--data-tells counts"), ({"privacy": "secure-aggregation"}, "secure aggregation")],
)
def test_without_counts_by_class_it_still_warns_and_says_why_they_are_missing(how, remark):
    run = scored_run(ALL_DEER, **how)
    assert kinds(*run) == ["majority-class", "rare-classes"]
    report = report_data(fold(*run))
    assert (report["quality"]["balanced_accuracy"], report["quality"]["majority_baseline"]) == (0.5, None)
    assert (report["quality"]["accuracy_interval"] is None) == ("privacy" in how)
    assert report["data"]["workers"][0]["held_out"] == (None if "privacy" in how else 168)
    assert remark in render_html(report)


def test_counts_of_some_workers_are_marked_as_partial():
    quality = assess_model(fold(*scored_run(GOOD, allowed=(True, False))))
    assert quality.scores.confusion.matrix == GOOD
    assert "cover 260 of the 520 examples" in quality.remark


def test_the_balanced_accuracy_is_that_of_all_examples_together():
    only_deer, both = reply([[90, 0], [0, 0]]), reply([[0, 0], [10, 0]])
    workers = combine_scores(read_scores(sent, ANIMALS) for sent in (only_deer, both))
    assert (workers["accuracy"], workers["balanced-accuracy"]) == (0.9, 0.5)
    assert merge_scores(workers, {}).scores.examples == 100
    assert merge_scores(workers, evaluate(GOOD)).scores.examples == 260, "the aggregator's test data come first"


def test_a_relay_passes_on_the_sum_of_the_counts_that_its_workers_allow():
    below = combine_scores(read_scores(reply(GOOD, by_class=allowed), ANIMALS) for allowed in (True, True, False))
    sent = {**below, **pack_counts(below.scores, by_class=True), "num-examples": 780}
    assert read_scores(sent, ANIMALS).scores.scores == below.scores
    assert below.scores.confusion.matrix == [[316, 4], [6, 194]]


def test_a_worker_without_counts_is_used_for_the_accuracy_so_there_is_no_interval():
    workers = combine_scores([read_scores(reply(GOOD), ANIMALS), read_scores({"num-examples": 260, "accuracy": 0.0})])
    assert (workers["accuracy"], workers.scores) == (pytest.approx(255 / 520), None)


@pytest.mark.parametrize(
    "lie",
    [
        {"accuracy": 1.5},
        {"balanced-accuracy": -0.1},
        {"num-examples": 261},
        {"sums": [1, 2]},
        {"sums": [260, 260, 261, 260, 261, 261]},
        {"sums": [float("inf")] * 6},
        {"confusion": [0, 2, 1]},
        {"confusion": [0, 0]},
        {"confusion": [0, 0, -5]},
        {"confusion": [0, 0, 999, 0, -1, 999, -1, 0, 999]},
        {"confusion": [0, 0, 0] * 5001},
    ],
)
def test_impossible_scores_are_refused(lie):
    with pytest.raises(ValueError, match=r"expected|impossible|confusion|counts"):
        read_scores(reply(GOOD) | lie, ANIMALS)


def test_huge_scores_do_not_overflow():
    replies = ({"num-examples": 9, "loss": loss} for loss in (1e308, -1e308, 2.0))
    assert combine_scores(map(read_scores, replies))["loss"] == 2.0


def test_warnings_clear_and_describe_the_model_in_use():
    bad, changes = scored_run(ALL_DEER), SnapshotChanges()
    assert kinds(*bad) == ["majority-class", "never-predicted"]
    assert len(changes.warnings(fold(*bad))) == 2
    good = [*bad, *scored_round(2, GOOD)]
    assert kinds(*good) == []
    assert changes.warnings(fold(*good))[1] == "no longer holds: A class is never predicted"
    refused = fold(*good, *scored_round(3, ALL_DEER, refused=True))
    assert (find_warnings(refused), assess_model(refused).scores.confusion.matrix[1]) == ([], [6, 194])
    assert kinds(*good, m.ModelChosen(model_round=1, confusion=bad[-2].confusion)) == kinds(*bad)
    assert assess_model(fold(*good[:-1], m.RoundStarted(round=2))).round_number == 1, "a crash has undone round 2"


@pytest.mark.parametrize(
    ("scores", "text"),
    [
        ({"cider": 0.19, "detail/constant-cider": 0.52}, "than a constant caption: CIDEr-D is 0.190, against 0.520"),
        ({"psnr-db": 28.0, "psnr-db/bicubic": 28.4}, "than bicubic: PSNR is 28.00 dB, against 28.40 dB"),
        ({"cider": 0.53, "detail/constant-cider": 0.52}, ""),
    ],
)
def test_captions_and_images_must_beat_a_method_without_a_model(scores, text):
    events = m.RunSubmitted(run_id="r"), m.RoundStarted(round=1), m.ModelEvaluated(round=1, metrics=scores)
    warnings = dict(find_warnings(fold(*events)))
    assert list(warnings) == (["baseline"] if text else [])
    assert text in warnings.get("baseline", "")


def _round_of(number, *outcomes):
    """A round in which `a` sends an update, and `b` has these events."""
    started, done = m.RoundStarted(round=number, workers=["a", "b"]), m.ResultReceived(worker="a", round=number)
    return [started, done, *outcomes, m.RoundAggregated(round=number, updates=1)]


def test_workers_and_steps_that_the_model_lacks_are_warnings():
    start = [m.RunSubmitted(run_id="r"), m.RunStarted(first_round=1, workers=["a", "b"])]
    failed = [_round_of(n, m.TaskFailed(worker="b", round=n, reason="no memory")) for n in range(1, 5)]
    good = [_round_of(n, m.ResultReceived(worker="b", round=n, metrics={"steps": 5})) for n in range(1, 5)]

    def texts(*payloads):
        return dict(find_warnings(fold(*start, *payloads)))

    assert texts(*failed[0]) == texts(*good[0], *failed[1], COMPLETED) == {}
    assert "b (none at all: no memory)" in texts(*failed[0], COMPLETED)["missing-workers"]
    assert "b (none since round 1: no memory)" in texts(*good[0], *failed[1], *failed[2], *failed[3])["missing-workers"]
    assert texts(*failed[0], *failed[1], *failed[2], *good[3], COMPLETED) == {}
    assert "not connected" in texts(*good[0], m.WorkerLost(name="b"), *_round_of(2))["missing-workers"]
    expelled = texts(*failed[0], m.WorkerQuarantined(name="b", reason="too far"), COMPLETED)
    assert list(expelled) == ["quarantine"]
    assert "b (too far)" in expelled["quarantine"]
    reported = {"steps": 5, "skipped-steps": 2, "missing-workers": 1}
    relayed = texts(*good[0], *_round_of(2, m.ResultReceived(worker="b", round=2, metrics=reported)))
    assert "2 of 10 training steps since round 1 were skipped, most by b" in relayed["skipped-steps"]
    assert "b (1 of this relay's workers" in relayed["missing-workers"]
    own = {"own/examples": 7, "own/held-out": 1}
    few, many = (
        _round_of(1, m.ResultReceived(worker="b", round=1, metrics=own | {"own/unreadable": n})) for n in (2, 5)
    )
    assert "b (at least 5 of 8)" in texts(*many)["unreadable-data"]
    assert texts(*few) == texts(*many, *good[1]) == {}


def test_unknown_test_classes_warn_until_a_restart_finds_none():
    run = [*scored_run(GOOD), m.RunStarted(first_round=2, classes=ANIMALS, unknown_test_classes={"fox": 20})]
    (warning,) = find_warnings(fold(*run))
    assert "no worker has: 'fox'. Their 20 examples" in warning.text
    assert kinds(*run, m.RunStarted(first_round=2, classes=ANIMALS)) == []


@pytest.mark.parametrize(
    ("correct", "rising"),
    [
        ((70, 80, 90), True),
        ((70, 90, 90), False),
        ((95, 70, 90), False),
        ((90,), False),
        ((70, 75, 80, 85, 90, 91, 90, 92, 89, 93), False),
        ((70, 72, 74, 76, 78, 80, 82, 84, 87, 86), False),
        ((40, 45, 50, 55, 60, 65, 70, 75, 87, 86), True),
    ],
)
def test_a_rise_is_reported_only_at_the_end(correct, rising):
    run = scored_run(*([[n, 100 - n], [100 - n, n]] for n in correct))
    assert kinds(*run) == []
    assert kinds(*run, COMPLETED) == ["still-rising"] * rising


@pytest.mark.parametrize(
    ("scores", "expected"),
    [
        ({"detail/simulated-inputs": 1}, {"simulated-inputs": "simulated degradation"}),
        ({"detail/captioned-clips": 30}, {"few-captions": "only 30 training clips"}),
        ({"detail/captioned-clips": 300, "workers/detail/unknown-words": 0.57}, {"few-captions": "lacks 57 %"}),
        ({"detail/captioned-clips": 300, "detail/unknown-words": 0.05}, {}),
    ],
)
def test_a_run_says_what_its_data_cannot_show(scores, expected):
    warnings = dict(find_warnings(m.Snapshot(initial_metrics=scores)))
    assert warnings.keys() == expected.keys()
    assert all(text in warnings[kind] for kind, text in expected.items())


def test_the_jump_of_the_last_sums_is_no_rise():
    snapshot = fold(*scored_run(*([[n, 100 - n], [100 - n, n]] for n in (80, 80, 90))), COMPLETED)
    snapshot.spec.rounds, snapshot.hand_over_plan.ends_with_sums = 3, True
    assert "still-rising" not in dict(find_warnings(snapshot))


@pytest.mark.slow
def test_a_thousand_classes_stay_small_and_exact():
    classes = [f"class {n}" for n in range(1000)]
    matrix = [[0] * 1000 for _ in classes]
    for true in range(1000):
        for offset in range(6):
            matrix[true][(true + offset) % 1000] = 1
    run = scored_run(matrix, matrix, classes=classes, allowed=(True,))
    snapshot = fold(*run)
    confusion = assess_model(snapshot).scores.confusion
    assert (len(confusion.mistakes), confusion.unlisted) == (MAX_MISTAKES, 5000 - MAX_MISTAKES)
    assert {(row.precision, row.recall) for row in confusion.by_class} == {(1 / 6, 1 / 6)}
    assert max(len(to_json_line(event)) for event in numbered(*run)) < 100_000
    assert max(view.ByteSize() for view in snapshot.rounds) < 1000, "a long run keeps only one matrix"
    assert len(json.dumps(run_view(snapshot, {})["quality"])) < 1000, "the page gets this several times a second"


def test_max_drop_can_compare_the_balanced_accuracy():
    fair, lazy = (read_scores(reply(matrix), ANIMALS) for matrix in ([[140, 20], [1, 7]], ALL_DEER))

    def replaces(current, challenger, metric=""):
        run = RunSpec(max_drop=0.02, max_drop_metric=metric)
        return ScorePairs(run, "workers", {1: current}, {1: challenger._replace(examples=current[0])}).decide().replaces

    assert (replaces(fair, lazy), replaces(fair, lazy, "balanced-accuracy")) == (True, False)
    assert (replaces(lazy, fair), replaces(lazy, fair, "balanced-accuracy")) == (False, True)
    assert not create_evaluated_event(1, lazy.scores, 0.0, 0.0, refused=True).confusion


def test_names_of_classes_stay_text_and_no_axis_goes_past_100_percent():
    page = render_html(report_data(fold(*scored_run([[9, 0], [0, 9]], classes=("<b>", "<i>")))))
    assert "<b>" not in page
    assert "<i>" not in page
    assert ">100 %<" in page
    assert ">125 %<" not in page


def test_the_page_of_a_run_without_baselines_says_what_its_report_says():
    snapshot = fold(*scored_run(GOOD), COMPLETED)
    page, report = run_view(snapshot, {}), report_data(snapshot)
    assert page["baselines"] is None
    assert all(page[key] == report[key] for key in ("baselines", "best", "standing", "data"))

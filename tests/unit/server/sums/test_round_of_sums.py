"""The round of sums, with the real apps and a task whose sums are the workers' class counts."""

import re
from functools import partial

import numpy as np
import pytest
import torch
from rich.console import Console
from support.apps import AppGrid

from neurofed import flower
from neurofed.cli.live.run_tables import render_final_table
from neurofed.options import spec
from neurofed.report.data import report_data
from neurofed.report.html import render_html
from neurofed.report.quality import find_warnings
from neurofed.secagg import messages
from neurofed.transport.record_names import SUMS_QUERY
from neurofed.v1.control_pb2 import RunState
from server.flower_runtime.app import new_run, run_app
from server.flower_runtime.grid import ObservedGrid
from server.models.lineage import Lineage
from server.runs.run import Run
from server.sums import collection as sums
from server.sums.collection import SumsCollector
from worker.client_app import build_app
from workloads.image_classification.task import ImageClassification
from workloads.task import SumsMethod

KEYS, LETTERS, SHARES = (f"query.{step}" for step in (messages.KEYS, messages.LETTERS, messages.SHARES))
FIRST_NODE, CLASSES, EXAMPLES = 2, 10, 1437


@pytest.fixture(autouse=True)
def trained_with(monkeypatch):
    """Step 0 sets the constant `counts`, and step 1 sets a weight from it. Returns the constants of each training."""
    create_model, seen = ImageClassification.create_model, []

    def create(self):
        model = create_model(self)
        model.register_buffer("counts", torch.zeros(CLASSES))
        return model

    def compute_sums(self, model, step, partition, partitions, report):
        labels = self.data.train.labels[self.partition_indices(partitions)[partition]]
        report(1, 1)
        return np.array([-int(model.counts.sum())]) if step else np.bincount(labels, minlength=CLASSES)

    def apply_totals(self, model, step, totals):
        target = model.state_dict()[self.head_names(model)[-1]] if step else model.counts
        target.copy_(torch.tensor(totals) / (1e5 if step else 1))

    def create_method(self):
        return SumsMethod(lambda _model: (CLASSES, 1), partial(compute_sums, self), partial(apply_totals, self))

    hooks = {"create_model": create, "sums": create_method, "constant_names": lambda *_: ["counts"]}
    hooks |= {"calibrate": lambda *_: None, "evaluate": lambda *_: {"loss": 1.0}, "samples": lambda *_: None}  # faster
    hooks["begin_round"] = lambda _self, model, _context: seen.append(model.counts.sum().item())
    for name, hook in hooks.items():
        monkeypatch.setattr(ImageClassification, name, hook)
    return seen


@pytest.fixture
def start(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))

    def start_run(name="run", workers=5, **options):
        run = spec.default_spec()
        run.MergeFrom(type(run)(workload="image-classification", preset="tiny", rounds=1, workers=workers, **options))
        run.local_steps, run.trace = 1, False
        run.settings.update({"size": "8", "batch_size": "4"})
        return new_run(tmp_path / name, run)

    return start_run


def create_grid(run, **faults):
    return AppGrid(dict.fromkeys(range(FIRST_NODE, FIRST_NODE + run.snapshot.spec.workers), build_app()), **faults)


def train(run, grid=None):
    """Returns the checkpoints by round."""
    observed = ObservedGrid(grid or create_grid(run), run.log.emit)
    run.train_with(lambda: run_app(run.services, observed, run.snapshot.spec, 1))
    assert run.snapshot.state == RunState.RUN_STATE_COMPLETED, run.snapshot.reason
    return {checkpoint.round_number: checkpoint for checkpoint in run.checkpoints.load_all()}


def count_examples(checkpoint):
    return checkpoint.model["counts"].sum()


@pytest.mark.slow
def test_the_aggregator_gets_only_masked_sums_and_constants_travel_in_no_round(start, trained_with):
    run = start()
    grid = create_grid(run)
    saved = train(run, grid)
    assert count_examples(saved[0]) == count_examples(saved[1]) == EXAMPLES
    assert trained_with == [EXAMPLES] * 5
    assert any(np.allclose(array, -5 * EXAMPLES / 1e5) for array in saved[0].model.values()), "step 1 follows step 0"
    arrays = [
        (kind, flower.to_numpy(record))
        for kind, _, records in grid.seen
        for record in flower.array_records(records).values()
    ]
    masked = np.concatenate([vector[messages.MASKED] for kind, vector in arrays if kind == SUMS_QUERY])
    assert len(masked) == 5 * (CLASSES + 1)
    assert np.abs(masked).min() > 1 << 32
    assert [kind for kind, model in arrays if "counts" in model] == []
    console = Console(width=100)
    with console.capture() as table:
        console.print(render_final_table(run.snapshot))
    assert re.search(r"\n +0 .* kB ", table.get()), "the table of rounds has its bytes"
    assert "Round 0 is the first head refit" in render_html(report_data(run.snapshot))
    assert not any(grid.states[node].config_records for node in grid.apps), "no secret is left"
    assert Lineage.read(run.snapshot.spec, saved[0]).privacy_spent(run.snapshot.spec, saved[0]) == {
        "workload/image-classification": None
    }


@pytest.mark.slow
@pytest.mark.parametrize(
    ("largest", "wanted_bytes", "bytes_per_sum"),
    [
        (((1 << 47) - 1) // 3, 6, [6] * 3),
        (1 << 47, 6, [6, 6, 8, 8, 8]),
        (((1 << 39) - 1) // 3, 5, [5] * 3),
        (1 << 47, 5, [5, 5, 8, 8, 8]),
    ],
)
def test_many_sums_have_fewer_bits_if_that_is_enough_for_all_workers(
    start, monkeypatch, largest, wanted_bytes, bytes_per_sum
):
    size, found = 100_000, []

    def compute_sums(_model, _step, partition, _partitions, _report):
        return np.resize([1, -1, 0], size) * (largest if partition == 0 or largest < 1 << 47 else 1)

    method = SumsMethod(lambda _model: (size,), compute_sums, lambda _model, _step, totals: found.append(totals))
    monkeypatch.setattr(ImageClassification, "sums", lambda _self: method)
    monkeypatch.setattr(SumsCollector, "_choose_word_bytes", lambda *_: wanted_bytes)
    run = start(workers=3)
    train(run, grid := create_grid(run))
    np.testing.assert_equal(found, [np.resize([1, -1, 0], size) * (3 * largest if largest < 1 << 47 else largest + 2)])
    replies = [flower.array_records(records) for kind, _, records in grid.seen if kind == SUMS_QUERY]
    vectors = [flower.to_numpy(reply[messages.MASKED])[messages.MASKED] for reply in replies if reply]
    assert [vector.nbytes // size for vector in vectors] == bytes_per_sum


@pytest.mark.slow
@pytest.mark.parametrize(
    "options",
    [
        {"codec": "top-k", "codec_settings": {"turns": "false", "down": "top-k"}, "strategy": "fedadam"},
        {"selection": "uniform", "equal_weights": True},
        {"privacy": "secure-aggregation"},
    ],
)
def test_codecs_optimizers_and_selections_do_not_touch_the_sums(start, options):
    plain, other = train(start("plain", 3)), train(start("other", 3, **options))
    np.testing.assert_equal(dict(other[0].model), dict(plain[0].model))
    np.testing.assert_equal(other[1].model["counts"], plain[0].model["counts"])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "reason"),
    [
        ({"workers": 2}, "needs at least 3 workers, but has 2"),
        ({"workers": 3, "strategy": "median"}, "--strategy median"),
    ],
)
def test_a_run_without_secure_sums_starts_from_random_weights_and_says_so(start, options, reason):
    run = start(**options)
    grid = create_grid(run)
    assert count_examples(train(run, grid)[1]) == 0
    assert {kind for kind, _, _ in grid.seen} - {"query.secagg_keys", "query.secagg_letters"} == {"train"}
    assert any(note.startswith("starts from random weights") and reason in note for note in run.snapshot.notes)
    assert reason in dict(find_warnings(run.snapshot))["random-start"]


@pytest.mark.slow
@pytest.mark.parametrize("kind", [KEYS, LETTERS, SUMS_QUERY])
def test_the_totals_lack_a_worker_that_drops_out(start, kind):
    run = start()
    assert count_examples(train(run, create_grid(run, fails=[(kind, 3)]))[0]) == EXAMPLES - 288
    assert any(note.endswith("they lack board-3") for note in run.snapshot.notes)
    assert "lacks board-3" in dict(find_warnings(run.snapshot))["partial-sums"]


@pytest.mark.slow
def test_nothing_is_unmasked_below_the_threshold(start):
    run = start()
    grid = create_grid(run, fails=[(SUMS_QUERY, 3), (SUMS_QUERY, 4)])
    assert count_examples(train(run, grid)[1]) == 0
    assert SHARES not in {kind for kind, _, _ in grid.seen}
    assert any("at least 4 workers, but only 3" in note for note in run.snapshot.notes)


@pytest.mark.slow
def test_a_worker_that_restarts_gets_a_second_attempt(start):
    run = start(workers=3)
    grid = create_grid(run)

    def restart_once(records):
        del grid.changes[LETTERS, 3]
        grid.states[3].clear()
        return records

    grid.changes[LETTERS, 3] = restart_once
    assert count_examples(train(run, grid)[0]) == EXAMPLES


@pytest.mark.slow
def test_many_workers_form_groups_and_a_group_may_fail(start, monkeypatch):
    monkeypatch.setattr(sums, "MAX_GROUP", 4)
    run = start(workers=10)
    assert count_examples(train(run, create_grid(run, fails=[(SUMS_QUERY, 4)]))[0]) == EXAMPLES - 431


@pytest.mark.slow
def test_a_worker_sends_no_sums_for_a_total_of_two(start, monkeypatch):
    monkeypatch.setattr(sums, "MIN_WORKERS", 2)
    monkeypatch.setattr(sums, "compute_threshold", lambda _workers: 2)
    run = start(workers=3)
    grid = create_grid(run)
    assert count_examples(train(run, grid)[1]) == 0
    assert SUMS_QUERY not in {kind for kind, _, _ in grid.seen}


@pytest.mark.slow
@pytest.mark.parametrize("kind", [SUMS_QUERY, SHARES, "train"])
def test_a_run_that_is_killed_resumes_to_the_same_bits(start, kind):
    def kill(_records):
        raise KeyboardInterrupt

    expected, run = train(start("whole", 3)), start("killed", 3)
    grid = create_grid(run, changes={(kind, 3): kill})
    with pytest.raises(KeyboardInterrupt):
        train(run, grid)
    run.log.close()
    again, grid.changes, grid.seen = Run(run.folder), {}, []
    again.resume(training=False)
    flower.set_identity(1, flower.SERVER_NODE_ID)
    np.testing.assert_equal(dict(train(again, grid)[1].model), dict(expected[1].model))
    assert (SUMS_QUERY in {seen for seen, _, _ in grid.seen}) == (kind != "train"), "stored totals are not asked again"


@pytest.mark.slow
def test_initial_keeps_the_statistics_of_its_model(start):
    train(start("first", 3))
    run = start("second", 3, initial="first")
    grid = create_grid(run)
    assert count_examples(train(run, grid)[1]) == EXAMPLES
    assert {kind for kind, _, _ in grid.seen} == {"train"}

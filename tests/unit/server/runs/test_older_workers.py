"""A run that begins with an older worker keeps the earlier value of its preset, if that worker needs it."""

import json
from types import SimpleNamespace

import pytest

import neurofed
from neurofed.options import spec
from neurofed.options.earlier_presets import add_earlier_values, find_inherited_values
from neurofed.transport import protocol
from neurofed.v1.control_pb2 import RunSpec
from neurofed.v1.fleet_pb2 import DataOffer
from server.flower_runtime.app import new_run
from server.runs.outdated import describe_earlier_costs, describe_outdated, find_fallback, find_refusal, is_refused
from server.runs.run_data import RunDataTracker
from worker.trainer import Trainer
from workloads import registry


def create_worker(version, capabilities):
    return SimpleNamespace(name=f"board-{version}", version=version, capabilities=capabilities)


OLD = create_worker("0.5.0", protocol.CAPABILITIES - {protocol.PLAIN_RECIPE, protocol.PRESET_VALUES})
NEW = create_worker("0.6.0", protocol.CAPABILITIES)


@pytest.mark.parametrize(
    ("present", "settings", "recipe"),
    [([NEW, OLD], {}, "gradual"), ([NEW], {}, "plain"), ([NEW, OLD], {"workload.recipe": "plain"}, "plain")],
)
def test_only_a_worker_that_is_there_at_the_start_changes_the_recipe(tmp_path, present, settings, recipe):
    run = new_run(tmp_path / "run", neurofed.run_spec("image-classification", preset="fine-tuned", settings=settings))
    tracker = RunDataTracker(run.log, SimpleNamespace(workers=lambda: present))
    tracker.participants = SimpleNamespace(include=lambda _worker: True)
    assert tracker.takes_part(OLD) == (not settings)
    tracker.adapt_to_older_workers()
    assert registry.resolve_settings(run.snapshot.spec).recipe == recipe
    assert (tracker.takes_part(NEW), tracker.takes_part(OLD)) == (True, recipe == "gradual")
    assert any("so the run has workload.recipe=gradual" in note for note in run.snapshot.notes) == (recipe == "gradual")
    run.log.close()


@pytest.mark.parametrize(
    ("workload", "version", "rules", "labels", "text"),
    [
        ("video-captioning", "0.6.0", 6, "CAPTIONS", ""),
        ("video-captioning", "0.6.0", 8, "CAPTIONS", "reads the columns split and group"),
        ("video-captioning", "0.7.0", 6, "CAPTIONS", "reads the columns split and group"),
        ("video-captioning", "0.6.0", 7, "NONE", "finds no captions"),
        ("tclsta", "0.7.0", 8, "NONE", "finds no classes"),
        ("tclsta", "0.7.0", 7, "CLASSES", ""),
        ("image-classification", "0.6.0", 8, "CLASSES", ""),
    ],
)
def test_a_worker_with_other_reading_rules_is_named_and_refused_if_it_lacks_labels(
    workload, version, rules, labels, text
):
    run = neurofed.run_spec(workload, preset="small", data="own")
    worker = create_worker(version, protocol.CAPABILITIES - {protocol.STATED_RULES})
    worker.data = {"own": DataOffer(name="own", labels=f"LABEL_KIND_{labels}")}
    line = describe_outdated(run, worker, rules=rules)
    assert line.startswith(f"board-{version} has neurofed {version}, which {text}") if text else not line
    assert is_refused(run, worker, rules) == (labels == "NONE")


SEVEN = create_worker(
    "0.7.0",
    protocol.CAPABILITIES - {protocol.LAST_SUMS, protocol.MEASURED_NORMS, protocol.LOCAL_TEXTS, protocol.LOOSE_SPANS},
)


@pytest.mark.parametrize(
    ("workload", "preset", "earlier"),
    [
        ("image-classification", "resnet18-counts", {"last_sums": "false", "measure_norms": "false"}),
        ("tclsta", "loose", {"span_s": "0"}),
    ],
)
def test_a_worker_of_0_7_gets_a_preset_as_it_was(workload, preset, earlier):
    run = neurofed.run_spec(workload, preset=preset, data="own")
    assert min(earlier) in find_refusal(run, SEVEN)
    assert find_fallback(run, SEVEN) == earlier
    assert add_earlier_values(run.workload, run.preset, "0.7.0", {}) == earlier
    run.settings.update(earlier)
    assert not find_refusal(run, SEVEN)
    task = spec.to_task_config(run)
    assert spec.from_run_config(task).settings == earlier
    _, chosen = json.loads(task.pop(spec.PRESET_VALUES_KEY))
    assert not any(name in json.dumps([task, chosen]) for name in earlier), "0.7 would refuse these names"


def test_a_worker_without_xclip_is_refused_by_name():
    worker = create_worker("0.7.0", protocol.CAPABILITIES - {protocol.XCLIP})
    fused = neurofed.run_spec("tclsta", preset="fused", data="own")
    assert not find_refusal(fused, worker)
    fused.settings["frozen_backbone"] = f"xclip.safetensors@sha256:{64 * '0'}"
    for run in (fused, neurofed.run_spec("tclsta", preset="kinetics", data="own")):
        assert find_refusal(run, worker)
        assert describe_outdated(run, worker).startswith("board-0.7.0 has neurofed 0.7.0, which cannot run X-CLIP")


@pytest.fixture
def plug_in_run(tmp_path, monkeypatch):
    (info := tmp_path / "finches-1.dist-info").mkdir()
    (info / "METADATA").write_text("Metadata-Version: 2.1\nName: finches\nVersion: 1\n")
    (info / "entry_points.txt").write_text("[neurofed.workloads]\nfinches = finches:WORKLOAD\n")
    (tmp_path / "finches.py").write_text(
        "import neurofed\n"
        "WORKLOAD = neurofed.define_workload(lambda key='secret': 0, list, list, name='finches', optimizer='sgd')\n"
        "type(WORKLOAD.presets['small']).__module__ = 'workloads.torch_module.settings'  # as from Python 3.12 on\n"
    )
    monkeypatch.syspath_prepend(tmp_path)
    run = spec.default_spec()
    run.workload = "finches"
    return run


def test_a_plug_ins_texts_are_neither_sent_nor_followed(plug_in_run):
    task = spec.to_task_config(plug_in_run)
    assert "secret" not in json.dumps(task)
    task[spec.PRESET_VALUES_KEY] = '[{"key": "other"}, {"optimizer": "sgd"}]'  # as 0.7 may send them
    settings = registry.resolve_settings(spec.from_run_config(task))
    assert (settings.key, settings.optimizer) == ("secret", "sgd")


def test_a_worker_that_may_reset_a_plug_ins_optimizer_is_refused(plug_in_run):
    assert "--set workload.optimizer=" in find_refusal(plug_in_run, SEVEN)
    assert not find_refusal(plug_in_run, NEW)
    plug_in_run.settings["optimizer"] = "sgd"
    assert not find_refusal(plug_in_run, SEVEN)


@pytest.mark.parametrize(
    ("version", "chip", "run_rule", "is_named"),
    [
        ("0.7.0", "core20_28nm", "0.8", True),
        ("0.8.0", "core20_28nm", "0.8", False),
        ("0.7.0", "core20_28nm", "0.7", False),
        ("0.7.0", "vcu128", "0.8", False),
    ],
)
def test_a_worker_is_named_if_its_costs_follow_another_rule(version, chip, run_rule, is_named):
    worker = SimpleNamespace(name="door", version=version, chip=chip)
    assert bool(describe_earlier_costs(RunSpec(trace=True), worker, run_rule)) == is_named


@pytest.mark.parametrize(
    ("entries", "policy"),
    [
        (spec.format_cost_rule("0.8.0"), "resident"),
        (spec.format_cost_rule("0.7.0"), "stream"),
        ({spec.AGGREGATOR_VERSION_KEY: "0.7.0"}, "stream"),
    ],
)
def test_a_worker_follows_the_cost_rule_of_an_earlier_run_or_aggregator(entries, policy):
    config = spec.to_task_config(neurofed.run_spec("image-classification", preset="tiny"))
    assert Trainer(config | entries, "core20_28nm").chip.policy.activations == policy


@pytest.mark.parametrize("preset", ["pretrained", "clip"])
def test_captioners_of_0_8_keep_their_movement_gain(preset):
    earlier, old = {"movement_gain": "1"}, create_worker("0.8.0", protocol.CAPABILITIES - {protocol.MOVEMENT_GAIN})
    earlier |= {"frames_gain": "0.1"} if preset == "clip" else {}
    run = neurofed.run_spec("video-captioning", preset=preset, data="own")
    assert "movement_gain" in find_refusal(run, old)
    assert find_fallback(run, old) == add_earlier_values(run.workload, preset, "0.8.0", {}) == earlier
    assert not find_inherited_values(run.workload, preset, registry.resolve_settings(run), {})
    run.settings.update(earlier)
    assert find_inherited_values(run.workload, preset, registry.resolve_settings(run), {}) == earlier
    assert not find_refusal(run, old)
    task = spec.to_task_config(run)
    _, chosen = json.loads(task.pop(spec.PRESET_VALUES_KEY))
    assert not any(name in json.dumps([task, chosen]) for name in earlier), "0.8 would refuse these names"


@pytest.mark.parametrize(("preset", "is_fit"), [("small", True), ("fast", True), ("full", False), ("text", False)])
def test_a_worker_of_0_8_is_refused_where_it_would_enlarge_otherwise(preset, is_fit):
    old = create_worker("0.8.0", protocol.CAPABILITIES - {protocol.SCORE_DIFFERENCE, protocol.TEXT_PAGES})
    assert is_refused(neurofed.run_spec("super-resolution", preset=preset), old) != is_fit

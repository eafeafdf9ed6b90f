"""Any two options of a run work together, or are refused: runs of the real apps on a covering array of options.

The workers are in this process, so that the test sees what each has trained. Messages go through their form as bytes.
"""

import dataclasses
import functools
import itertools
import json
import random
import shutil
import sys
import time
from collections import Counter, defaultdict
from contextlib import contextmanager
from types import SimpleNamespace

import numpy as np
import pytest
import torch
from flwr.app import Context, RecordDict
from flwr.proto.node_pb2 import NodeInfo
from support import processes
from support.backbones import write_tiny_resnet
from support.esrgan_source import write_tiny_esrgan
from support.folders import (
    WRITERS,
    write_equal_pair,
    write_folder,
    write_image,
    write_image_pair,
    write_parts,
    write_video,
)
from support.imdn_source import write_tiny_imdn
from support.offline_ray import ADDRESS, need_isolated_ray, start_cluster
from support.pairs import (
    BACKBONE_FILE,
    CLIP,
    FACTORS,
    FUSED_SETTINGS,
    LOCAL_STEPS,
    REPLAY,
    ROUNDS,
    RULE_KINDS,
    covering_array,
    list_clip_caption_rows,
    list_clip_rows,
    list_event_rows,
    list_example_privacy_rows,
    list_motion_rows,
    list_new_class_rows,
    list_preset_rows,
    list_renewal_rows,
    list_upscaler_rows,
    list_video_backbone_rows,
    to_run,
)
from support.tiny_clip import write_tiny_clip
from support.tiny_resnet18 import write_tiny_resnet18
from support.tiny_xclip import write_tiny_xclip

from neuro_engine.core_group import CoreGroup
from neurofed import flower, metrics
from neurofed.api import trained_model
from neurofed.errors import ConfigError
from neurofed.local_fleet import LocalData
from neurofed.options import spec
from neurofed.options.compatibility import MEAN_RULES, adds_noise, is_masked, protects_examples
from neurofed.options.plan import read_plan
from neurofed.options.standing import MIN_NEW_EXAMPLES
from neurofed.revision import version
from neurofed.simulation.baselines import train_baselines
from neurofed.storage import state_file
from neurofed.transport.record_names import EARLY_LAYERS
from neurofed.v1.control_pb2 import RunSpec, RunState
from neurofed.v1.monitor_pb2 import DataAgreed, RunSubmitted
from server.aggregation.exact import ExactSum
from server.choice import trials
from server.flower_runtime.app import new_run, run_app
from server.own_data import takes_classes
from server.rounds import aggregator_data
from server.rounds.grid import BaseGrid, create_received_event
from server.rounds.loop import RoundLoop
from server.runs import validation
from server.runs.run import Run
from worker.client_app import build_app
from worker.trainer import Trainer
from workloads import registry
from workloads.image_classification import datasets
from workloads.interpolation.task import Interpolation
from workloads.own_data import OwnData, list_examples
from workloads.pretrained.example_sums import ADDED_WEIGHT
from workloads.super_resolution.photos import images
from workloads.task import as_task
from workloads.tclsta.two_streams import task as tclsta
from workloads.training import footprint
from workloads.training.balancing import BalancedLoss, create_tuning_loss
from workloads.training.late_layers import find_frozen_names
from workloads.training.parameters import load_state, state_arrays

ROW_GROUPS, VIDEO_GROUPS, NEW_CLASS_GROUPS = 10, 2, 2
CI_GROUPS = 2
"""The first rows have most of the pairs. The other groups are drills."""
REFUSED_ROUND = 2
"""With --max-drop, this round's model counts as worse whatever its scores are."""
_BY_EXAMPLES = (*MEAN_RULES, "scaffold", "tree")
_PLAIN_MEAN = ("fedavg", "fedprox", "fedavgm", "scaffold", "tree")  # in round 1
_DIGITS, _LEAVES = functools.cache(datasets.load_digits), functools.cache(images.generate_leaves)
"""Pure functions that would take much of the time."""
_HOST_MACS, _INTERPOLATION_ERRORS = {}, {}


class Workers(BaseGrid):
    """A grid of ClientApps. Tasks end in a seeded order; with --buffer, the last worker is slow."""

    def __init__(self, run, folder, spy, emit):
        self.app, self.states = build_app(), {2 + n: RecordDict() for n in range(run.workers)}  # as in a simulation
        self.folder, self.spy, self.order = folder, spy, random.Random(run.seed)
        self.open, self.replies, self.emit = {}, [], emit

    def get_nodes(self):
        return [NodeInfo(node_id=node, name=f"worker-{node - 2}") for node in self.states]

    def can_omit_tensors(self):
        return True

    def push_messages(self, messages):
        tasks = {f"{m.metadata.group_id}/{m.metadata.dst_node_id}": m for m in messages}
        self.open |= tasks
        return list(tasks)

    def pull_messages(self, message_ids):
        return []

    def withdraw(self, task_ids, reason):
        for task_id in task_ids:
            self.open.pop(task_id, None)

    def receive(self):
        if not self.open:
            return None
        oldest = min(task.metadata.group_id for task in self.open.values())
        choices = sorted(name for name, task in self.open.items() if task.metadata.group_id == oldest)
        return self.answer(self.open.pop(self.order.choice(choices)))

    def send_and_receive(self, messages, *, timeout=None):
        messages = list(messages)
        return map(self.answer, self.order.sample(messages, len(messages)))

    def answer(self, message):
        node, kind, group = message.metadata.dst_node_id, message.metadata.message_type, message.metadata.group_id
        name = f"worker-{node - 2}"
        place = {"state-dir": str(self.folder / "state" / name), "run-id": "pairs"}
        place["data-own"] = str(self.folder / "parts" / name)
        place["trust-aggregator"] = node % 2 == 0  # so each row has boards of both kinds
        self.spy.worker, self.spy.round = name, int(group)
        flower.set_identity(1, node)
        try:
            task = flower.task_message(
                over_the_wire(message.content), task_id=kind, run_number=1, node_id=node, kind=kind, group=group
            )
            records = over_the_wire(self.app(task, Context(1, node, place, self.states[node], {})).content)
        finally:
            flower.set_identity(1, flower.SERVER_NODE_ID)
        config, size = dict(message.content["config"]), flower.size_bytes(records)
        records = flower.unpack_metrics(records)
        self.emit(create_received_event(message, name, size, records))
        numbers = {k: v for table in flower.metric_records(records).values() for k, v in table.items()}
        tensors = {key for one in (message.content, records) for a in flower.array_records(one).values() for key in a}
        reply = SimpleNamespace(worker=name, round=int(group), kind=kind, config=config, size=size, numbers=numbers)
        reply.tensors = tensors
        self.replies.append(reply)
        return flower.reply_message(message, records)


def over_the_wire(records):
    content, rope = flower.records_to_content(records)
    return flower.content_to_records(content, bytes(rope))


@pytest.fixture
def spy(monkeypatch):
    """Records what is trained and summed. It can delay the aggregator's evaluations, and spoil the refused round."""
    torch.set_num_threads(1)
    monkeypatch.setenv("NEUROFED_CROSSOVER", "0.5")
    seen = SimpleNamespace(worker="", round=0, delays=None, spoils=False)
    train, step, add, loan = Trainer.train, CoreGroup.train_step, ExactSum.add, aggregator_data.loaded_state
    find_failed, start_at, host_macs = trials.find_failed, RoundLoop.start_at, tclsta.host_macs
    measure_errors = Interpolation._measure_errors

    def train_and_record(self, arrays, *arguments, **options):
        spoiled = seen.spoils and seen.round == REFUSED_ROUND
        start = {name: a * a.dtype.type(0.99) if spoiled and a.dtype.kind == "f" else a for name, a in arrays.items()}
        start |= {name: arrays[name] for name in self.task.constant_names(self._group.network)}
        result = train(self, start, *arguments, **options)
        seen.updates[seen.round][seen.worker] = dict(result.arrays), result.metrics[metrics.NUM_EXAMPLES]
        return result

    def step_and_record(self, inputs, *arguments):
        is_tuning = getattr(arguments[1], "compute", None) == create_tuning_loss([0], 1).compute
        seen.balanced.add(is_tuning or isinstance(arguments[1], BalancedLoss))
        seen.steps[seen.round, seen.worker].append((inputs.shape[1], self.precision.name))
        return step(self, inputs, *arguments)

    def add_and_record(self, model, weight):
        seen.weights.add(weight)
        return add(self, model, weight)

    def start_and_record(self, checkpoint, *arguments):
        seen.first = self.context.parts.select_shared(checkpoint.model)
        return start_at(self, checkpoint, *arguments)

    def fail_with_max_drop(given):
        return given[0] if seen.round == REFUSED_ROUND and given[0].allowance else find_failed(given)

    def count_once(model, *shape):
        key = (*shape, *((name, weights.shape, weights.requires_grad) for name, weights in model.named_parameters()))
        if key not in _HOST_MACS:
            _HOST_MACS[key] = host_macs(model, *shape)
        return _HOST_MACS[key]

    def measure_once(self, image, prior):
        dictionaries = prior and (prior.rows.numpy().tobytes(), prior.deviations.numpy().tobytes())
        key = self.settings.factor, self.settings.passes, image.tobytes(), hash(dictionaries)
        if key not in _INTERPOLATION_ERRORS:
            _INTERPOLATION_ERRORS[key] = measure_errors(self, image, prior)
        return _INTERPOLATION_ERRORS[key]

    @contextmanager
    def loan_slowly(*arguments):
        with loan(*arguments):
            time.sleep(seen.delays.choice((0.0, 0.01, 0.4)) if seen.delays else 0.0)
            yield

    monkeypatch.setattr(tclsta, "host_macs", count_once)
    monkeypatch.setattr(Interpolation, "_measure_errors", measure_once)
    monkeypatch.setattr(footprint, "available_bytes", functools.cache(footprint.available_bytes))
    monkeypatch.setattr(datasets, "load_digits", _DIGITS)
    monkeypatch.setattr(images, "generate_leaves", _LEAVES)
    monkeypatch.setattr(Trainer, "train", train_and_record)
    monkeypatch.setattr(CoreGroup, "train_step", step_and_record)
    monkeypatch.setattr(RoundLoop, "start_at", start_and_record)
    monkeypatch.setattr(ExactSum, "add", add_and_record)
    monkeypatch.setattr(aggregator_data, "loaded_state", loan_slowly)
    monkeypatch.setattr(trials, "find_failed", fail_with_max_drop)
    return seen


def train(run, folder, spy):
    """Carry out a run, new or resumed. Returns its checkpoints, its snapshot, and what the workers did."""
    spy.updates, spy.steps, spy.weights, checkpoints = defaultdict(dict), defaultdict(list), set(), {}
    spy.balanced = set()
    workers = Workers(run.snapshot.spec, folder, spy, run.log.emit)

    def remember(event):
        if event.WhichOneof("payload") == "checkpoint_written":
            checkpoints[event.checkpoint_written.round] = run.checkpoints.newest()
            shutil.copytree(run.checkpoints.folder, folder / "all-checkpoints", dirs_exist_ok=True)

    run.log.subscribe(remember)
    run.train_with(lambda: run_app(run.services, workers, run.snapshot.spec, 1))
    snapshot = run.snapshot
    assert snapshot.state == RunState.RUN_STATE_COMPLETED, snapshot.reason
    assert not any(worker.quarantined for worker in snapshot.workers), snapshot.notes
    recorded = {name: getattr(spy, name) for name in ("first", "updates", "steps", "weights", "balanced")}
    return SimpleNamespace(checkpoints=checkpoints, snapshot=snapshot, replies=workers.replies, **recorded)


def _list_sizes(run):
    return [2 + 2 * (index % 3) for index in range(run.workers)]


def prepare(row, folder):
    """The run of a row, with its folders. Returns it, and the aggregator's test folders."""
    run = to_run(row)
    if "backbone" in run.settings:
        folder.mkdir(parents=True, exist_ok=True)
        run.settings["backbone"] = str(
            write_tiny_clip(folder) if run.preset == "clip" else write_tiny_resnet(folder / BACKBONE_FILE)
        )
    if "weights" in run.settings:
        folder.mkdir(parents=True, exist_ok=True)
        run.settings["weights"] = str(write_tiny_resnet18(folder))
    if (run.workload, run.preset) == ("video-captioning", "clip"):
        run.settings["text_tower"] = run.settings["backbone"]
    write = write_video if run.workload == "tclsta" and "backbone" in run.settings else WRITERS.get(run.workload)
    if (run.workload, run.preset) == ("super-resolution", "pretrained"):
        run.settings["backbone"] = str(write_tiny_imdn(folder / BACKBONE_FILE))
        write = write_image_pair
    if run.preset == "perceptual":
        run.settings["backbone"] = str(write_tiny_esrgan(folder / BACKBONE_FILE))
    if row["image network"] == "equal pairs":
        write = write_equal_pair
        owners = [folder / f"parts/worker-{index}" for index in range(run.workers)]
        for owner in (*owners, folder / "test") if row["test data"] == "yes" else owners:
            owner.mkdir(parents=True)
            (owner / "neurofed-data.toml").write_text('layout = "PAIRS"')
    if run.data:
        write_parts(folder / "parts", write, _list_sizes(run))
        if registry.resolve_settings(run).takes.by_class:
            run.settings["classes"] = "left,right"
    if row["test data"] == "no":
        return run, {}
    write_folder(folder / "test", write, 2, 2, seed=99)
    return run, {run.data: folder / "test"}


@pytest.fixture(scope="module")
def sources(tmp_path_factory):
    """Trains the initial model of a row, once for all rows with its network. Its classes are in another order."""
    made = {}

    def source_of(row, spy):
        network = {factor: row[factor] for factor in ("workload", "private data", "image network", "norm")}
        key = tuple(network.values())
        if key not in made:
            folder = tmp_path_factory.mktemp("source")
            plain = {factor: next(iter(levels)) for factor, levels in FACTORS.items()}
            run, _ = prepare({**plain, **network}, folder)
            run.rounds, run.workers = 1, 3 if "backbone" in run.settings else 1  # enough for a round of sums
            if "classes" in run.settings:
                run.settings["classes"] = "right,left"
            train(source := new_run(folder / "runs" / "source", run), folder, spy)
            made[key] = folder / "runs", source.checkpoints.newest()
            trained_model.write(
                trained_model.load_from_run("source", folder / "runs"), folder / "runs/source.safetensors"
            )
        return made[key]

    return source_of


def check_row(row, folder, spy, sources, seed):
    run, tests = prepare(row, folder)
    spy.spoils, spy.delays, source = False, None, None
    if run.initial:
        runs, source = sources(row, spy)
        shutil.copytree(runs, folder / "runs")
    spy.delays = random.Random(seed)
    done = train(new_run(folder / "runs" / "pairs", run, tests), folder, spy)
    task = as_task(registry.load(run.workload).prepare(registry.read_settings(run), run.seed))
    network = task.build_model()
    first = {**{name: done.checkpoints[1].model[name] for name in task.constant_names(network)}, **done.first}
    models = {0: first, **{number: saved.model for number, saved in done.checkpoints.items()}}
    assert_valid(row, models)
    assert_options_took_effect(row, run, done, models, task, network)
    assert_round_1_is_the_mean(row, run, done, models)
    assert_sums_are_exact_or_left_out(row, run, done, models, task)
    if source:
        heads = task.head_names(network) if "classes" in run.settings else ()
        np.testing.assert_equal(first, {name: a[::-1] if name in heads else a for name, a in source.model.items()})
    if run.strategy == "scaffold":
        assert_control_is_the_mean(run, done, folder)
    assert_scores_belong_to_their_rounds(row, run, done, models, task, network, folder)
    assert_resumes_with_the_same_bits(run, tests, done, folder, spy)
    if row["baselines"] == "yes":
        assert_baselines_match_the_run(run, tests, folder, spy)


def assert_valid(row, models):
    for model in models.values():
        assert all(np.isfinite(array).all() for array in model.values())
        variances = [array for name, array in model.items() if name.endswith("running_var")]
        assert all((variance >= 0).all() for variance in variances)
        assert bool(variances) == (row["norm"] == "batch" or row["image network"].startswith("resnet18"))


def assert_options_took_effect(row, run, done, models, task, network):
    trainings = [reply for reply in done.replies if reply.kind == "train"]
    precision = run.settings.get("precision", task.precision)
    assert {name for steps in done.steps.values() for _, name in steps} == {precision}
    assert done.balanced == {row["balance"] == "yes" or row["image network"] in ("fine-tuned", "fused", "loose")}
    if run.local_steps:
        assert {len(steps) for steps in done.steps.values()} == {LOCAL_STEPS}
    for (number, worker), steps in done.steps.items():
        before = done.steps.get((1, worker))
        # A refused round leaves no examples behind, and with --initial the first can be refused too
        if run.replay and number == ROUNDS and before and not run.buffer and done.checkpoints[ROUNDS - 1].model_round:
            assert 0 < steps[0][0] - before[0][0] <= REPLAY, "a batch has earlier examples"
    frozen = find_frozen_names(network, run.late_layers)
    has_one_layer = run.workload == "interpolation" or (run.workload == "video-captioning" and run.preset != "tiny")
    assert bool(frozen) == (bool(run.late_layers) and not has_one_layer)
    last_trained = ROUNDS if done.checkpoints[ROUNDS].model_round else ROUNDS - 1  # else the run has kept its start
    assert all(np.array_equal(models[last_trained][name], models[1][name]) for name in frozen)
    if run.strategy in _BY_EXAMPLES and run.privacy == "none":
        assert (done.weights == {1}) == run.equal_weights
    assert all(("proximal-mu" in reply.config) == (run.strategy == "fedprox") for reply in trainings)
    dense_bytes = sum(array.nbytes for array in done.first.values()) * (2 if run.strategy == "scaffold" else 1)
    for reply in trainings:
        is_frozen = bool(frozen) and reply.round > run.warm_up
        if is_frozen and run.codec == "dense":  # metrics and masks can outweigh the frozen tensors
            assert reply.size < max(other.size for other in trainings if other.round <= run.warm_up)
        else:
            assert (reply.size < dense_bytes) == (run.codec != "dense")
        assert frozen.isdisjoint(reply.tensors) or not is_frozen
        assert (EARLY_LAYERS in reply.config) == is_frozen
    views = {view.round: view for view in done.snapshot.rounds}
    assert [view.updates for view in views.values()] == [run.buffer or run.workers] * ROUNDS
    assert any(metrics.STALENESS in view.train_metrics for view in views.values()) == bool(run.buffer)
    if run.privacy.startswith("dp"):
        epsilons = [view.train_metrics[metrics.EPSILON] for view in views.values()]
        assert epsilons == sorted(set(epsilons)), "refused rounds count too"
    if run.privacy == "secure-aggregation":
        assert not any(metrics.NUM_EXAMPLES in reply.numbers for reply in trainings)
        assert not (run.data and any(name.startswith("ops-") for reply in trainings for name in reply.numbers))
    if judges_only_last_round(done):
        assert done.checkpoints[REFUSED_ROUND].model_round == REFUSED_ROUND
    elif run.max_drop:
        assert done.checkpoints[REFUSED_ROUND].model_round < REFUSED_ROUND
        np.testing.assert_equal(models[REFUSED_ROUND], models[REFUSED_ROUND - 1])
    assert any(reply.kind == "evaluate" for reply in done.replies) == bool(run.data and not run.buffer)


def judges_only_last_round(done):
    return not done.checkpoints[REFUSED_ROUND].is_finished and read_plan(done.snapshot).has_trained_start


def assert_round_1_is_the_mean(row, run, done, models):
    """Against numpy: closely for plain means, and in its direction for other rules and coarse codecs."""
    if done.checkpoints[1].model_round != 1:
        return
    names = [name for name, array in done.first.items() if array.dtype.kind == "f"]

    def change_of(model):
        return np.concatenate([(model[name].astype(np.float64) - models[0][name]).ravel() for name in names])

    updates = list(done.updates[1].values())[: run.buffer or run.workers]
    changes, noisy = [change_of(model) for model, _ in updates], run.privacy.startswith("dp")
    if noisy:
        changes = [change * min(1.0, CLIP / np.linalg.norm(change)) for change in changes]
    equal = run.equal_weights or noisy or run.strategy not in _BY_EXAMPLES
    expected = np.average(changes, 0, [1 if equal else examples for _, examples in updates])
    found = change_of(models[1])
    if run.strategy == "bulyan" and run.codec == "dense" and not noisy:
        rounding = np.concatenate([np.spacing(np.abs(models[1][name])).ravel() for name in names])
        assert (np.abs(found - found.clip(np.min(changes, 0), np.max(changes, 0))) <= rounding).all()
    if run.strategy in ("krum", "bulyan"):  # they select updates, which can point away from the mean
        expected = max(changes, key=lambda change: found @ change)
    assert found @ expected > 0
    if run.strategy in _PLAIN_MEAN and run.codec in ("dense", "fp16"):
        noise = 2 * 0.001 * CLIP * len(found) ** 0.5 / len(changes) if noisy else 0.0
        # The model is stored in float32. That matters if it has converged, so that the updates are its last bits.
        rounding = np.linalg.norm(np.concatenate([np.spacing(models[1][name]).ravel() / 2 for name in names]))
        assert np.linalg.norm(found - expected) <= 2e-3 * np.linalg.norm(expected) + noise + rounding


def assert_sums_are_exact_or_left_out(row, run, done, models, task):
    if run.workload == "super-resolution":
        assert not any(reply.kind == "query.sums" for reply in done.replies)
        return
    wanted = row["image network"] in ("backbone", "clip", "fine-tuned", "fused", "loose")
    possible = run.strategy in _BY_EXAMPLES and not run.privacy.startswith("dp") and not run.buffer
    summed = wanted and possible and not run.initial
    steps = 3 if run.workload == "video-captioning" else 5 if run.preset == "loose" else 2
    renewed = row["image network"] in ("fine-tuned", "fused", "loose") and possible
    queries = sum(reply.kind == "query.sums" for reply in done.replies)
    if row["image network"] in ("resnet18-counts", "last sums"):
        has_sums = possible and not (run.replay or run.max_drop)
        assert queries == run.workers * has_sums
        log = " ".join(done.snapshot.notes)
        assert ("refitted the last layer" if has_sums else "the run ends without a head refit") in log
        return
    if row["image network"] in ("fine-tuned", "fused", "loose"):
        is_trained = any(
            not np.array_equal(models[ROUNDS][name], array)
            for name, array in state_arrays(task.build_model()).items()
            if name.startswith("layers.stages.")
        )
        validated = renewed and bool(run.data) and is_trained
        validated += summed and run.preset in ("fused", "loose")
    else:
        validated = summed and run.workload != "video-captioning"
    polled = summed and run.preset == "fused" and bool(run.data)  # whether the frozen streams' sums still hold
    assert queries == run.workers * (steps * (summed + renewed) + validated + polled)
    assert not any(
        "the feature statistics are empty" in note for note in done.snapshot.notes
    )  # trusting boards sum few examples too
    noted = any(note.startswith("starts from random weights") for note in done.snapshot.notes)
    assert noted == (wanted and not possible and not run.initial)
    if "backbone" not in run.settings:
        return
    statistics = {name.rpartition(".")[2]: array for name, array in models[ROUNDS].items() if "statistics." in name}
    assert (statistics["threshold"] > 0) == (summed or (wanted and bool(run.initial)))
    if summed:
        sizes = _list_sizes(run) if run.data else task.partition_sizes(run.workers)
        copies = {"fine-tuned": 5, "loose": 30}.get(run.preset, 1) if run.workload == "tclsta" else 1
        assert statistics["examples"] == copies * sum(sizes)


def assert_control_is_the_mean(run, done, folder):
    last = done.checkpoints[ROUNDS]
    controls = [
        state_file.read(path)[0]
        for worker, number in last.state["state-rounds"].items()
        for path in folder.glob(f"state/{worker}/pairs/control-*/round-{number:06}.safetensors")
    ]
    assert controls or last.model_round == 0
    names = [name for name in last.memory if not name.startswith("sent/")]  # the others are the codec's
    assert names or not controls
    for name in names if controls else ():
        mean = np.sum([control[name] for control in controls], 0) / run.workers
        np.testing.assert_allclose(last.memory[name], mean, atol=1e-5)


def assert_scores_belong_to_their_rounds(row, run, done, models, task, network, folder):
    def loss_on(examples, number):
        if run.data:
            task.use_own_data(OwnData(examples, list_examples(examples, registry.read_settings(run).takes)))
        load_state(network, models[number])
        return task.evaluate(network)[metrics.LOSS]

    scores = {0: done.snapshot.initial_metrics, **{view.round: view.metrics for view in done.snapshot.rounds}}
    assert all(np.isfinite(scores[number][metrics.LOSS]) for number in range(1, ROUNDS + 1))
    accepted = [number for number in models if not number or done.checkpoints[number].model_round == number]
    if row["test data"] == "yes" or not run.data:
        assert [scores[number][metrics.LOSS] for number in accepted] == [loss_on(folder / "test", n) for n in accepted]
    elif "down" not in run.codec_settings:  # else workers have an approximation of the model
        replies = [
            r for r in done.replies if (r.worker, r.kind, r.config.get("purpose")) == ("worker-0", "evaluate", None)
        ]
        has_trained_start = run.initial or done.snapshot.plan.start in ("sums", "shipped")
        scored = accepted if has_trained_start else accepted[1:]
        assert [reply.round for reply in replies] == scored
        expected = [loss_on(folder / "parts/worker-0", number) for number in scored]
        digits = 5e-3 if run.privacy == "secure-aggregation" else 0
        assert [reply.numbers[metrics.LOSS] for reply in replies] == pytest.approx(expected, rel=digits, abs=0)


def assert_resumes_with_the_same_bits(run, tests, done, folder, spy):
    """The aggregator loses its last checkpoints, so the workers are ahead. This time a refused round is spoiled."""
    last_kept = REFUSED_ROUND - 1 if run.max_drop else ROUNDS - 1
    spy.spoils, spy.delays = bool(run.max_drop) and not judges_only_last_round(done), None

    def resume():
        checkpoints = folder / "runs/pairs/checkpoints"
        needs_fallback = run.initial or not done.checkpoints[last_kept].is_finished
        fallbacks = checkpoints.glob("finished-*") if needs_fallback else ()
        for file in set(checkpoints.iterdir()) - set(fallbacks):
            file.unlink()
        shutil.copy(folder / f"all-checkpoints/round-{last_kept:06}.safetensors", checkpoints)
        again = Run(folder / "runs/pairs", tests)
        again.resume(training=False)
        last = train(again, folder, spy).checkpoints[ROUNDS]
        return dataclasses.replace(last, state={})

    # Overlapping rounds lose their open tasks in a crash, so only two resumed runs can be equal
    expected = resume() if run.buffer else done.checkpoints[ROUNDS]
    found = resume()
    np.testing.assert_equal((dict(found.model), dict(found.memory)), (dict(expected.model), dict(expected.memory)))


def assert_baselines_match_the_run(run, tests, folder, spy):
    if tests:
        (folder / "test").rename(folder / "parts/test")
    spy.spoils, spy.steps, spy.updates = False, defaultdict(list), defaultdict(dict)
    train_baselines(folder / "runs/pairs", LocalData(run.data, folder / "parts") if run.data else None)
    report = json.loads((folder / "runs/pairs/report.json").read_text())
    taken = Counter()
    for worker in (worker for row in report["rounds"] for worker in row["workers"]):
        taken[worker["name"]] += worker["metrics"].get(metrics.STEPS, 0)
    baselines = report["baselines"]
    assert {model["name"]: model["steps"] for model in baselines["models"][2:]} == dict.fromkeys(+taken, taken.total())
    assert sum(map(len, spy.steps.values())) == (len(+taken) + 1) * taken.total(), "each alone, and pooled"
    assert all(np.isfinite(model["score"]) for model in baselines["models"])
    if "down" not in run.codec_settings and not run.max_drop:
        digits = 5e-3 if run.privacy == "secure-aggregation" else 1e-9
        loss = baselines["models"][0]["metrics"][metrics.LOSS]
        assert loss == pytest.approx(report["rounds"][-1]["loss"], rel=digits), "they are scored as the run is"


def check_noted_row(row, index, tmp_path, spy, sources):
    try:
        check_row(row, tmp_path / str(index), spy, sources, index)
    except Exception as error:
        error.add_note(f"row {index}: {row}")
        raise


@pytest.mark.slow
@pytest.mark.parametrize(
    "group", [pytest.param(group, marks=[pytest.mark.drill] * (group >= CI_GROUPS)) for group in range(ROW_GROUPS)]
)
def test_each_option_meets_each_other(group, tmp_path, spy, sources):
    rows = covering_array().rows
    for index in np.array_split(range(len(rows)), ROW_GROUPS)[group].tolist():
        check_noted_row(rows[index], index, tmp_path, spy, sources)


def list_rows_with_each_value():
    """Few rows that together have each value of each option. The slow options get plain rows."""
    slow = ("buffer", "baselines")
    quick = [row for row in covering_array().rows if all(row[factor] == "no" for factor in slow)]
    plain = {factor: next(iter(levels)) for factor, levels in FACTORS.items()}
    kinds = {rule: kind for kind, rules in RULE_KINDS.items() for rule in rules}
    missing = {(factor, level) for factor, levels in FACTORS.items() for level in levels}

    def list_new_values(row):
        return missing & (row | {"strategy": kinds[row["strategy"]]}).items()

    rows, candidates = [], [*quick, list_example_privacy_rows()[0], *(plain | {factor: "yes"} for factor in slow)]
    while missing:
        rows.append(max(candidates, key=lambda row: len(list_new_values(row))))
        assert list_new_values(rows[-1]), f"no row has {missing}"
        missing -= list_new_values(rows[-1])
    return rows


def write_run_file(row, folder, spy, sources):
    """Write `run.toml` and all that it names, and return the run."""
    run, tests = prepare(row, folder)
    if run.initial:
        spy.spoils, spy.delays = False, None
        shutil.copytree(sources(row, spy)[0], folder / "runs")
        run.initial = f"runs/{run.initial}" if "." in run.initial else run.initial
    if tests:
        (folder / "test").rename(folder / "parts/test")
    values = {option.key: getattr(run, name) for name, option in spec.OPTIONS.items() if name != "seed"}
    values |= {"data": run.data and f"{run.data}=parts", "baselines": row["baselines"] == "yes"}
    values["set"] = [f"{kind}.{k}={v}" for kind in spec.CHOICES for k, v in spec.settings_of(run, kind).items()]
    (folder / "run.toml").write_text("".join(f"{key} = {json.dumps(value)}\n" for key, value in values.items()))
    return run


@pytest.mark.slow
@pytest.mark.parametrize(
    "rows", [slice(1), *(pytest.param(slice(first, None, 3), marks=pytest.mark.drill) for first in (1, 2, 3))], ids=str
)
def test_several_seeds_meet_each_option(rows, tmp_path, spy, sources):
    """The second run of a study is the run of its seed alone. Only the commands take lists."""
    for index, row in enumerate(list_rows_with_each_value()[rows]):
        folder = tmp_path / str(index)
        folder.mkdir()
        run = write_run_file(row, folder, spy, sources)
        needs_processes = run.buffer or is_masked(run) or protects_examples(run)
        command = ("run", "--http=off") if needs_processes else ("simulate", "--processes=1")
        study = processes.run(*command, "run.toml", "--json", "--seed=4,5", folder=folder)
        assert study.returncode == 0, (row, study.stderr)
        first, second = json.loads(study.stdout)
        assert (first["seed"], first["spec"] | {"seed": 5}) == (4, second["spec"]), row
        if not (needs_processes or adds_noise(run)):  # simulated runs share a process. The noise is secret
            single = json.loads(processes.run(*command, "run.toml", "--json", "--seed=5", folder=folder).stdout)
            for figure in ("model_sha256", "metrics", "energy_j"):
                assert second["final"][figure] == single["final"][figure], (row, figure)


@pytest.mark.slow
@pytest.mark.parametrize(
    "rows", [slice(1), *(pytest.param(slice(first, None, 3), marks=pytest.mark.drill) for first in (1, 2, 3))], ids=str
)
def test_score_every_meets_each_option(rows, tmp_path, spy, sources):
    """It changes no trained model. Round 1 has scores only if they decide something."""
    for index, row in enumerate(list_rows_with_each_value()[rows]):
        folder = tmp_path / str(index)
        folder.mkdir()
        run = write_run_file(row, folder, spy, sources)
        needs_processes = run.buffer or is_masked(run) or protects_examples(run)
        command = ("run", "--http=off") if needs_processes else ("simulate", "--processes=1")
        study = processes.run(*command, "run.toml", "--json", "--score-every=1,2", folder=folder)
        assert study.returncode == 0, (row, study.stderr)
        usual, sparse = (report["rounds"] for report in json.loads(study.stdout))
        assert [bool(one["metrics"]) for one in sparse[1:]] == [bool(one["metrics"]) for one in usual[1:]], row
        assert run.max_drop or not sparse[0]["metrics"], row
        if not (run.buffer or adds_noise(run)):  # these runs differ anyway
            for figure in ("model_sha256", "metrics"):
                assert [one[figure] for one in sparse[1:]] == [one[figure] for one in usual[1:]], (row, figure)


@pytest.mark.drill
@pytest.mark.slow
def test_ray_meets_each_option(tmp_path, spy, sources):
    """All tasks run on a node that sees none of the run's files. The results are those of one process."""
    need_isolated_ray()
    command = [sys.executable, "-m", "neurofed", "simulate", "run.toml", "--json", "--seed=5"]
    with start_cluster(tmp_path) as cluster, cluster.occupy_first_node():
        for index, row in enumerate(list_rows_with_each_value()):
            (folder := tmp_path / "driver" / str(index)).mkdir()
            run = write_run_file(row, folder, spy, sources)
            on_ray = cluster.run([*command, "--run-id=ray", f"--ray={ADDRESS}"], folder)
            if run.buffer or is_masked(run) or protects_examples(run):  # they need real workers
                assert on_ray.returncode == ConfigError.exit_code, (row, on_ray.stderr)
                continue
            assert on_ray.returncode == 0, (row, on_ray.stderr)
            if not adds_noise(run):  # the noise is secret
                here = cluster.run([*command, "--run-id=here", "--processes=1"], folder)
                found, expected = json.loads(on_ray.stdout), json.loads(here.stdout)
                for figure in ("model_sha256", "metrics", "energy_j"):
                    assert found["final"][figure] == expected["final"][figure], (row, figure)
                assert (found["notes"], found["baselines"]) == (expected["notes"], expected["baselines"]), row


@pytest.mark.drill
@pytest.mark.slow
def test_class_sizes_meet_each_option(tmp_path, spy, sources, monkeypatch):
    """The stated sizes are wrong, so a head refit also changes the setting during the run."""
    rows = [(row, to_run(row)) for row in covering_array().rows if row["balance"] == "no"]
    monkeypatch.setitem(FACTORS["balance"], "no", {"settings": {"class_sizes": "1,3"}})
    for index, (row, run) in enumerate(rows):
        if run.data and takes_classes(registry.resolve_settings(run)) and run.privacy != "dp-examples":
            check_noted_row(row, index, tmp_path, spy, sources)


@pytest.mark.drill
@pytest.mark.slow
@pytest.mark.parametrize("group", range(VIDEO_GROUPS))
@pytest.mark.parametrize("workload", ["tclsta", "video-captioning"])
def test_the_video_backbone_meets_each_option(workload, group, tmp_path, spy, sources):
    for index, row in list(enumerate(list_video_backbone_rows(workload)))[group::VIDEO_GROUPS]:
        check_noted_row(row, index, tmp_path, spy, sources)


@pytest.mark.drill
@pytest.mark.slow
def test_clip_for_images_meets_each_option(tmp_path, spy, sources):
    for index, row in enumerate(list_clip_rows()):
        check_noted_row(row, index, tmp_path, spy, sources)


@pytest.mark.drill
@pytest.mark.slow
@pytest.mark.parametrize(
    ("workload", "preset"),
    [("image-classification", "resnet18"), ("image-classification", "resnet18-counts"), ("tclsta", "loose")],
)
def test_a_preset_meets_each_option(tmp_path, spy, sources, workload, preset):
    for index, row in enumerate(list_preset_rows(workload, preset)):
        check_noted_row(row, index, tmp_path, spy, sources)


@pytest.mark.drill
@pytest.mark.slow
def test_xclip_meets_each_option(tmp_path, spy, sources, monkeypatch):
    monkeypatch.setitem(FUSED_SETTINGS, "frozen_backbone", str(write_tiny_xclip(tmp_path)))
    for index, row in enumerate(list_preset_rows("tclsta", "fused")):
        check_noted_row(row, index, tmp_path, spy, sources)


@pytest.mark.drill
@pytest.mark.slow
def test_clip_for_captions_meets_each_option(tmp_path, spy, sources):
    for index, row in enumerate(list_clip_caption_rows()):
        check_noted_row(row, index, tmp_path, spy, sources)


@pytest.mark.drill
@pytest.mark.slow
def test_the_motion_stream_meets_each_option(tmp_path, spy, sources):
    for index, row in enumerate(list_motion_rows()):
        check_noted_row(row, index, tmp_path, spy, sources)


@pytest.mark.slow
def test_last_sums_and_measured_norms_meet_each_option(tmp_path, spy, sources):
    for index, row in enumerate(list_preset_rows("image-classification", "last sums")):
        check_noted_row(row, index, tmp_path, spy, sources)


@pytest.mark.drill
@pytest.mark.slow
def test_the_preset_events_meets_each_option(tmp_path, spy, sources):
    for index, row in enumerate(list_event_rows()):
        check_noted_row(row, index, tmp_path, spy, sources)


@pytest.mark.drill
@pytest.mark.slow
def test_upscalers_with_integer_spikes_meet_each_option(tmp_path, spy, sources):
    for index, row in enumerate(list_upscaler_rows()):
        check_noted_row(row, index, tmp_path, spy, sources)


@pytest.mark.slow
def test_privacy_for_examples_meets_each_option_or_refuses_it(tmp_path, spy):
    rows = list_example_privacy_rows()
    varied = {factor for factor in FACTORS if len({row[factor] for row in rows}) > 1}
    assert varied == {"test data", "precision", "image network"}, (
        "an option that it accepts must not read the examples exactly"
    )
    for index, row in enumerate(rows):
        run, tests = prepare(row, folder := tmp_path / str(index))
        done = train(new_run(folder / "runs" / "pairs", run, tests), folder, spy)
        assert_valid(row, {number: saved.model for number, saved in done.checkpoints.items()})
        assert not done.steps
        assert not {reply.kind for reply in done.replies} & {"train", "evaluate", "query.sums"}
        assert 7.99 < done.snapshot.rounds[-1].train_metrics[metrics.EPSILON] <= 8
        assert bool(done.snapshot.rounds[-1].metrics) == bool(tests)


@pytest.mark.drill
@pytest.mark.slow
def test_the_sums_of_a_burst_meet_each_option(tmp_path, spy):
    """A worker gets new examples before the last burst, which the aggregator then loses and repeats."""
    for index, row in enumerate(list_renewal_rows()):
        run, tests = prepare(row, folder := tmp_path / str(index))
        run.every_s = 1000
        begun = new_run(folder / "runs/pairs", run, tests)
        begun.log.subscribe(functools.partial(add_examples, folder / "parts/worker-0"))
        done = train(begun, folder, spy)
        before, after = (done.checkpoints[n].model["layers.statistics.examples"] for n in (ROUNDS - 1, ROUNDS))
        refit = f"round {ROUNDS}: the totals of {run.workers} workers' feature statistics have refitted the head"
        assert any(note.startswith(refit) for note in done.snapshot.notes), row
        is_refused = done.checkpoints[ROUNDS].model_round < ROUNDS
        assert after - before == (0 if is_refused else ADDED_WEIGHT * MIN_NEW_EXAMPLES), row
        assert_valid(row, {number: saved.model for number, saved in done.checkpoints.items()})
        assert_resumes_with_the_same_bits(run, tests, done, folder, spy)
        spy.spoils = False


def add_examples(folder, event):
    if event.checkpoint_written.round == ROUNDS - 1:
        for number in range(MIN_NEW_EXAMPLES):
            write_image(folder / f"train/left/new-{number}.png", "left", np.random.default_rng(100 + number))


def check_new_class(row, folder, spy, sources):
    """The run adds a class after round 1. The eleventh class also widens the hidden layer of a backbone's head."""
    run, tests = prepare(row, folder)
    if run.initial:
        shutil.copytree(sources(row, spy)[0], folder / "runs")
    old = ["right", *(f"unseen-{n}" for n in range(9))]
    run.every_s, run.new_classes, run.settings["classes"] = 1000, True, ",".join(old)
    validation.check(run)
    begun = Run(folder / "runs/pairs", tests)
    begun.log.emit(RunSubmitted(run_id="pairs", spec=run, version=version()))
    begun.log.emit(DataAgreed(name=run.data, classes=old))
    before = train(begun, folder, spy).checkpoints[1]

    def continue_with_new_class():
        for path in (folder / "runs/pairs/checkpoints").iterdir():
            path.unlink()
        shutil.copy(folder / "all-checkpoints/round-000001.safetensors", folder / "runs/pairs/checkpoints")
        again = Run(folder / "runs/pairs", tests)
        again.resume(training=False)
        again.log.emit(
            DataAgreed(name=run.data, classes=[*old, "left"], settings={"classes": ",".join([*old, "left"])})
        )
        return train(again, folder, spy)

    done = continue_with_new_class()
    last = done.checkpoints[ROUNDS]
    for name, array in done.first.items():
        np.testing.assert_equal(array[tuple(map(slice, before.model[name].shape))], before.model[name])
    assert any(len(array) == len(old) + 1 for array in last.model.values() if array.ndim)
    assert all(np.isfinite(array).all() for array in last.model.values())
    assert [view.updates for view in done.snapshot.rounds] == [run.buffer or run.workers] * ROUNDS
    assert all(best.round > 1 for best in done.snapshot.best_rounds)
    if run.strategy == "scaffold":
        assert_control_is_the_mean(run, done, folder)
    for choice, classes in (("pairs@1", old), ("pairs", [*old, "left"])):
        if not run.max_drop or choice == "pairs":  # after a refused round, the extended model has the number 1
            assert list(trained_model.load_from_run(choice, folder / "runs").read_output_names()) == classes
    repeated = continue_with_new_class().checkpoints[ROUNDS]
    np.testing.assert_equal((dict(repeated.model), dict(repeated.memory)), (dict(last.model), dict(last.memory)))


@pytest.mark.slow
@pytest.mark.parametrize("network", ["backbone", pytest.param("clip", marks=pytest.mark.drill)])
def test_a_pretrained_head_with_replay_takes_a_new_class(network, tmp_path, spy, sources):
    check_new_class({**list_new_class_rows()[0], "image network": network}, tmp_path, spy, sources)


@pytest.mark.drill
@pytest.mark.slow
@pytest.mark.parametrize("group", range(NEW_CLASS_GROUPS))
def test_a_new_class_meets_each_option(group, tmp_path, spy, sources):
    for index, row in list(enumerate(list_new_class_rows()))[1 + group :: NEW_CLASS_GROUPS]:
        try:
            check_new_class(row, tmp_path / str(index), spy, sources)
        except Exception as error:
            error.add_note(f"row {index}: {row}")
            raise


@pytest.mark.slow
@pytest.mark.parametrize(
    "options",
    [
        {"strategy": "scaffold"},
        {"strategy": "fedadam"},
        {"privacy": "secure-aggregation"},
        {"codec": "int8", "codec_settings": {"down": "int8"}},
        {"strategy": "scaffold", "buffer": 2},
    ],
)
def test_frozen_layers_travel_only_in_the_rounds_in_which_their_file_does_not_arrive(
    options, tmp_path, spy, monkeypatch
):
    def train_without_file(rounds, folder):
        run = spec.default_spec()
        run.MergeFrom(RunSpec(preset="tiny", workers=3, rounds=4, local_steps=1, late_layers=1, warm_up=1, **options))
        calls = itertools.count(2)
        monkeypatch.setattr(Workers, "can_deliver", lambda *_: next(calls) not in rounds)
        return train(new_run(folder / "runs" / "pairs", run), folder, spy)

    mixed = train_without_file({3}, tmp_path / "mixed")
    trainings = [reply for reply in mixed.replies if reply.kind == "train"]
    assert {reply.round for reply in trainings if EARLY_LAYERS not in reply.config} == {1, 3}
    if "codec" not in options and "buffer" not in options:
        whole = train_without_file({2, 3, 4}, tmp_path / "whole")
        np.testing.assert_equal(mixed.checkpoints[4].model, whole.checkpoints[4].model)

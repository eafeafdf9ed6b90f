"""Whatever happens to a run, users get a usable model, which has lost no class silently and which the summary scores.

Seeds draw a run's stages, and then stops, crashes, resumes and absences. Only the last worker has the class `right`.
"""

import contextlib
import random
import shutil

import numpy as np
import pytest
from support.families import describe_run
from support.folders import write_folder, write_image, write_parts
from support.standing import create_grid

from neurofed import flower
from neurofed.errors import CheckpointError, StoppedError, UnfinishedModelError
from neurofed.options.plan import read_plan
from neurofed.report.data import report_data
from neurofed.v1.control_pb2 import RunSpec
from server.flower_runtime.app import new_run, run_app
from server.flower_runtime.grid import ObservedGrid
from server.runs.run import Run
from server.stored_run import StoredRun
from workloads import registry
from workloads.own_data import OwnData, list_examples
from workloads.training.parameters import load_state

pytestmark = pytest.mark.slow
WORKERS, LAST_NODE, ROUNDS = 4, 5, 4
ABSENCES = ("away", "forgotten", "quarantined", "removed")
FAULTS = ("stop", "stop", "two stops", "crash", *ABSENCES)
CONTINUAL = {"every_s": 1, "burst": 2}
RUNS = [
    ("last sums", {}),
    ("fine-tuned", {**CONTINUAL, "max_drop": 0.05}),
    ("fine-tuned", {}),
    ("plain", {"max_drop": 0.05}),
    ("fine-tuned", {"max_drop": 0.05}),
    ("fine-tuned", CONTINUAL),
    ("pretrained", {**CONTINUAL, "max_drop": 0.05}),
    ("pretrained", {}),
    ("plain", CONTINUAL),
    ("plain", {}),
]
CI_SEEDS, SEEDS = 3, 40


def describe(kind, folder, options):
    write_parts(folder / "parts", write_image, [6] * WORKERS)
    write_folder(folder / "test", write_image, 4, 4, seed=99)
    for path in list(folder.glob("parts/worker-[012]/*/right")):
        shutil.rmtree(path)
    is_pretrained = kind in ("fine-tuned", "pretrained")
    run = describe_run(f"image-classification {kind if is_pretrained else 'from-scratch'}", folder)
    run.settings.update({"size": "16", "stages": "2"} if is_pretrained else {})
    run.settings.update({"last_sums": "true"} if kind == "last sums" else {})
    run.MergeFrom(RunSpec(workers=WORKERS, rounds=ROUNDS, local_steps=1, join_timeout_s=0.01, **options))
    run.trace = False
    return run


def spoil(records):
    records["arrays"] = flower.to_record({"no such tensor": np.zeros(1, np.float32)})
    return records


class Federation:
    def __init__(self, folder, options):
        self.folder, self.tests = folder, {options.data: folder / "test"}
        with contextlib.closing(new_run(folder / "run", options, self.tests).log) as log:
            self.snapshot = log.snapshot()
        self.grid = create_grid(workers=WORKERS)
        self.everyone = dict(self.grid.apps)
        self.forgotten, self.removed = set(), set()
        for node in self.everyone:
            own = {"data-own": f"{folder}/parts/worker-{node - 2}", "state-dir": f"{folder}/state-{node}"}
            self.grid.configs[node] = own | {"trust-aggregator": True}

    def resume(self, fault="", exchange=-1, node=LAST_NODE):
        """Train until the run ends. The fault comes before an exchange of messages."""
        run = Run(self.folder / "run", self.tests)
        run.resume(training=False)
        flower.set_identity(1, flower.SERVER_NODE_ID)
        observed = ObservedGrid(self.grid, run.log.emit)
        observed.list_removed = self.removed.intersection
        observed.list_unlisted = lambda names: set(names) & (self.removed | self.forgotten)
        send, countdown = observed.send_and_receive, iter(range(exchange, -1, -1))

        def send_after_fault(messages, **options):
            if next(countdown, None) == 0:
                self._inject(run, fault, node)
            if fault == "two stops" and run.is_finishing:
                run.stop()
            if run.stopping:
                raise StoppedError("the run was stopped")
            return send([one for one in messages if one.metadata.dst_node_id in self.grid.apps], **options)

        observed.send_and_receive = send_after_fault
        with contextlib.closing(run.log), contextlib.suppress(KeyboardInterrupt):
            run.train_with(lambda: run_app(run.services, observed, run.snapshot.spec, 1))
        self.snapshot = run.snapshot

    def _inject(self, run, fault, node):
        if fault == "crash":
            raise KeyboardInterrupt
        if fault == "quarantined":
            self.grid.changes["train", node] = spoil
        elif fault in ABSENCES:
            self.grid.apps.pop(node, None)
            {"forgotten": self.forgotten, "removed": self.removed}.get(fault, set()).add(f"board-{node}")
        else:
            run.stop()

    def repair(self, *, removes_quarantined=False):
        """All workers return, unless they are removed."""
        if removes_quarantined:
            self.removed.update(worker.name for worker in self.snapshot.workers if worker.quarantined)
        self.forgotten.clear()
        self.grid.changes.clear()
        self.grid.apps = {node: app for node, app in self.everyone.items() if f"board-{node}" not in self.removed}

    def check(self):
        snapshot, stored = self.snapshot, StoredRun(self.folder / "run")
        report = report_data(snapshot)
        warnings = {one["kind"]: one["text"] for one in report["warnings"]}
        assert snapshot.exit_code in (0, StoppedError.exit_code, UnfinishedModelError.exit_code), snapshot.reason
        try:
            kept = stored.load_checkpoint()
        except CheckpointError:
            assert report["state"] != "completed"
            assert not read_plan(snapshot).has_trained_start or not stored.find_checkpoint()
            return
        assert kept.is_finished
        assert kept.model_round == snapshot.model_round
        heads = [array for name, array in kept.model.items() if name.endswith("weight") and len(array) == 2]
        if not all(row.any() for head in heads for row in head):  # sums without a class give it a row of zeros
            lacks_from_start = "board-5" in " ".join(n for n in snapshot.notes if n.startswith("round 0: the totals"))
            assert "right" in warnings.get("lost-classes", "") or (lacks_from_start and "partial-sums" in warnings)
        if snapshot.scored_round or snapshot.initial_metrics:
            by_round = {0: snapshot.initial_metrics, **{view.round: view.metrics for view in snapshot.rounds}}
            assert snapshot.scored_round == kept.model_round
            assert by_round[snapshot.scored_round]["loss"] == self._compute_loss(kept)

    def _compute_loss(self, checkpoint):
        run = self.snapshot.spec
        settings = registry.read_settings(run)
        task = registry.load(run.workload).prepare(settings, run.seed)
        task.use_own_data(OwnData(self.folder / "test", list_examples(self.folder / "test", settings.takes)))
        load_state(network := task.build_model(), checkpoint.model)
        return task.evaluate(network)["loss"]


@pytest.mark.parametrize("seed", [pytest.param(n, marks=[pytest.mark.drill] * (n >= CI_SEEDS)) for n in range(SEEDS)])
def test_the_kept_model_is_usable_whole_and_scored(seed, tmp_path, monkeypatch):
    rng = random.Random(seed)
    # One step makes no model worse
    monkeypatch.setattr("server.choice.trials.find_failed", lambda trials: rng.choice([None, trials[0]]))
    kind, options = RUNS[seed % len(RUNS)]
    federation = Federation(tmp_path, describe(kind, tmp_path, options))
    for step in range(5):
        fault = rng.choice(FAULTS)
        first_exchange = 14 if not step and kind in ("fine-tuned", "pretrained") else 1  # mostly after the first sums
        node = rng.choice([LAST_NODE, LAST_NODE, 2])
        is_damaged = federation.removed or any(w.quarantined for w in federation.snapshot.workers)
        federation.resume(
            "stop" if is_damaged and fault in ABSENCES else fault, first_exchange + rng.randrange(6), node
        )
        federation.check()
        federation.repair()
    federation.repair(removes_quarantined=True)
    federation.resume()
    federation.check()
    assert report_data(federation.snapshot)["state"] == "completed"
    assert not federation.snapshot.unfinished_round

"""`--privacy dp-examples` with the real apps: the noise in the totals, the workers' own checks, and their budgets."""

import html
import json
import shutil

import numpy as np
import pytest
from click.testing import CliRunner
from flwr.app import ConfigRecord, Message, RecordDict
from support.apps import AppGrid
from support.backbones import write_tiny_resnet
from support.golden_lists import check_json_keys
from support.pictures import pictures

from neurofed import flower, metrics
from neurofed.api import trained_model
from neurofed.cli import cli
from neurofed.errors import ConfigError, PrivateError
from neurofed.events.summary import is_finished
from neurofed.options import spec
from neurofed.privacy.guarantee import SENSITIVITY, Guarantee, compute_allowance, compute_spent_epsilon
from neurofed.report.lines import format_round
from neurofed.storage.run_folder import SPENDING_FILE
from neurofed.transport.record_names import CONFIG, NOISE, NOISY_SUM, SUMS_QUERY
from neurofed.v1.control_pb2 import RunSpec, RunState
from server.flower_runtime.app import new_run, run_app
from server.flower_runtime.grid import ObservedGrid
from server.privacy.private_strategy import PrivateStrategy
from server.runs import validation
from server.runs.run import Run
from server.web.json_views import run_view
from worker.client_app import build_app
from worker.data.own_data import OwnFolder
from worker.privacy.budget import BUDGET, Budget
from worker.state import StateStore
from workloads.own_data import Layout
from workloads.prediction import model_file

NODES, SUM = range(2, 7), f"train.{NOISY_SUM}"


def describe_run(epsilon=3, backbone="tiny.safetensors", **options):
    run = spec.default_spec()
    run.MergeFrom(RunSpec(workload="image-classification", preset="pretrained", data="own", privacy="dp-examples"))
    run.settings.update({"backbone": str(backbone), "size": "16", "classes": "blue,red"})
    run.privacy_settings["epsilon"], run.rounds = str(epsilon), 2
    run.MergeFrom(RunSpec(**options))
    return run


class Boards(AppGrid):
    """Five workers with folders and states of their own. `edit` changes each task before it is sent."""

    def __init__(self, folder, edit=lambda _task: None, budget=None, **faults):
        super().__init__(dict.fromkeys(NODES, build_app()), **faults)
        self.folder, self.edit, self.sigmas = folder, edit, []
        for node in NODES:
            self.configs[node] = {"state-dir": f"{folder}/state-{node}", "data-own": f"{folder}/data-{node}"}
            self.configs[node] |= {BUDGET: budget} if budget else {}
            if not (folder / f"data-{node}").exists():
                pictures(folder / f"data-{node}", "blue red", node, seed=node)

    def send_and_receive(self, asked, *, timeout=None):
        for task in (asked := list(asked)):
            self.edit(task)
        self.sigmas += [task.content[CONFIG][NOISE] for task in asked[:1] if task.metadata.message_type == SUM]
        return super().send_and_receive(asked)

    def start(self, name="run", tests=None, **options):
        backbone = write_tiny_resnet(self.folder / "tiny.safetensors")
        return self.train(new_run(self.folder / name, describe_run(backbone=backbone, **options), tests or {}))

    def resume(self, name="run"):
        run = Run(self.folder / name)
        run.resume(training=False)
        return self.train(run)

    def train(self, run):
        for config in self.configs.values():
            config["run-id"] = run.run_id
        run.train_with(lambda: run_app(run.services, ObservedGrid(self, run.log.emit), run.snapshot.spec, 1))
        return run.snapshot

    def read_epsilons(self):
        return [Budget(self.folder / f"state-{node}", "own").summarize()["epsilon"] for node in NODES]

    def count(self, kind):
        return sum(seen == kind for seen, _, _ in self.seen)


@pytest.mark.slow
def test_with_a_worker_lost_the_totals_have_the_noise_of_epsilon(tmp_path, monkeypatch):
    totals, release = [], PrivateStrategy._release
    monkeypatch.setattr(PrivateStrategy, "_release", lambda *given: totals.append(release(*given)) or totals[-1])
    boards = Boards(tmp_path, fails={(SUM, NODES[0])})
    done = boards.start(epsilon=0.5, rounds=20)  # so much noise that the examples hardly count
    assert [view.updates for view in done.rounds] == [4] * 20
    gradients = np.concatenate([total.values.ravel() for total in totals[-20:]])
    assert gradients.std() == pytest.approx(2 * boards.sigmas[-1] / SENSITIVITY, rel=0.08)  # 5 standard errors
    assert compute_spent_epsilon(sum(total.noise**-2 for total in totals), 1e-5) == pytest.approx(0.5, rel=1e-4)
    assert boards.read_epsilons() == pytest.approx([done.rounds[-1].train_metrics[metrics.EPSILON]] * 5)
    assert 0.4999 < max(boards.read_epsilons()) <= 0.5


@pytest.mark.slow
def test_a_run_learns_names_its_unit_and_reports_the_same_of_any_folder(tmp_path):
    pictures(tmp_path / "data-2", "white", 3)  # this worker has no example of the run's classes
    for path in pictures(tmp_path / "data-3", "blue red", 30).glob("blue/0-00?.png"):
        (path.parent / "ann").mkdir(exist_ok=True)
        path.rename(path.parent / "ann" / path.name)
    (tmp_path / "data-3/red/broken.png").write_bytes(b"no picture")
    boards = Boards(tmp_path)
    done = boards.start(epsilon=100, rounds=4, tests={"own": pictures(tmp_path / "test", "blue red", 10, seed=9)})
    assert done.rounds[-1].metrics[metrics.ACCURACY] >= 0.9
    for view in done.rounds:
        assert [worker.metrics for worker in view.workers] == [view.workers[0].metrics] * 5
        assert min(view.workers[0].metrics[f"{metrics.ENERGY_J}/{part}"] for part in ("fp/dram", "wg/add")) > 0
        assert (metrics.BACKBONE_J in view.workers[0].metrics) == (view.round == 1)
    assert {kind for kind, _, _ in boards.seen} == {SUM, "query.prepare"} | {
        f"query.secagg_{step}" for step in ("keys", "letters", "shares")
    }
    trained_model.write(trained_model.load_from_run("run", tmp_path), tmp_path / "model.safetensors")
    promise = json.loads((tmp_path / "run/report.json").read_text())["guarantee"]
    assert (promise["epsilon"], promise["unit"], promise["lost_or_colluding"]) == (100, "group", 1)
    assert model_file.read(tmp_path / "model.safetensors").guarantee == promise
    assert run_view(done, {})["guarantee"] == promise
    assert promise["meaning"] in html.unescape((tmp_path / "run/report.html").read_text())


@pytest.mark.slow
def test_rounds_without_test_data_have_a_line_and_the_promise_has_plain_numbers(tmp_path):
    done = Boards(tmp_path).start(epsilon=8, rounds=2)
    lines = [format_round(done, view) for view in done.rounds if is_finished(view)]
    assert [line.partition(",")[0] for line in lines] == ["round 1/2: not scored", "round 2/2: not scored"]
    promise = Guarantee(8, 1e-5, 3, 3, 3).describe(groups=False)
    assert "at most 2,981 times" in promise["meaning"]
    assert "none of the 3 workers" in promise["condition"]


def test_a_group_is_one_unit_across_classes_and_no_file_depends_on_another(tmp_path):
    for path in ("blue/1.png", "red/1.png", "blue/ann/1.png", "red/ann/2.png", *(f"red/{n}.png" for n in range(2, 40))):
        (tmp_path / "own" / path).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "own" / path).write_text(path)
    folder = OwnFolder("own", {"data-own": str(tmp_path / "own")})
    own, has_groups = folder.load_units(Layout(("images",)), StateStore(tmp_path / "state"), "run")
    assert (len(own.train), len({example.unit for example in own.train}), has_groups) == (42, 41, True)


@pytest.mark.slow
@pytest.mark.parametrize("failing_round", [1, 3])
def test_too_few_workers_reveal_nothing_and_the_resumed_run_keeps_its_epsilon(tmp_path, failing_round):
    def lose_two(task):
        if task.content[CONFIG]["server-round"] == failing_round and task.metadata.message_type == SUM:
            boards.fails, boards.seen = {(SUM, node) for node in NODES[:2]}, []

    boards = Boards(tmp_path, lose_two, budget=3)
    assert "needs 4 workers, but has 3" in boards.start(rounds=3).reason
    assert (boards.count(SUM), boards.count("query.secagg_shares")) == (5, 0)
    done = Boards(tmp_path, budget=3).resume()
    assert done.state == RunState.RUN_STATE_COMPLETED
    assert ("keeps the model" in done.notes[-1]) == (failing_round == 3)
    assert boards.read_epsilons() == pytest.approx([done.rounds[-1].train_metrics[metrics.EPSILON]] * 5)
    assert 2.999 < max(boards.read_epsilons()) <= 3
    shutil.rmtree(tmp_path / "run/checkpoints")
    (tmp_path / "run" / SPENDING_FILE).unlink()  # the aggregator has lost all, but the workers have not
    assert "would exceed the run's epsilon of 3" in Boards(tmp_path).resume().reason


@pytest.mark.slow
@pytest.mark.parametrize(
    ("entry", "value", "says"),
    [
        (NOISE, 0, "expected a whole number from 64"),
        (NOISE, 1000, "would exceed the run's epsilon"),
        ("secagg_threshold", 3, "expected a sum of 4 to 5 workers"),
        ("privacy", "none", "expected a run with --privacy dp-examples"),
    ],
)
def test_workers_refuse_less_than_the_run_promises(tmp_path, entry, value, says):
    def weaken(task):
        if entry in task.content[CONFIG]:
            task.content[CONFIG][entry] = value

    boards = Boards(tmp_path, weaken)
    assert says in boards.start().reason
    assert (boards.count(SUM), boards.read_epsilons()) == (0, [0] * 5)


@pytest.mark.slow
def test_a_budget_adds_up_runs_and_refuses_one_that_would_exceed_it(tmp_path):
    for name in ("first", "privacy"):
        assert Boards(tmp_path, budget=3).start(name, epsilon=2).state == RunState.RUN_STATE_COMPLETED
    shutil.rmtree(tmp_path / "first")  # a new run with an old name is no old run
    boards = Boards(tmp_path, budget=3)
    assert "to epsilon 3.72, but this worker's privacy budget is 3" in boards.start("first", epsilon=2).reason
    shown = CliRunner().invoke(cli, ["worker", "budget", "--state-dir", f"{tmp_path}/state-2", "--json"])
    check_json_keys("worker budget", shown.stdout)
    both = pytest.approx(compute_spent_epsilon(2 * compute_allowance(2, 1e-5), 1e-5), rel=1e-4)
    assert json.loads(shown.stdout) == [{"data": "own", "epsilon": both, "delta": 1e-5, "runs": 2}]
    assert not boards.seen


@pytest.mark.parametrize("kind", ["train", "evaluate", SUMS_QUERY])
@pytest.mark.parametrize(("options", "budget"), [({}, None), ({"privacy": "secure-aggregation"}, 3)])
def test_no_exact_task_is_done_under_this_privacy_or_with_a_budget(tmp_path, kind, options, budget):
    boards, run = Boards(tmp_path, budget=budget), describe_run(**options)
    task = Message(RecordDict({CONFIG: ConfigRecord(spec.to_task_config(run))}), NODES[0], kind)
    (reply,) = boards.send_and_receive([task])
    assert "--privacy dp-examples" in flower.get_failure_reason(reply)


@pytest.mark.parametrize("damage", [lambda _: b"", lambda data: data[:-9], lambda data: data.replace(b"0.0", b"0.1")])
def test_a_damaged_record_refuses_and_stays(tmp_path, damage):
    budget, promise = Budget(tmp_path, "own"), Guarantee(3, 1e-5, 5, 4, 4)
    budget.spend("run", promise, promise.choose_sigma(0.05))
    budget.record.path.write_bytes(damaged := damage(budget.record.path.read_bytes()))
    with pytest.raises(PrivateError, match="damaged"):
        budget.spend("other", promise, SENSITIVITY * 10)
    assert budget.record.path.read_bytes() == damaged


@pytest.mark.slow
def test_nothing_is_sent_if_the_spending_cannot_be_written(tmp_path):
    boards = Boards(tmp_path)
    for node in NODES:
        (tmp_path / f"state-{node}/_privacy/own.lock").mkdir(parents=True)
    assert "unwritable" in boards.start().reason
    assert boards.count(SUM) == 0


def test_a_budget_tells_only_the_name_of_the_data():
    done = CliRunner().invoke(cli, ["worker", "join", "127.0.0.1:0", "--privacy-budget=3", "--data-tells=size"])
    assert "cannot cover --data-tells size" in f"{done.output}{done.exception}"


@pytest.mark.parametrize(
    ("options", "says"),
    [
        ({"epsilon": 0}, "add --set privacy.epsilon=3"),
        ({"epsilon": 0.1, "rounds": 10_000}, "more noise than a sum can have"),
        ({"workers": 2}, "3 workers or more"),
        ({"privacy_settings": {"threshold": "3"}}, "expected 4 to 5"),
        ({"privacy_settings": {"colluding": "4"}}, "expected 0 to 3"),
        ({"settings": {"classes": ""}}, "names of the classes"),
        ({"settings": {"train_stages": "1"}}, "only the head of a frozen backbone"),
        ({"every_s": 5.0}, "rounds of one training"),
    ],
)
def test_what_cannot_be_covered_is_refused_with_its_reason(options, says):
    validation.check(describe_run())
    with pytest.raises(ConfigError, match=says):
        validation.check(describe_run(**options))

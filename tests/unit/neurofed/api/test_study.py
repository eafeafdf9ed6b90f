"""`neurofed.study`, its table and its figures. `e2e/test_study.py` kills a study."""

import shutil
import statistics
import subprocess
import threading
from xml.etree import ElementTree

import pytest
import torch
from flwr.serverapp.strategy import FedAvg
from support.common import need_program
from torch import nn
from torch.utils.data import TensorDataset

import neurofed
from neuro_engine.layers import Readout, SpikingLinear
from neurofed.api.studies.results import compare_stored_runs
from neurofed.errors import ConfigError, RunError, RunStateError
from neurofed.report.seed_latex import format_latex
from neurofed.report.seed_tables import format_text

pytestmark = pytest.mark.slow

INPUTS = torch.rand(120, 4, 8, generator=torch.Generator().manual_seed(0))
LABELS = INPUTS.sum(1)[:, :3].argmax(1)
TRAIN, TEST = TensorDataset(INPUTS[:90], LABELS[:90]), TensorDataset(INPUTS[90:], LABELS[90:])
SHARED = {"workers": 3, "rounds": 3, "partition": "dirichlet", "lr": 0.05, "progress": False}
LISTS = {"strategy": ["fedavg", "scaffold"], "seed": range(2)}


def create_net():
    return nn.Sequential(SpikingLinear(8, 16), Readout(16, 3))


@pytest.fixture(scope="module")
def done(tmp_path_factory):
    out = tmp_path_factory.mktemp("runs")
    return neurofed.study(create_net, TRAIN, TEST, **SHARED, **LISTS, score_every=2, out=out, run_id="s", processes=2)


def test_a_run_in_another_process_has_the_bits_of_a_single_run(done, tmp_path):
    single = neurofed.federate(create_net, TRAIN, TEST, **SHARED, strategy="scaffold", seed=1, out=tmp_path)
    last = done.runs[-1]
    assert last.run_id == "s-scaffold-seed1"
    assert [row["model_sha256"] for row in last.rounds] == [row["model_sha256"] for row in single.rounds]
    assert [row["accuracy"] for row in last.rounds] == [None, *(row["accuracy"] for row in single.rounds[1:])]
    torch.testing.assert_close(last.model().state_dict(), single.model().state_dict(), rtol=0, atol=0)
    assert not list(done.folder.glob(".*")), "the copy of the Datasets is deleted"


def test_the_table_has_the_costs_in_which_rules_differ(done):
    fedavg, scaffold = done.table
    reports = [run.report for run in done.runs[:2]]
    assert fedavg["accuracy_std"] == statistics.stdev(report["final"]["accuracy"] for report in reports)
    assert scaffold["link_j_mean"] > 1.2 * fedavg["link_j_mean"]
    assert fedavg["total_j_mean"] == pytest.approx(fedavg["energy_j_mean"] + fedavg["link_j_mean"])
    assert "energy of the chips and links" in (done.folder / "costs.svg").read_text()
    assert fedavg["prediction_j_mean"] == statistics.mean(one["operation_energy"]["energy_j"] for one in reports)
    assert f"{100 * fedavg['prediction_spike_rate_mean']:.1f} ± " in str(done)


def test_the_firing_rate_is_that_of_the_test_examples(done):
    run = done.runs[0]
    network = run.load_into(create_net()).eval()
    with torch.no_grad():
        spikes = network[0](INPUTS[90:].transpose(0, 1))
    assert run.report["operation_energy"]["spike_rate"] == pytest.approx(spikes.float().mean().item(), abs=0.005)


def test_the_figures_have_the_scored_rounds_and_all_examples(done):
    assert [point["round"] for point in done.comparison["groups"][0]["curve"]] == [0, 2, 3]
    bands = ElementTree.parse(done.folder / "curves.svg").findall(".//{*}polygon")
    assert [len(band.get("points").split()) for band in bands] == [6, 6]
    clients = done.runs[0].report["client_classes"]["clients"]
    counts = torch.tensor([client["examples"] for client in clients])
    assert counts.sum(0).tolist() == LABELS[:90].bincount().tolist()
    assert sorted(counts.sum(1).tolist()) == sorted(one["examples"] for one in done.runs[0].rounds[0]["workers"])
    cells = ElementTree.parse(done.folder / "classes.svg").findall(".//{*}rect/{*}title")
    assert sum(int(cell.text.split()[-1]) for cell in cells) == 90, "both rules share one panel"


def test_a_target_that_a_seed_misses_has_no_mean(done):
    out = done.folder.parent
    assert [group["mean"]["target_round"] for group in compare_stored_runs(out, ["s"], 0.0)["groups"]] == [2, 2]
    missed = compare_stored_runs(out, ["s"], 1.0)
    assert [group["mean"]["target_round"] for group in missed["groups"]] == [None, None]
    assert "2 of 2 runs did not reach the target" in format_text(missed)
    with pytest.raises(ConfigError, match="from 0 to 1"):
        compare_stored_runs(out, ["s"], 80)


def test_latex_compiles_with_any_name(done, tmp_path):
    need_program("pdflatex")
    data = compare_stored_runs(done.folder.parent, ["s"], 1.0)
    data["groups"][1]["settings"]["strategy"] = "[a]_b & 5% #1 ${x}^~ \\input{none} <é|漢>\n\n"
    page = rf"\documentclass{{article}}\usepackage{{booktabs}}\begin{{document}}{format_latex(data)}\end{{document}}"
    (tmp_path / "paper.tex").write_text(page)
    command = ["pdflatex", "-halt-on-error", "-interaction=nonstopmode", "paper.tex"]
    compiled = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert compiled.returncode == 0, compiled.stdout


def test_a_study_trains_only_what_is_new_and_refuses_what_has_changed(done, tmp_path):
    shutil.copytree(done.folder.parent, tmp_path, dirs_exist_ok=True)
    options = SHARED | LISTS | {"score_every": 2, "out": tmp_path, "run_id": "s", "processes": 1}
    longer = neurofed.study(create_net, TRAIN, TEST, **options | {"seed": [0, 1, 2]})
    assert [row["seeds"] for row in longer.table] == [3, 3]
    assert longer.runs[0].report["events"] == done.runs[0].report["events"]
    with pytest.raises(RunStateError, match=r"its lr was 0\.05, not 0\.1"):
        neurofed.study(create_net, TRAIN, TEST, **options | {"lr": 0.1})
    with pytest.raises(RunStateError, match="digest of the data"):
        neurofed.study(create_net, TRAIN, (1 - INPUTS[90:], LABELS[90:]), **options)
    with pytest.raises(RunStateError, match="its first argument was create_net"):
        neurofed.study(lambda: nn.Sequential(SpikingLinear(8, 4), Readout(4, 3)), TRAIN, TEST, **options)


def test_only_runs_on_the_same_examples_are_averaged(tmp_path):
    options = SHARED | {"rounds": 1, "out": tmp_path}
    neurofed.federate(create_net, TRAIN, TEST, **options, run_id="a")
    neurofed.federate(create_net, (INPUTS[30:], LABELS[30:]), (INPUTS[:30], LABELS[:30]), **options, seed=1, run_id="b")
    neurofed.federate(create_net, (1 - INPUTS[:90], LABELS[:90]), TEST, **options, seed=2, run_id="c")
    data = compare_stored_runs(tmp_path, ["a", "b", "c"])
    assert [group["runs"] for group in data["groups"]] == [["a", "b"], ["c"]]
    assert "The runs have different data" in format_text(data)
    assert "The runs have different data" in format_latex(data)


class FailsOnce:
    """Its class is the same in the next call, which then continues the run."""

    has_failed = False

    def aggregate(self, _model, updates):
        if not FailsOnce.has_failed:
            FailsOnce.has_failed = True
            raise ValueError("not today")
        return updates[0].model


def test_a_failed_run_ends_no_other_and_continues_in_the_next_call(tmp_path):
    options = SHARED | {"strategy": [FailsOnce(), FedAvg(fraction_evaluate=0.0)], "out": tmp_path, "processes": 1}
    with pytest.raises(RunError, match=r"1 of the 2 runs .*not today"), pytest.warns(UserWarning, match="not today"):
        neurofed.study(create_net, TRAIN, TEST, **options)
    study = neurofed.study(create_net, TRAIN, TEST, **options)
    assert [run.state for run in study.runs] == ["completed"] * 2
    assert len(list(tmp_path.glob("*.study"))) == 1


def test_what_cannot_be_pickled_trains_in_this_process(tmp_path):
    lock = threading.Lock()

    def loss(scores, targets):
        with lock:
            return nn.functional.cross_entropy(scores, targets)

    with pytest.warns(UserWarning, match="one by one"):
        study = neurofed.study(create_net, TRAIN, TEST, **SHARED, loss=loss, seed=[0, 1], out=tmp_path, processes=2)
    assert study.table[0]["seeds"] == 2


@pytest.mark.parametrize(
    ("function", "options", "words"),
    [
        (neurofed.federate, {"strategy": "fedprox", "mu": 0.1}, "pass settings={'strategy.mu': 0.1}"),
        (neurofed.federate, {"learning_rate": 0.1}, "did you mean 'lr'?"),
        (neurofed.federate, {"seed": [0, 1]}, "neurofed.study"),
        (neurofed.study, {"seeds": [0, 1]}, "study has no option 'seeds': did you mean 'seed'?"),
        (neurofed.study, {"lr": [0.1, -1.0]}, "setting 'lr'"),
        (neurofed.study, {"strategy": []}, "the list is empty"),
    ],
)
def test_a_wrong_option_is_refused_with_advice_in_python(function, options, words, tmp_path):
    with pytest.raises(ConfigError) as raised:
        function(create_net, TRAIN, TEST, out=tmp_path / "runs", **options)
    assert words in str(raised.value)
    assert not (tmp_path / "runs").exists()


def test_a_named_workload_is_advised_to_pass_a_setting(tmp_path):
    with pytest.raises(ConfigError, match=r"pass settings=\{'workload\.lr': 0\.1\}"):
        neurofed.study("image-classification", lr=[0.1, 0.2], out=tmp_path)

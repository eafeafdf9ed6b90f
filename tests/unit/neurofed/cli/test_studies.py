"""Options with lists. `property/test_option_pairs.py` lets a study meet the other options of a run."""

import json

import pytest
from click.testing import CliRunner
from support.processes import run

from neurofed.api.studies.conduct import Machine
from neurofed.cli import cli, studies

TINY = "--workload image-classification --preset tiny"


@pytest.mark.parametrize("command", ["run", "simulate"])
@pytest.mark.parametrize(
    ("options", "words"),
    [
        ("--seed 0,x", "'x' is not a valid integer"),
        ("--seed 0,", "has an empty value"),
        ("--seed 0,1,0", "0 is given twice"),
        ("--seed 0,-1", "seed"),
        ("--seed 0,1 --resume r", "cannot be used with --resume"),
        ("--seed 0,1 --every-s 5", "cannot be used with --every-s"),
        ("--seed 0,1 --new-examples 5", "cannot be used with --new-examples"),
        ("--seed 0,1 --run-id taken", "'taken-seed1' already exists"),
        ("seeds.toml --run-id taken", "'taken-seed1' already exists"),
        (f"{TINY} --strategy fedavg,fedprocs", "did you mean 'fedprox'"),
        (f"{TINY} --strategy fedavg,scaffold --set strategy.mu=1", "unknown setting 'mu'"),
        (f"{TINY} --set workload.lr=0.1,-1", "setting 'lr'"),
        ("--mu 0.1", "use --set strategy.mu=VALUE"),
        ("--learning-rate 0.1", "use --set workload.lr=VALUE"),
    ],
)
def test_a_wrong_study_is_refused_before_its_first_run(command, options, words, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "seeds.toml").write_text("seed = [0, 1]")
    (tmp_path / "runs/taken-seed1").mkdir(parents=True)
    (tmp_path / "runs/taken-seed1/events.jsonl").touch()
    result = CliRunner().invoke(cli, [command, *options.split()])
    assert result.exit_code
    assert words in f"{result.output}{result.exception}"
    assert [path.name for path in (tmp_path / "runs").iterdir()] == ["taken-seed1"]


@pytest.mark.parametrize(
    ("options", "variants"),
    [
        ("--strategy fedavg,fedprox --set strategy.mu=0.1,1", "fedavg fedprox-mu0.1 fedprox-mu1"),
        ("--codec int8,top-k --set codec.fraction=0.1,0.2", "int8 top-k-fraction0.1 top-k-fraction0.2"),
        ("--set workload.partition=iid,dirichlet --set workload.alpha=1,2", "iid dirichlet-alpha1 dirichlet-alpha2"),
        ("--clients 4,8 --set workload.classes=a,b --chip core20_28nm,single_core", "clients4 clients8"),
        ("--set workload.augment=true,false --set workload.folder=a,b", "augmenttrue augmentfalse"),
        ("lists.toml", "single_core-lr_drops1_2 single_core-lr_drops3 core20_28nm-lr_drops1_2 core20_28nm-lr_drops3"),
        ("lists.toml --set workload.lr-drops=5,6", "single_core core20_28nm"),
        ("--set workload.model=vgg9,VGG9", "v1-vgg9 v2-VGG9"),
    ],
)
def test_each_combination_is_one_run(options, variants, tmp_path, monkeypatch):
    from neurofed.api.studies.combinations import list_combinations

    monkeypatch.chdir(tmp_path)
    (tmp_path / "lists.toml").write_text('chip = ["single_core", "core20_28nm"]\n[settings]\nlr_drops = ["1,2", "3"]')
    found = []
    monkeypatch.setattr(studies, "_train_study", lambda lists, _: found.extend(list_combinations(lists)))
    result = CliRunner().invoke(cli, ["simulate", *TINY.split(), "--seed=3,1", *options.split()])
    assert not result.exit_code, result.exception
    assert [one.label for one in found] == [f"{name}-seed{seed}" for name in variants.split() for seed in (3, 1)]


def test_the_runs_divide_the_processes():
    assert [Machine(8).divide(runs) for runs in (1, 3, 20)] == [(1, 8), (3, 2), (8, 1)]
    with_gpus = Machine(8, ("cuda:0", "cuda:1", "cuda:0"))
    assert (with_gpus.divide(20), with_gpus.list_devices(2)) == ((2, 4), ["cuda:0", "cuda:1"])


@pytest.mark.slow
def test_run_trains_each_seed_and_prints_their_means(tmp_path):
    options = "--preset tiny --workers 1 --rounds 1 --local-steps 1 --seed 3,1 --run-id study --http off"
    done = run("run", *options.split(), folder=tmp_path)
    assert done.returncode == 0, done.stderr
    reports = [json.loads((tmp_path / f"runs/study-seed{seed}/report.json").read_text()) for seed in (3, 1)]
    assert [report["seed"] for report in reports] == [3, 1]
    assert f"{50 * sum(report['final']['accuracy'] for report in reports):.1f} ± " in done.stdout

    again = run("run", *options.split(), "--json", folder=tmp_path)
    assert json.loads(again.stdout) == reports
    other = run("run", *options.split(), "--codec=int8", folder=tmp_path)
    assert "its codec was the default, not int8" in other.stderr
    compared = run("compare", *map(str, tmp_path.glob("runs/study*")), "--json", folder=tmp_path)
    assert sorted(one["seed"] for one in json.loads(compared.stdout)["runs"]) == [1, 3]

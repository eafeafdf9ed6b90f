"""`--seed` with a list. `property/test_option_pairs.py` lets it meet the other options of a run."""

import json

import pytest
from click.testing import CliRunner
from neurofed.cli.seeds import for_each_seed
from support.processes import run

from neurofed.cli import cli
from neurofed.cli.local_run import RunEnd


@pytest.mark.parametrize("command", ["run", "simulate"])
@pytest.mark.parametrize(
    ("options", "words"),
    [
        ("--seed 0,x", "a list such as 0,1,2"),
        ("--seed 0,1,0", "0 is given twice"),
        ("--seed 0,-1", "seed"),
        ("--seed 0,1 --resume r", "cannot be used with --resume"),
        ("--seed 0,1 --every-s 5", "cannot be used with --every-s"),
        ("--seed 0,1 --new-examples 5", "cannot be used with --new-examples"),
        ("--seed 0,1 --run-id taken", "'taken-seed1' already exists"),
        ("seeds.toml --run-id taken", "'taken-seed1' already exists"),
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


def test_a_run_that_does_not_complete_ends_the_study_and_names_the_seeds_that_are_left(tmp_path, capsys):
    command = for_each_seed(lambda seed, **_: RunEnd(7 if seed == 1 else 0, report=str(seed)))
    options = {"resume": None, "new_examples": 0, "every_s": 0, "privacy": "dp"}
    with pytest.raises(SystemExit, match="7"):
        command(seed=(0, 1, 2, 3), out=tmp_path, run_id="r", as_json=True, **options)
    printed = capsys.readouterr()
    assert json.loads(printed.out) == [0, 1]
    assert "--seed 2,3 --run-id r" in printed.err
    assert "its own epsilon" in printed.err


@pytest.mark.slow
def test_run_trains_each_seed_and_prints_their_means(tmp_path):
    options = "--preset tiny --workers 1 --rounds 1 --local-steps 1 --seed 3,1 --run-id study --http off"
    done = run("run", *options.split(), folder=tmp_path)
    assert done.returncode == 0, done.stderr
    reports = [json.loads((tmp_path / f"runs/study-seed{seed}/report.json").read_text()) for seed in (3, 1)]
    assert [report["seed"] for report in reports] == [3, 1]
    assert f"{50 * sum(report['final']['accuracy'] for report in reports):.1f} % ± " in done.stdout
    assert done.stdout.endswith("compare study-seed3 study-seed1 --plot study.svg\n")

"""The examples run as a user would run them."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
from support.common import need
from support.offline_ray import isolate, need_isolated_ray, prepare_offline_ray
from support.processes import run

EXAMPLES = Path(__file__).parents[3] / "examples"


def printed(name: str, folder: Path = EXAMPLES, packages: Path = EXAMPLES) -> list[str]:
    environment = {**os.environ, "PYTHONPATH": str(packages)}
    done = run(module=Path(name).stem, folder=folder, environment=environment)
    assert done.returncode == 0, done.stderr
    return done.stdout.splitlines()


@pytest.mark.slow
def test_plain_torch_loop_learns_the_digits() -> None:
    lines = printed("plain_torch_loop.py")
    accuracies = [float(a) for line in lines for a in re.findall(r"accuracy ([\d.]+)%", line)]
    assert len(accuracies) == len(lines) == 3
    assert accuracies[-1] > 85.0  # chance is 10


@pytest.mark.slow
def test_from_python_compares_two_codecs(tmp_path: Path) -> None:
    *rows, last = printed("from_python.py", tmp_path)
    dense, sparse = (re.fullmatch(r"(\S+) +accuracy ([\d.]+)%, ([\d,]+) bytes .* (\d+) µJ .*", row) for row in rows)
    assert dense
    assert sparse
    assert int(sparse[3].replace(",", "")) < int(dense[3].replace(",", "")) / 2
    assert len(list((tmp_path / "runs").glob("*/report.json"))) == 2
    assert re.fullmatch(r"(dense|top-k): images of the classes \[.+\] are taken for \[.+\]", last)


@pytest.mark.slow
def test_bill_of_a_step_adds_up() -> None:
    _, *rows, total = printed("bill_of_a_step.py")
    assert [row.split()[:2] for row in rows] == [
        [layer, engine] for layer in ("conv1", "conv2", "hidden", "readout") for engine in ("fp", "bp", "wg", "update")
    ]
    energy = re.search(r"step: ([\d.]+) µJ, ([\d,]+) cycles .* ([\d,]+) DRAM bytes", total)
    assert energy
    assert sum(float(row.split()[4]) for row in rows) == pytest.approx(float(energy[1]), abs=0.005 * (len(rows) + 1))
    assert sum(int(row.split()[-1].replace(",", "")) for row in rows) == int(energy[3].replace(",", ""))
    assert int(energy[2].replace(",", "")) > 0


def test_from_snntorch_agrees() -> None:
    need("snntorch", "interop")
    spikes, cost = printed("from_snntorch.py")
    assert re.fullmatch(r"spikes: snnTorch (\d+), NeuroFed \1, different 0", spikes)
    assert re.search(r"[\d.]+ µJ, [\d,]+ cycles, [\d,]+ DRAM bytes", cost)


def test_the_readmes_network_gets_a_complete_cost(tmp_path: Path) -> None:
    need("snntorch", "interop")
    readme = (EXAMPLES.parent / "README.md").read_text()
    (script,) = re.findall(r"```python\n(.*?)```", readme, re.DOTALL)
    (tmp_path / "own_network.py").write_text(script)
    text = "\n".join(printed("own_network.py", packages=tmp_path))
    assert "examples: 32, batches: 1, time steps: 8" in text
    assert "as in papers" in text
    assert "the cost includes 100 %" in text
    assert "not counted" not in text


def test_from_snntorch_says_what_it_needs(tmp_path: Path) -> None:
    (tmp_path / "snntorch.py").write_text("raise ModuleNotFoundError(name='snntorch')")
    with pytest.raises(AssertionError, match=r"needs snnTorch: run .*pip install .*\[interop\]'"):
        printed("from_snntorch.py", packages=tmp_path)


@pytest.mark.drill
@pytest.mark.slow
def test_the_notebook_runs_in_a_kernel_and_shows_table_and_curves(tmp_path: Path) -> None:
    nbclient, nbformat = need("nbclient", "ci-tools"), need("nbformat", "ci-tools")
    need("ipykernel", "ci-tools")
    need("snntorch", "interop")
    notebook = nbformat.reads((EXAMPLES / "alone_or_federated.ipynb").read_text().replace("rounds=15", "rounds=5"), 4)
    nbclient.NotebookClient(notebook, timeout=500).execute(cwd=str(tmp_path))
    outputs = [output for cell in notebook.cells for output in cell.get("outputs", ())]
    assert [output.text for output in outputs if output.get("name") == "stderr"] == []
    meter, cores, run = (output.data for output in outputs if "data" in output)
    assert "100 % of the module" in meter["text/html"]
    assert cores["image/svg+xml"].count('class="core"') == 32
    assert (run["text/html"].count("<svg"), run["text/html"].count("<table>")) == (3, 2)
    printed = "".join(output.text for output in outputs if "text" in output)
    assert re.findall(r"^round (\d)/5: accuracy", printed, re.M) == list("12345")
    assert re.search(r"the run: (\S+), the module: \1\n", printed)
    scores = {name: float(score) for name, score in re.findall(r"^([\w-]+): ([\d.]+)%$", printed, re.M)}
    assert scores["federated"] > max(scores[f"worker-{n}"] for n in range(3))


@pytest.mark.slow
@pytest.mark.drill
def test_a_stock_flower_app_trains_on_core_groups_in_flowers_simulation(tmp_path: Path) -> None:
    need_isolated_ray()
    command = isolate([sys.executable, str(EXAMPLES / "flower_app.py")], ends_all=True)
    environment = prepare_offline_ray(tmp_path)
    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    rounds = re.findall(r"^round \d: accuracy ([\d.]+)%, (\d+) µJ per client", done.stdout, re.M)
    assert len(rounds) == 3, done.stderr
    assert float(rounds[-1][0]) > 80.0  # chance is 10
    assert all(int(energy) > 0 for _, energy in rounds)

"""Accuracy and energy after a change of the workload `changing-world`, with three simulated clients.

All methods start from the same model, train one more round in the old world, which fills the replay memory, and then
five in the new one. The model from scratch trains as many rounds in all, on all images of both worlds.
"""

from __future__ import annotations

import contextlib
import io
import json
from collections.abc import Iterator, Sequence
from pathlib import Path
from statistics import mean

from support.results import Row, must

from neurofed.cli import cli
from neurofed.storage.run_folder import REPORT_FILE

CHANGES = ("camera", "light", "classes")
_SCRATCH, _NEVER, _REPLAY, _LATE = "from scratch", "never again", "replay", "replay, late layers"
_METHODS = {
    "plain": "",
    "towards the last model": "--strategy fedprox --set strategy.mu=1",
    "late layers": "--late-layers 2",
    _REPLAY: "--replay 100",
    _LATE: "--replay 100 --late-layers 2",
}
_RECOVERED = 0.95
_STEPS = 24
"""One pass over a client's digits. New classes have fewer images, and get the same number of steps."""


def _simulate_rounds(folder: Path, name: str, options: str) -> list[Row]:
    """The rounds of a run of `neurofed simulate`."""
    command = f"simulate --workload changing-world --clients 3 --processes 1 --json --run-id {name} {options}"
    with contextlib.redirect_stdout(io.StringIO()), contextlib.suppress(SystemExit):
        cli.main([*command.split(), "--out", str(folder)], standalone_mode=False)
    report = json.loads((folder / name / REPORT_FILE).read_text())
    assert report["state"] == "completed", report["reason"]
    return list(report["rounds"])


def _measure_rows(folder: Path, change: str, seed: int, quick: bool) -> Iterator[Row]:
    before, after = (2, 1) if quick else (10, 5)
    common = f"--seed {seed} --set workload.change={change} --preset {'tiny' if quick else 'small'}"
    both = "--set workload.change_after=0 --set workload.keep_old=true"
    runs = {_SCRATCH: _simulate_rounds(folder, "scratch", f"{common} --rounds {before + after} {both}")}
    _simulate_rounds(folder, "old", f"{common} --rounds {before - 1}")
    common += f" --initial old --warm-up 1 --set workload.change_after=1 --rounds {after + 1} --local-steps {_STEPS}"
    for index, (method, options) in enumerate(_METHODS.items()):
        last_old, *runs[method] = _simulate_rounds(folder, f"method-{index}", f"{common} {options}")
        runs.setdefault(_NEVER, [{**last_old, "energy_j": 0.0}])
    aim = _RECOVERED * runs[_SCRATCH][-1]["metrics"]["accuracy/new"]
    for method, rounds in runs.items():
        recovered = (n for n, one in enumerate(rounds, 1) if one["metrics"]["accuracy/new"] >= aim)
        yield {
            "change": change,
            "method": method,
            "seed": seed,
            "accuracy_new": rounds[-1]["metrics"]["accuracy/new"],
            "accuracy_old": rounds[-1]["metrics"]["accuracy/old"],
            "rounds_to_recover": next(recovered, None),
            "round_energy_mj_modelled": 1e3 * mean(one["energy_j"] for one in rounds),
        }


def _check_targets(rows: Sequence[Row], change: str) -> Iterator[Row]:
    def of(method: str, name: str) -> float:
        return float(mean(row[name] for row in rows if (row["change"], row["method"]) == (change, method)))

    new, old, energy = "accuracy_new", "accuracy_old", "round_energy_mj_modelled"
    recovered = of(_REPLAY, new) / of(_SCRATCH, new)
    yield must(f"{change}: new accuracy after 5 rounds with replay, over from scratch", recovered, ">=", _RECOVERED)
    kept = of(_REPLAY, old) / max(of(_SCRATCH, old), of(_NEVER, old))
    yield must(f"{change}: old accuracy, over the better of from scratch and before", kept, ">=", 0.9)
    yield must(
        f"{change}: energy of late layers over all, modelled", of(_LATE, energy) / of(_REPLAY, energy), "<=", 0.5
    )
    lost = 100 * mean(of(_REPLAY, name) - of(_LATE, name) for name in (new, old))
    yield must(f"{change}: points that late layers lose, mean of both worlds", lost, "<=", 2.0)


def measure(folder: Path, seeds: Sequence[int], quick: bool) -> tuple[list[Row], list[Row]]:
    """Rows and targets."""
    changes = CHANGES[:1] if quick else CHANGES
    rows = [
        row for one in changes for seed in seeds for row in _measure_rows(folder / f"{one}-{seed}", one, seed, quick)
    ]
    return rows, [target for one in changes for target in _check_targets(rows, one)]

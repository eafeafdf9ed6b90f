"""benchmarks.private_workers: rows tell what was asked, and noise is really added."""

from __future__ import annotations

import math
from dataclasses import replace

import pytest

from benchmarks import non_iid, private_workers
from benchmarks.private_workers import CLIPPED, FULL, QUICK, BenchmarkSize, make_row

TINY = replace(
    QUICK.training, workers=2, rounds=1, settings={"train_clips": "24", "test_clips": "24", "local_epochs": "1"}
)
SCALE = BenchmarkSize((2,), (None, 1.0), 1.0, (0,), TINY)


def test_a_row_names_noise_epsilon_and_the_spread_of_seeds() -> None:
    plain, clipped, noisy = (make_row(FULL, 5, noise, [0.5, 0.25, 0.75]) for noise in (None, CLIPPED, 1.0))
    assert (plain["variant"], plain["epsilon"]) == ("fedavg", None)
    assert clipped["variant"] == "clipped"
    assert noisy["variant"] == "dp"
    assert 0 < noisy["epsilon"] < clipped["epsilon"]
    assert (noisy["accuracy_measured"], noisy["least"], noisy["most"]) == (0.5, 0.25, 0.75)


@pytest.mark.slow
def test_noise_is_added_and_updates_are_shortened(monkeypatch: pytest.MonkeyPatch) -> None:
    models = []
    monkeypatch.setattr(non_iid.Federation, "accuracy", lambda self, model: models.append(model) or 0.0)
    for noise in (None, CLIPPED, 1.0):
        private_workers.accuracy(SCALE, 2, noise, 0)
    first = non_iid.Federation(TINY, "iid", 0).initial

    def moved(model: non_iid.Model) -> float:
        return math.sqrt(sum(float(((model[name] - first[name]) ** 2).sum()) for name in first))

    plain, clipped, noisy = map(moved, models)
    size = sum(array.size for array in first.values())
    assert clipped <= min(plain, 1.0) + 2 * CLIPPED * math.sqrt(size) / 2
    assert noisy == pytest.approx(math.sqrt(size) / 2, rel=0.05)  # two workers, clip 1, noise 1

"""A run whose workers can read none of their files names that cause."""

import pytest

from neurofed.local_fleet import LocalData
from neurofed.options import spec
from neurofed.simulation import run as simulation

pytestmark = pytest.mark.slow


def test_the_reason_is_the_files_and_not_the_number_of_workers(tmp_path):
    for name in ("cat/secret-1.png", "cat/secret-2.png", "dog/secret-3.png", "dog/secret-4.png"):
        file = tmp_path / "parts" / "worker-0" / name
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(f"no image, but {name}")
    wish = spec.default_spec()
    wish.workload, wish.preset, wish.data, wish.workers, wish.rounds = "image-classification", "tiny", "own", 1, 1
    options, data = simulation.SimulationOptions(1, ["core20_28nm"]), LocalData("own", tmp_path / "parts")
    run = simulation.begin(tmp_path / "run", wish, options, data)
    simulation.train(run, options, data=data)
    assert "can read none of its training files" in run.snapshot.reason
    assert "secret" not in run.snapshot.reason

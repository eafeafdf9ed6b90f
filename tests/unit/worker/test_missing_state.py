"""A run says when a worker has lost its state, and only then."""

import contextlib
import shutil

import pytest
from support.folders import write_image, write_parts
from support.standing import create_grid, reopen

import neurofed
from server.flower_runtime.app import new_run, run_app
from server.flower_runtime.grid import ObservedGrid


def damage(folder):
    for path in folder.rglob("round-000002.*"):
        path.write_bytes(b"cut")


@pytest.mark.slow
@pytest.mark.parametrize("harm", [shutil.rmtree, damage])
@pytest.mark.parametrize("options", [{"codec": "top-k"}, {"strategy": "scaffold"}, {"data": "c"}], ids=str)
def test_a_run_names_the_worker_that_has_lost_its_state(tmp_path, options, harm):
    write_parts(tmp_path, write_image, [6, 6])
    settings = {"workload.classes": "left,right"} if "data" in options else {}
    wish = neurofed.run_spec("image-classification", preset="tiny", workers=2, rounds=6, settings=settings, **options)
    wish.local_steps, wish.trace = 1, False
    if wish.data:
        wish.settings["data"] = "own"
    run, grid = new_run(tmp_path / "run", wish), create_grid(workers=2)
    for node in grid.apps:
        grid.configs[node] = {"data-c": f"{tmp_path}/worker-{node - 2}", "state-dir": f"{tmp_path}/state-{node}"}
    for rounds in (2, 6):
        run = reopen(run)
        wish.rounds = rounds
        with contextlib.closing(run.log):
            run_app(run.services, ObservedGrid(grid, run.log.emit), wish, 1)
        if rounds == 2:
            harm(tmp_path / "state-3")
    notes = [note for note in run.snapshot.notes if "missing or damaged" in note]
    assert notes[0].startswith("round 3: the state of ")
    assert len({note.partition(":")[2] for note in notes}) == 1, "the other worker has its state"
    assert not notes[-1].startswith("round 6")

"""A run arrives whole or not at all, and without the aggregator's secrets."""

import pytest

from neurofed.errors import DamagedError
from neurofed.storage.fetched_run import store_run
from server.runs.run_files import read_pieces

PUBLIC = {"events.jsonl", "samples/1.png"}
MODELS = {"checkpoints/round-000001.safetensors", "frozen/abc"}
SECRET = {"privacy.key", "state/worker-0/own.key", "logs/worker-0.log", "checkpoints/.round-000002.tmp"}


@pytest.fixture
def run(tmp_path):
    for name in PUBLIC | MODELS | SECRET:
        (tmp_path / "run" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "run" / name).write_text(name)
    return tmp_path / "run"


@pytest.mark.parametrize(("with_models", "expected"), [(False, PUBLIC), (True, PUBLIC | MODELS)])
def test_a_copy_has_only_the_files_of_its_role(run, tmp_path, with_models, expected):
    pieces = read_pieces(run, with_models=with_models)
    first = next(pieces)
    (run / "checkpoints/round-000001.safetensors").unlink()  # the run goes on
    store_run([first, *pieces], copy := tmp_path / "copy")
    found = {str(path.relative_to(copy)): path.read_text() for path in copy.rglob("*") if path.is_file()}
    assert found == {name: name for name in expected}


def test_a_broken_transfer_leaves_no_file(run, tmp_path):
    def change(index, **fields):
        pieces = list(read_pieces(run, with_models=True))
        pieces[index].MergeFrom(type(pieces[index])(**fields))
        return pieces

    whole = change(0)
    cut = [whole[:count] for count in range(len(whole))]
    for pieces in (*cut, whole[2:], change(2, data=b"other"), change(0, path="../outside"), change(0, path="/outside")):
        with pytest.raises(DamagedError):
            store_run(pieces, tmp_path / "copies/run")
        assert not any((tmp_path / "copies").iterdir())

"""Files over 1 MiB, of which versions up to 0.10 have hashed only 16 pieces."""

import os
from types import SimpleNamespace

import numpy as np
import pytest
import xxhash

from worker.continual.burst_scores import date_labels, find_old_examples
from worker.data.own_data import OwnFolder
from worker.data.split_history import SplitHistory
from worker.state import State, StateStore
from worker.sums import example_digests
from worker.sums.example_digests import ExampleDigest
from worker.sums.summed_examples import SumsSelection, find_pending
from worker.sums.sums_history import SumsHistory
from workloads.data.private.held_out import is_held_out
from workloads.own_data import Example, Layout, OwnData

SIZE_BYTES, BETWEEN_PIECES = 1_200_000, 70_000
HELD, KEPT = ([f"cat/s{n}.png" for n in range(400) if is_held_out(f"s{n}") == side] for side in (True, False))


def write(folder, path, start, mark=""):
    """The pieces have `start`, but not `mark`."""
    (file := folder / path).parent.mkdir(parents=True, exist_ok=True)
    with file.open("wb") as stream:
        stream.write(str(start).encode())
        stream.seek(BETWEEN_PIECES)
        stream.write(str(mark).encode())
        stream.truncate(SIZE_BYTES)
    os.utime(file, (1, 1))  # as from an archive
    return Example(path, "cat")


def hash_as_0_10(file):
    content = file.read_bytes()
    pieces = b"".join(content[start : start + 65536] for start in range(0, SIZE_BYTES, SIZE_BYTES // 16))
    return xxhash.xxh3_64_intdigest(xxhash.xxh3_64_digest(pieces, SIZE_BYTES))


def store_sums_as_0_10(folder, *sums):
    history = SumsHistory()
    for number, examples in enumerate(sums, 1):
        seen, digests = [], set()
        for example in examples:
            seen.append(key := (hash_as_0_10(folder / example.path), example.label.encode()))
            digests.add(ExampleDigest(key[0], xxhash.xxh3_64_intdigest(key[1], seen.count(key))))
        history = history.advance(frozenset(digests), number, trusts=True)
    StateStore(folder / "state").save("run", "summed-own", history.to_state(len(sums)))


def open_sums(folder, examples, round_number):
    return SumsSelection(OwnData(folder, examples), StateStore(folder / "state"), "run", "own", round_number)


def count_pending(folder, examples):
    pending = find_pending(folder / "state/run", "own", folder, examples)
    return pending.changed, pending.needed


@pytest.mark.parametrize("is_upgraded", [False, True])
def test_files_that_are_replaced_by_ones_with_their_pieces_renew_the_sums(tmp_path, is_upgraded):
    examples = [write(tmp_path, f"{n}.png", n) for n in range(12)]
    if is_upgraded:
        store_sums_as_0_10(tmp_path, examples)
    else:
        open_sums(tmp_path, examples, 1).select()
    assert open_sums(tmp_path, examples, 2).answer_poll(replays=True).tolist() == [0, 0]

    write(tmp_path, "0.png", 0, "new")
    assert count_pending(tmp_path, examples)[0], "else the next sums would differ by this one example"
    for n in range(1, 10):
        write(tmp_path, f"{n}.png", n, "new")
    assert open_sums(tmp_path, examples, 3).answer_poll(replays=False)[0]
    assert open_sums(tmp_path, examples, 3).select().train == examples


def test_files_with_the_same_pieces_are_different_examples(tmp_path):
    examples = [write(tmp_path, f"{n}.png", "", n) for n in range(12)]
    open_sums(tmp_path, examples[:2], 1).select()
    assert open_sums(tmp_path, examples, 2).select().train == examples


def test_sums_of_0_10_count_each_later_change_once(tmp_path):
    examples = [write(tmp_path, f"{n}.png", n) for n in range(16)]
    store_sums_as_0_10(tmp_path, examples, examples[:4])
    assert open_sums(tmp_path, examples[:4], 3).select().train == examples[:4]
    assert count_pending(tmp_path, examples[:4]) == (0, 0)
    relabelled = [example._replace(label="dog") for example in examples[:4]]
    assert count_pending(tmp_path, relabelled) == (4, 6)
    assert count_pending(tmp_path, examples[:15]) == (11, 9), "restored files differ from the first sums by one"
    assert count_pending(tmp_path, examples) == (12, 0), "these sums were sent before"


def test_restored_files_with_the_same_pieces_reveal_none_of_the_sums_of_0_10(tmp_path):
    examples = [write(tmp_path, f"{n}.png", "", n) for n in range(14)]
    store_sums_as_0_10(tmp_path, examples)
    open_sums(tmp_path, examples[-2:], 2).answer_poll(replays=False)
    assert open_sums(tmp_path, examples[1:], 3).select().train == []
    assert open_sums(tmp_path, examples, 4).select().train == examples


def test_a_renamed_file_keeps_the_side_that_it_had_in_0_10(tmp_path):
    folder, store = tmp_path / "data", StateStore(tmp_path / "state")
    examples = [write(folder, path, path)._replace(unit=path, held_out=path in HELD) for path in (KEPT[0], HELD[0])]
    contents = {example.path: hash_as_0_10(folder / example.path) for example in examples}
    store.save("old", "data-own", SplitHistory().record(examples, contents).add_to(State(1)))
    (folder / KEPT[0]).rename(folder / HELD[1])
    (folder / HELD[0]).rename(folder / KEPT[1])
    for run, initial in (("unrelated", ""), ("new", "old")):
        own = OwnFolder("own", {"data-own": str(folder)}).load_round(Layout(("images",)), store, run, 1, initial)
        assert [example.path for example in own.test] == [KEPT[1]]
    task = SimpleNamespace(data="own", evaluated_round=1, burst_round=None, accepted_round=0, unseen_by="old")
    assert find_old_examples(own, SimpleNamespace(store=store, run_id="new"), task).tolist() == [True]


def test_labels_that_0_10_has_seen_are_not_new(tmp_path):
    examples = [write(tmp_path, f"{n}.png", n) for n in range(2)]
    state = SimpleNamespace(store=StateStore(tmp_path / "state"), run_id="run")
    digest = xxhash.xxh3_64_intdigest(f"{hash_as_0_10(tmp_path / '0.png')}/cat".encode()) >> 1
    state.store.save("run", "labelled-since-own", State(1, {"rounds": np.array([[digest, -1]])}))
    assert date_labels(OwnData(tmp_path, examples), state, "own", 5) == [(examples[0], -1), (examples[1], 5)]
    write(tmp_path, "0.png", 0, "new")
    assert date_labels(OwnData(tmp_path, examples), state, "own", 6) == [(examples[0], 6), (examples[1], 5)]


def test_a_worker_that_starts_again_does_not_hash_its_large_files_again(tmp_path, monkeypatch):
    examples = [write(tmp_path, "a.png", tmp_path)]
    before = example_digests.hash_contents(tmp_path, examples)
    example_digests._hash_large_file.cache_clear()
    monkeypatch.delattr(example_digests, "hash_content")
    assert example_digests.hash_contents(tmp_path, examples) == before

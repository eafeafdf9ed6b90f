"""Which examples enter a worker's sums."""

import itertools

import numpy as np
import pytest

from neurofed.errors import UpdateError
from neurofed.options.standing import MIN_NEW_EXAMPLES
from neurofed.transport.record_names import POLL_WAITING_UNIT
from worker.privacy.disclosure import require_masked_sums
from worker.state import State, StateStore
from worker.sums.example_digests import ExampleDigest, hash_examples, hash_path
from worker.sums.summed_examples import SumsSelection, find_pending
from worker.sums.sums_history import SumsHistory, list_contents
from workloads.own_data import Example, OwnData


def digests(contents):
    return frozenset(ExampleDigest(int(content), 0) for content in contents)


@pytest.mark.slow
def test_any_two_sums_are_equal_or_differ_by_the_least_number_of_examples():
    rng = np.random.default_rng(0)
    present = digests(range(100))
    history, sums = SumsHistory(), set()
    for round_number in range(1, 200):
        history = history.advance(present, round_number, trusts=False)
        assert history.newest <= present
        assert len(present - history.newest) < 2 * MIN_NEW_EXAMPLES, "few examples wait"
        sums.add(history.newest)
        present ^= digests(rng.integers(80, 130, rng.choice([0, 1, 4])))  # deletes, adds and restores
    assert min(len(list_contents(a ^ b)) for a, b in itertools.combinations(sums, 2)) == MIN_NEW_EXAMPLES
    assert SumsHistory.from_state(history.to_state(1)) == history


def test_a_worker_that_joins_late_with_few_examples_adds_none_unless_it_trusts():
    history = SumsHistory().advance(digests(range(9)), 5, trusts=False)
    assert (len(history.newest), history.changed_round) == (0, 0)
    assert len(history.advance(digests(range(10)), 6, trusts=False).newest) == 10
    assert len(history.advance(digests(range(1)), 6, trusts=True).newest) == 1


def test_a_task_cannot_make_a_worker_trust():
    with pytest.raises(UpdateError, match="at least 3 workers"):
        require_masked_sums(1, {"trust-aggregator": True})


def test_copies_are_one_content_and_time_ranges_are_several(tmp_path):
    for name in ("a.mp4", "b.mp4"):
        (tmp_path / name).write_bytes(b"a video")
    found = hash_examples(tmp_path, [Example(path, "x") for path in ("a.mp4", "b.mp4", "a.mp4#t=0,1", "a.mp4#t=1,2")])
    assert (len(set(found)), len(list_contents(found))) == (4, 3)


def test_the_state_of_version_0_4_keeps_its_examples_and_their_weights(tmp_path):
    examples = [Example(f"{number}.png", "a") for number in range(33)]
    for example in examples:
        (tmp_path / example.path).write_text(example.path)
    paths = np.array([hash_path(tmp_path, example.path) for example in examples], np.uint64)
    store = StateStore(tmp_path / "state")
    arrays = {"first": paths[:20], "newest": paths[:30], "ever": paths[:30]}
    store.save("run", "summed-camera", State(2, arrays, {"changed_round": 2}))
    assert find_pending(store.folder / "run", "camera", tmp_path, examples) == (3, 7, "")
    own = SumsSelection(OwnData(tmp_path, examples), store, "run", "camera", 3).select()
    assert (own.train, own.added) == (examples[:30], {example.path for example in examples[20:]})


def test_only_sums_that_are_sent_count_and_replay_objects_to_forgetting(tmp_path):
    def open_round(round_number, names):
        own = OwnData(tmp_path, [Example(f"a/{name}", "a") for name in names])
        return SumsSelection(own, StateStore(tmp_path), "run", "camera", round_number)

    assert not open_round(1, range(30)).select().added
    first_mark, flags = open_round(2, range(45)).answer_poll(replays=True)
    assert (bool(first_mark), flags) == (True, 0)
    assert len(open_round(3, range(31)).select().train) == 30, "round 2 has sent nothing, so only one example is new"
    assert len(open_round(4, range(40)).select().added) == 10
    mark, flags = open_round(5, range(40)).answer_poll(replays=True)
    assert (mark not in (0, first_mark), flags) == (True, 0)
    polls = [open_round(5, range(5, 40)).answer_poll(replays=replays) for replays in (True, False)]
    assert [flags % POLL_WAITING_UNIT for _, flags in polls] == [1, 0]

"""No two answers of a worker differ by fewer than five examples."""

import itertools
import random

from worker.privacy.told_sets import ToldSets
from worker.state import StateStore
from workloads.own_data import Example

CONTENTS = {str(number): random.Random(number).getrandbits(64) for number in range(100)}


def admit(folder, labels):
    """Each call is that of a restarted worker."""
    examples = [Example(path, label) for path, label in labels.items()]
    return frozenset(example[:2] for example in ToldSets(StateStore(folder), "camera").admit(examples, CONTENTS))


def test_single_changes_never_make_the_difference_between_two_answers(tmp_path):
    rng, labels, told = random.Random(0), {str(number): "a" for number in range(40)}, set()
    for _ in range(60):
        path = rng.choice(list(CONTENTS))
        if path in labels and rng.random() < 0.5:
            del labels[path]
        else:
            labels[path] = rng.choice("ab")
        told.add(answer := admit(tmp_path, labels))
        assert answer <= labels.items()
        assert len(answer) >= len(labels) - 15
        assert admit(tmp_path, labels) == answer
    assert len(told) > 5
    assert min(len({path for path, _ in one ^ other}) for one, other in itertools.combinations(told, 2)) >= 5


def test_new_examples_count_from_the_fifth_on(tmp_path):
    sizes = [len(admit(tmp_path, {str(number): "a" for number in range(count)})) for count in range(4, 12)]
    assert sizes == [0, 5, 5, 5, 5, 5, 10, 10]

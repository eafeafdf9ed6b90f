import ast

import pytest
from draw_samples import draw_samples, list_messages, list_names

SOURCE = """
LOW, HIGH = 0, 9
class Box: ...
def check(size):
    require(size, "the box is empty")
    raise ConfigError(f"no box of size {size!r}") from OSError(size)
"""


def test_names_and_messages_are_found():
    tree = ast.parse(SOURCE)
    assert [name for _, name in list_names("m", tree)] == ["m", "m.LOW", "m.HIGH", "m.Box", "m.check"]
    assert list(list_messages(tree)) == [(5, "the box is empty"), (6, "no box of size {size!r}")]


@pytest.mark.slow
def test_the_seed_decides_the_sample():
    first, again, other = (draw_samples(["neurofed/security"], seed) for seed in (0, 0, 1))
    assert len(first) == 2 + 30 + 10
    assert first == again
    assert first[1:31] != other[1:31]

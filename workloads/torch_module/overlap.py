"""Keeps training examples out of the scores. Two examples are the same if their inputs have the same values."""

from __future__ import annotations

from collections.abc import Sequence

from neurofed.errors import ExampleError
from workloads.torch_module.survey import ExampleFacts


def find_unseen(train: Sequence[ExampleFacts], test: Sequence[ExampleFacts]) -> list[int]:
    """The indices of the test examples that are no training examples. Raises `ExampleError` if there is none."""
    trained = {facts.content for facts in train}
    unseen = [index for index, facts in enumerate(test) if facts.content not in trained]
    if not unseen:
        raise ExampleError(
            "all test examples are training examples too, so no score would be true: split the data, as with "
            "torch.utils.data.random_split"
        )
    return unseen


def describe_overlap(unseen: int, tested: int) -> str:
    """A note for the user; empty if all test examples are scored."""
    if unseen == tested:
        return ""
    return f"{tested - unseen} of the {tested} test examples are training examples too, so the scores leave them out"

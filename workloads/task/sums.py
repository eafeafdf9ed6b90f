"""What a task hands in if totals over the workers' examples can set its model."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Generic, NamedTuple, TypeAlias, TypeVar

import numpy as np
from numpy.typing import NDArray

M = TypeVar("M")
_Vector: TypeAlias = NDArray[np.int64]
_Arrays: TypeAlias = Mapping[str, NDArray[Any]]
_Progress: TypeAlias = Callable[[int, int], None]
_Scores: TypeAlias = Mapping[str, float]


class ValidationQuery(NamedTuple):
    """What the aggregator asks in the validation step.

    Attributes:
        arrays: what the workers need besides the model.
        size: the number of sums in a reply.
        apply_totals: adjusts the model in place. If the totals are impossible, it raises `UpdateError` first.
    """

    arrays: _Arrays
    size: int
    apply_totals: Callable[[_Vector], None]


@dataclass(frozen=True, slots=True)
class SumsValidation(Generic[M]):
    """One more step, which tunes the model on examples that are left out. The model must be usable without it.

    Attributes:
        create_query: takes the model and the totals of step 0, on the aggregator. The result None skips the step.
        compute: as that of `SumsMethod`, with the query's arrays in place of the step.
    """

    create_query: Callable[[M, _Vector], ValidationQuery | None]
    compute: Callable[[M, _Arrays, int, int, _Progress], _Vector]


@dataclass(frozen=True, slots=True)
class SumsMethod(Generic[M]):
    """The steps of a head refit, in which the workers add up feature statistics, for a model of the type `M`.

    In each step, all workers call `compute`, secure aggregation adds the results, and the aggregator calls
    `apply_totals`. Where that is not possible, the model stays as the task's `calibrate` has left it.

    Attributes:
        list_sizes: the number of elements of each step's statistics. Without steps, there is no head refit.
        compute: takes the model, the step from 0, the partition, the number of partitions, and a function for the work
            done and the total. It returns sums of at most 2^52 in magnitude. In round 0 the model is that of
            `build_model`, with the constants that earlier steps have set. Later it is the run's model.
        apply_totals: sets the model in place from a step's totals. It raises `UpdateError` if they are impossible.
        needs_training: whether training can improve this model. If not, a run has no rounds by default.
        after_training: whether a run or a training cycle ends with a refit, because training changes the features.
        in_bursts: whether a training cycle with enough new examples begins with a refit.
        advice_if_impossible: why the task cannot train without its statistics, and what to do instead. Empty if it can.
        advise_after_run: says which settings are worth trying, from the scores of round 0 and of the run's model.
        validation: tunes the model afterwards, such as its confidence.
        trained_part: the steps of only those statistics that training changes. They are used while the examples are the
            same.
        first_repeated_step: from this step on, workers sum the examples of step 0 again with other weights. Totals with
            and without a worker would reveal its statistics. So if a worker is missing, the steps end with the model so
            far.
        count_classes: reads the examples of each class from the totals of step 0. Without it, the final head refit
            needs all workers.
        before_training: whether round 0 has a refit. If not, the refit is optional, and some options of a run leave it
            out.
    """

    list_sizes: Callable[[M], Sequence[int]]
    compute: Callable[[M, int, int, int, _Progress], _Vector]
    apply_totals: Callable[[M, int, _Vector], None]
    needs_training: bool = True
    after_training: bool = False
    in_bursts: bool = False
    advice_if_impossible: str = ""
    advise_after_run: Callable[[_Scores, _Scores], str] | None = None
    validation: SumsValidation[M] | None = None
    trained_part: SumsMethod[M] | None = None
    first_repeated_step: int | None = None
    count_classes: Callable[[M, _Vector], _Vector] | None = None
    before_training: bool = True

    def repeats(self, step: int) -> bool:
        """Whether a step is `first_repeated_step` or a later one."""
        return self.first_repeated_step is not None and step >= self.first_repeated_step

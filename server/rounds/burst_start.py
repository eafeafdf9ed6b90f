"""A burst of a standing run keeps the model that it began with, unless training has made a better one."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import asdict, dataclass, replace
from typing import Any

from google.protobuf.message import Message as Payload

from neurofed import flower
from neurofed.errors import DataError
from neurofed.options.plan import RunPlan
from neurofed.report.gain import describe_comparison
from neurofed.v1.monitor_pb2 import RunNoted
from server.choice.comparison import ModelJudge
from server.rounds.checkpoint import BURST_START_KEY, SUMS_KEY, Checkpoint
from server.rounds.earlier_choice import judge_burst_as_before
from server.rounds.evaluation import GlobalModel
from server.rounds.model_parts import ModelParts
from workloads.training.constants import load_constants, remove_constants, store_constants


@dataclass(frozen=True, slots=True)
class _StoredStart:
    """The first model of a burst.

    Attributes:
        file: names the file with its shared tensors.
        constants: its `entries`. The user may have gone back to a model with others.
        lacks_examples: whether its sums are older than the burst, so that only training learns the new examples.
    """

    file: Mapping[str, str]
    constants: Mapping[str, str]
    lacks_examples: bool = False


class BurstStart:
    """Stores the first model of each burst, and compares it with the last."""

    def __init__(self, plan: RunPlan, parts: ModelParts, emit: Callable[[Payload], object]) -> None:
        self._plan = plan
        self._parts = parts
        self._emit = emit
        self._stored: _StoredStart | None = None

    @property
    def state(self) -> dict[str, Any]:
        """The entry of a checkpoint's state, if there is anything to remember."""
        return {BURST_START_KEY: asdict(self._stored)} if self._stored else {}

    def restore(self, checkpoint: Checkpoint) -> None:
        """Continue after a checkpoint."""
        sums = checkpoint.state.get(SUMS_KEY, {})
        if BURST_START_KEY in checkpoint.state:
            self._stored = _StoredStart(**checkpoint.state[BURST_START_KEY])
        elif sums.get("start"):  # of version 0.4
            self._stored = _StoredStart(sums["start"], sums["constants"])

    def remember(self, start: GlobalModel, *, has_new_sums: bool) -> None:
        """Begin a burst."""
        plan = self._plan
        if self._stored:
            remove_constants(self._parts.folder, self._stored.file)
        self._stored = None
        if plan.choice == "last" or not start.is_finished:
            return
        if has_new_sums or (plan.choice == "compared" and plan.has_trained_start):
            file = store_constants(self._parts.folder, flower.to_numpy(start.arrays))
            self._stored = _StoredStart(file, start.entries, plan.start == "sums" and not has_new_sums)

    def choose(self, trained: GlobalModel, candidate: GlobalModel, judge: ModelJudge) -> GlobalModel:
        """End a burst. `candidate` is its `trained` model after any sums. Returns it, or the first model."""
        if self._stored is None or self._stored.constants != trained.entries:
            return candidate
        try:
            tensors = load_constants(self._stored.file)
        except DataError:  # the file is gone if the run repeats an earlier burst
            return candidate
        arrays = flower.to_record({name: tensors[name] for name in trained.arrays})
        start = replace(trained, arrays=arrays, is_finished=True)
        before = judge.score(start)
        after = judge.score(candidate, 1)
        compared = judge.compare(before, after, candidate.round_number)
        if self._plan.choice == "best-score":
            compared.verdict = judge_burst_as_before(judge.run, before, after)
            compared.keeps_trained = compared.verdict != "not-better"
        elif compared.verdict == "undecided" and self._stored.lacks_examples:
            compared.keeps_trained = True
        self._emit(compared)
        if compared.keeps_trained:
            return candidate
        text = describe_comparison(compared, self._plan, of_burst=True)
        self._emit(RunNoted(text=f"round {compared.round}: {text}"))
        return start

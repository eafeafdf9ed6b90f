"""What the event logs of earlier versions say in another event, only in a note, or not at all."""

from __future__ import annotations

from typing import Any, Final

from neurofed.options.standing import is_standing
from neurofed.v1.monitor_pb2 import ModelsCompared, ReplacementChecked, Snapshot, SumsFinished

_RANDOM_START: Final = "starts from random weights, without a round of sums: "
_SUMS_DONE: Final = "round 0: the totals of "
_SUMS_RENEWED: Final = ' workers have renewed the head and "unknown"'
_SUMS_LACK: Final = "; they lack "


def add_sums_of_note(snapshot: Snapshot, note: str) -> None:
    """Fill `snapshot.sums` from the note with which a round of sums has ended, if the log has no event for it."""
    if snapshot.HasField("plan") or snapshot.sums.contributors:
        return
    if note.startswith(_RANDOM_START):
        snapshot.sums.CopyFrom(SumsFinished(obstacle=note.removeprefix(_RANDOM_START)))
    elif note.startswith(_SUMS_DONE) or _SUMS_RENEWED in note:
        absent = note.partition(_SUMS_LACK)[2]
        snapshot.sums.CopyFrom(SumsFinished(absent=absent.split(", ") if absent else ()))


def infer_plan(snapshot: Snapshot) -> dict[str, Any]:
    """The fields of a `RunPlan` that a log without the event `run_planned` shows."""
    run = snapshot.spec
    if snapshot.HasField("hand_over_plan"):
        ends_with_sums = snapshot.hand_over_plan.ends_with_sums
        return {"start": "sums", "rounds": run.rounds, "sums_after_training": ends_with_sums, "choice": "best-score"}
    return {"start": "initial" if run.initial else "random", "rounds": run.rounds}


def convert_comparison(snapshot: Snapshot, compared: ModelsCompared) -> ReplacementChecked:
    """Versions 0.5 to 0.10 compared a trained model with round 0, or with the start of its cycle, in this event."""
    return ReplacementChecked(
        round=compared.round,
        replaces=compared.keeps_trained,
        earlier_round=_find_start_round(snapshot, compared),
        obstacle="" if compared.score else "no example was scored",
        score=compared.score,
        before=compared.before,
        after=compared.after,
        examples=compared.examples,
        data=snapshot.plan.choice_data,
        verdict=compared.verdict,
        known_groups=compared.known_groups,
        unscored_workers=compared.unscored_workers,
    )


def _find_start_round(snapshot: Snapshot, compared: ModelsCompared) -> int:
    """A cycle that kept its start gave that model the number of its last round."""
    if not is_standing(snapshot.spec):
        return 0
    return snapshot.model_round if compared.keeps_trained else compared.round

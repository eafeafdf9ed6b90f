"""The models in use, as the command line and the page show them."""

from __future__ import annotations

from typing import Any

from neurofed.events.summary import finite, one_line
from neurofed.system.commands import adapt_commands
from neurofed.v1.control_pb2 import ModelEntry, ModelInUse
from neurofed.v1.monitor_pb2 import WorkerEntry


def model_in_use_to_dict(model: ModelInUse) -> dict[str, Any]:
    """The choice for one data name, for JSON."""
    return {
        "data": model.data,
        "run": model.run_id,
        "round": model.round,
        "pinned": model.pinned,
        "followed": {"run": model.followed_run_id, "round": model.followed_round},
        "missing": model.missing,
        "runs": list(model.run_ids),
    }


def list_board_models(worker: WorkerEntry) -> list[dict[str, Any]] | None:
    """The models with which a board answers, the default first. None if it answers no predictions."""
    if not worker.serves:
        return None
    return [{"data": model.data, "run": model.run_id, "round": model.round} for model in worker.models]


def model_entry_to_dict(entry: ModelEntry) -> dict[str, Any]:
    """A stored model of a run, for JSON."""
    scores = {one_line(name): finite(value) for name, value in sorted(entry.metrics.items())}
    return {
        "round": entry.round,
        "in_use": entry.in_use,
        "current": entry.current,
        "best": entry.best,
        "metrics": scores,
    }


def describe_missing(run_id: str) -> str:
    """What it means that the run of a model in use has no folder."""
    return adapt_commands(
        f"the folder of run {run_id} is missing, so its model reaches no further workers; restore the folder, or "
        "choose another model with `neurofed use`"
    )

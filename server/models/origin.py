"""The workload and the preset that a run takes from the model of `--initial`, whose weights fit their network."""

from __future__ import annotations

import contextlib
from pathlib import Path
from typing import NamedTuple

from neuro_engine.nesting import parse_json
from neurofed.errors import NeuroFedError
from neurofed.events.log import read_events
from neurofed.options import spec
from neurofed.options.model_choice import split_model_choice
from neurofed.storage.run_folder import EVENTS_FILE
from neurofed.storage.state_file import read_facts_text
from workloads import registry


class Origin(NamedTuple):
    """What a model was trained with."""

    workload: str
    preset: str


def read_origin(runs: Path, initial: str) -> Origin | None:
    """That of a run or a model file in the folder of runs. None if there is none, which the run's checks report."""
    with contextlib.suppress(NeuroFedError, OSError, StopIteration):
        path = runs / spec.require_run_id(split_model_choice(initial)[0])
        if path.is_file():
            return read_file_origin(path)
        run = next(read_events(path / EVENTS_FILE)).run_submitted.spec
        return Origin(run.workload, run.preset)
    return None


def read_file_origin(path: Path) -> Origin | None:
    """That of a model file. None if it is none."""
    with contextlib.suppress(ValueError, KeyError, TypeError):
        facts = parse_json(read_facts_text(path))
        return Origin(str(facts["workload"]), str(facts["preset"]))
    return None


def read_local_origin(runs: Path, initial: str) -> Origin | None:
    """As `read_origin`, for a user of this machine, who may name any model file."""
    if initial.endswith(spec.MODEL_FILE_SUFFIX) and (origin := read_file_origin(Path(initial).expanduser())):
        return origin
    return read_origin(runs, initial)


def choose_like(origin: Origin | None, workload: str | None, preset: str | None) -> dict[str, str]:
    """The values for those of `workload` and `preset` that the user has left open, which are None."""
    if origin is None or origin.workload not in registry.available():  # it may be the module of a script
        return {}
    if workload is not None and spec.resolve_workload_name(workload) != origin.workload:
        return {}
    if (preset or origin.preset) not in registry.load(origin.workload).presets:
        return {}
    named = {"workload": workload, "preset": preset}
    return {name: value for name, value in origin._asdict().items() if named[name] is None}

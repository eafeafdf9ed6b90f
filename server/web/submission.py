"""Runs that are started from the page: what can be chosen, what it will cost, and the run's specification."""

from __future__ import annotations

import asyncio
import copy
import json
import os
import re
import sys
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from google.protobuf.json_format import ParseDict, ParseError

from neuro_engine.chip import available
from neuro_engine.nesting import parse_json
from neurofed.errors import ConfigError, NeuroFedError, RunStateError
from neurofed.events.summary import is_over
from neurofed.options import spec
from neurofed.report.data import JsonObject
from neurofed.storage.run_folder import REPORT_FILE
from neurofed.storage.text_files import read_json
from neurofed.v1.control_pb2 import RunEntry, RunSpec
from neurofed.v1.fleet_pb2 import DataOffer
from server.models.origin import Origin, choose_like, read_origin
from server.runs import validation
from workloads import registry
from workloads.base import Workload
from workloads.choice import choose_preset, choose_workload, takes_private_data
from workloads.traits import describe_settings

_ESTIMATE_TIMEOUT_S: Final = 300.0
_MAX_REPORTS: Final = 5
_MAX_SEEDS: Final = 100


def read_spec(body: bytes, offers: Sequence[DataOffer] = (), runs: Path | None = None) -> RunSpec:
    """A run's specification from JSON with fields of `RunSpec`. The others have the defaults of `neurofed submit`.

    The further key `set` has a list of `KIND.KEY=VALUE`, as `--set` takes them.

    Args:
        body: the JSON text.
        offers: the workers' private data. They decide the workload and the preset, if a run on them names none.
        runs: the folder of runs. The model of `initial` decides them before the data do.

    Raises:
        ConfigError: if the text is not JSON, or a field is unknown or has a wrong value.
    """
    try:
        fields = parse_json(body)
        if not isinstance(fields, dict):
            raise TypeError(type(fields).__name__)
        settings = spec.parse_settings(_require_list(fields.pop("set", [])), "settings")
        run = ParseDict(fields, spec.default_spec())
    except (ValueError, AttributeError, TypeError, ParseError) as error:
        raise ConfigError(f"the request is not a JSON object with fields of RunSpec: {error}") from None
    _add_settings(run, settings)
    if runs and run.initial:
        _follow_initial(run, fields, read_origin(runs, run.initial), offers)
    if run.data and "workload" not in fields and not takes_private_data(run.workload, run.preset):
        choice = choose_workload(run.data, offers, run.settings)
        run.workload = choice.workload
        if "preset" not in fields:
            run.preset = choice.preset
        if "workers" not in fields:
            run.workers = choice.workers
    elif run.data and "preset" not in fields:
        run.preset = _choose_preset(run.workload, run.data, offers, run.settings)
    if "chip" not in fields:
        run.chip = registry.find_default_chip(run.workload, run.preset)
    if "codec" not in fields:
        registry.set_default_codecs(run)
    spec.validate(run)
    return run


def _follow_initial(run: RunSpec, fields: dict[str, Any], origin: Origin | None, offers: Sequence[DataOffer]) -> None:
    """Add to the run and to its stated `fields` what the initial model decides."""
    chosen: dict[str, Any] = choose_like(origin, fields.get("workload"), fields.get("preset"))
    holders = sum(offer.name == run.data for offer in offers)
    if "workload" in chosen and "workers" not in fields and holders:  # as if the data had chosen the workload
        chosen["workers"] = holders
    for name, value in chosen.items():
        setattr(run, name, value)
    fields.update(chosen)


def list_orders(run: RunSpec, name: str, seeds: str | None) -> list[tuple[RunSpec, str]]:
    """The runs of a request, with their names. Each of several `seeds`, such as `0,1,2`, gets the run `NAME-seedN`.

    Raises:
        ConfigError: if the seeds are malformed, or too many.
    """
    if seeds is None:
        return [(run, name)]
    if not re.fullmatch(rf"[0-9]{{1,18}}(,[0-9]{{1,18}}){{0,{_MAX_SEEDS - 1}}}", seeds):
        raise ConfigError(f"seeds: expected up to {_MAX_SEEDS} whole numbers such as 0,1,2, got {seeds[:40]!r}")
    numbers = dict.fromkeys(map(int, seeds.split(",")))
    orders = []
    for seed in numbers:
        own = copy.copy(run)
        own.seed = seed
        orders.append((own, f"{name}-seed{seed}" if name and len(numbers) > 1 else name))
    return orders


def _choose_preset(workload: str, data_name: str, offers: Sequence[DataOffer], settings: Mapping[str, str]) -> str:
    return choose_preset(workload, lambda: (offer for offer in offers if offer.name == data_name), settings)


def _require_list(value: Any) -> list[Any]:
    if not isinstance(value, list):
        raise TypeError("set is not a list")
    return value


def _add_settings(run: RunSpec, settings: Mapping[str, str]) -> None:
    for field, values in spec.settings_by_field(settings).items():
        if twice := values.keys() & getattr(run, field).keys():
            raise ConfigError(f"the setting {min(twice)} is given twice: remove one")
        try:
            getattr(run, field).update(values)
        except ValueError:  # JSON may have half of a surrogate pair
            raise ConfigError(f"the settings {values!a} are not UTF-8 text: correct them") from None


def list_parts() -> dict[str, list[str]]:
    """The chips, strategies and codecs that a run can name."""
    return {"chip": list(available()), **{kind: spec.CHOICES[kind].known() for kind in ("strategy", "codec")}}


def list_workloads(offers: Sequence[DataOffer]) -> list[JsonObject]:
    """The installed workloads, with what the page needs to offer their presets.

    `data_presets` has the preset that a run gets on the offered data of each name. The empty name stands for data that
    a worker offers later.
    """
    found: list[JsonObject] = []
    data_names = sorted({"", *(offer.name for offer in offers)})
    for name in registry.available():
        try:
            workload = registry.load(name)
        except NeuroFedError:  # of another package, and broken
            continue
        presets = {preset: _describe_preset(workload, preset) for preset in workload.presets}
        found.append(
            {
                "name": name,
                "summary": workload.summary,
                "presets": presets,
                "demo_preset": registry.find_demo_preset(name),
                "data_presets": {data: _choose_preset(name, data, offers, {}) for data in data_names},
            }
        )
    return found


def list_choices(offers: Sequence[DataOffer]) -> list[JsonObject]:
    """What `neurofed submit --data NAME` chooses for each name. The data that most workers have come first."""
    choices: list[JsonObject] = []
    for name in sorted({offer.name for offer in offers}):
        with suppress(ConfigError):  # the user chooses
            choices.append({"data": name, **choose_workload(name, offers)._asdict()})
    return sorted(choices, key=lambda choice: -choice["workers"])


def _describe_preset(workload: Workload[Any], preset: str) -> JsonObject:
    """`data_kinds` are the kinds of private data that a preset can use."""
    settings = workload.presets[preset]
    traits = describe_settings(settings)
    return {
        "description": registry.describe_preset(workload, preset),
        "rounds": settings.rounds,
        "takes_data": traits.takes is not None,
        "data_kinds": list(traits.takes.kinds) if traits.takes else [],
        "backbone": traits.backbone,
    }


def find_similar_run(run: RunSpec, entries: Iterable[RunEntry], folder: Path) -> JsonObject | None:
    """The newest run with the same workload, preset and number of workers, and the mean duration of its rounds.

    Args:
        run: the run to compare with.
        entries: the runs, newest first.
        folder: folder that holds them.
    """
    similar = [entry.run_id for entry in entries if entry.workload == run.workload and is_over(entry.state)]
    for run_id in similar[:_MAX_REPORTS]:
        try:
            report = read_json(folder / run_id / REPORT_FILE)
        except ConfigError:  # missing or damaged
            continue
        walls_s = [row["wall_s"] for row in report["rounds"] if row["wall_s"] and "merged" not in row]
        if walls_s and (report["preset"], report["workers"]) == (run.preset, run.workers):
            return {"run_id": run_id, "round_s": sum(walls_s) / len(walls_s)}
    return None


class Estimator:
    """Estimates the cost of runs in another process, because a task can need much memory. One at a time."""

    def __init__(self) -> None:
        self._turn = asyncio.Lock()

    async def estimate(self, run: RunSpec) -> dict[str, Any]:
        """The fields of `worker.estimate.Estimate`. If the call is cancelled, its process ends.

        Raises:
            ConfigError: if the run is wrong, or its cost cannot be modelled.
            RunStateError: if its process was killed, or took too long.
        """
        await asyncio.to_thread(validation.check, run)
        async with self._turn:
            output = await _run_estimate(run)
        answer: dict[str, Any] = parse_json(output)
        if "error" in answer:
            raise ConfigError(answer["error"])
        return answer


async def _run_estimate(run: RunSpec) -> bytes:
    pipe = asyncio.subprocess.PIPE
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, "-m", "worker.estimate"),
        stdin=pipe,
        stdout=pipe,
        stderr=asyncio.subprocess.DEVNULL,
        env={**os.environ, "OMP_NUM_THREADS": "1"},
    )
    try:
        async with asyncio.timeout(_ESTIMATE_TIMEOUT_S):
            output, _ = await process.communicate(json.dumps(spec.to_run_config(run)).encode())
    except TimeoutError:
        raise RunStateError(f"the estimate took longer than {_ESTIMATE_TIMEOUT_S:g} s") from None
    finally:
        if process.returncode is None:
            process.kill()
    if process.returncode:
        raise RunStateError("the estimate was interrupted; try again")
    return output

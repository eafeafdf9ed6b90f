"""The data of a run's report, for `report.json` and for all tables."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final, TypeAlias

from neuro_engine.nesting import parse_json
from neurofed import metrics
from neurofed.events.costs import compute_round_costs, compute_worker_costs
from neurofed.events.summary import (
    describe_run_condition,
    find_evaluator,
    finite,
    is_finished,
    reduce_known,
    run_state_name,
    worker_state_name,
)
from neurofed.events.upgrades import describe_changed_examples, describe_upgrade
from neurofed.options.plan import has_finished_model, keeps_earlier_model, read_plan
from neurofed.options.settings import key_to_field
from neurofed.options.spec import CHOICES
from neurofed.report.baselines import summarize_baselines
from neurofed.report.best import summarize_best_round
from neurofed.report.cost_remark import describe_cost
from neurofed.report.cost_rules import list_cost_rules
from neurofed.report.gain import summarize_bursts, summarize_gain
from neurofed.report.links import find_awaited, read_phases, summarize_links
from neurofed.report.operation_energy import summarize_operation_energy
from neurofed.report.own_data import count_trained_examples, summarize_private_data, summarize_standing_run
from neurofed.report.privacy import summarize_guarantee
from neurofed.report.quality import assess_model, compute_interval, find_warnings
from neurofed.report.step import summarize_step
from neurofed.report.summary import summarize_run
from neurofed.scoring.best import MAIN_SCORES, PSNR
from neurofed.v1.control_pb2 import RunSpec
from neurofed.v1.monitor_pb2 import RoundView, Snapshot, WorkerRound

JsonObject: TypeAlias = dict[str, Any]
"""A JSON object: only finite numbers, strings, booleans, None, lists and objects."""

PROVENANCE: Final[Mapping[str, str]] = {
    "accuracy": "measured",
    "accuracy_interval": "measured",
    "quality": "measured",
    "metrics": "measured",
    "loss": "measured",
    "train_loss": "measured",
    "spike_rate": "measured",
    "spike_rates": "measured",
    "gradient_densities": "measured",
    "bytes_up": "measured",
    "bytes_down": "measured",
    "frozen_bytes_down": "measured",
    "wall_s": "measured",
    "download_s": "measured",
    "work_s": "measured",
    "upload_s": "measured",
    "waited_for": "measured",
    "scores": "measured",
    "examples": "counted",
    "held_out": "counted",
    "updates": "counted",
    "ops": "counted",
    "energy_j": "modelled",
    "backbone_j": "modelled",
    "operation_energy": "modelled",
    "energy_by_part": "modelled",
    "dram_bytes": "modelled",
    "dram_by_class": "modelled",
    "cycles": "modelled",
    "cycles_by_engine": "modelled",
    "chip_s": "modelled",
    "link_s": "modelled",
    "link_j": "modelled",
    "emulated_s": "modelled",
    "privacy": "modelled",
}
"""Source of each figure: measured on the host, counted by the emulator, or modelled from the counts."""

_BYTES: Final = ("bytes_up", "bytes_down")
_COSTS: Final = ("energy_j", "backbone_j", "link_j", "dram_bytes", "cycles", "emulated_s")

EMULATED_RULE: Final = (
    "chip time of a worker: the time of its chip plus the time of its transfers on its link; of a round: "
    "the time of its slowest worker; of the run: the sum of its rounds"
)

CYCLES_RULE: Final = (
    "cycles of a round: the largest number of its workers, which run in parallel; of the run: the sum of its rounds; "
    "by engine: busy cycles, summed over workers and rounds"
)
_SCORE_OF_WORKLOAD: Final = {"super-resolution": PSNR, "interpolation": PSNR, "video-captioning": metrics.CIDER}
"""The main metric of a run that has no score yet."""


def report_data(snapshot: Snapshot) -> JsonObject:
    """The content of `report.json`.

    `data` is None without private data. Its `examples` are those that each worker offered at the start, and its
    `workers` describe the newest finished `round`. A worker's `share` is its weight in the model; under secure
    aggregation it is None unless all weights are equal. `until_examples`, `until_unix_s` and `until_workers` are what a
    waiting run needs. `step` describes the newest training step. A run without training rounds has its backbone's cost
    in `initial`. In `final`, `link_j` covers all bytes, but `emulated_s` only the rounds.

    A row of `rounds` that has the key `merged` stands for several rounds, see `round_data`.

    `neurofed.report.gain` describes `gain` and `bursts`, and `neurofed.report.quality` describes `quality`.
    `neurofed.report.summary` describes `summary`, and `neurofed.report.links` describes `links`.

    Args:
        snapshot: the folded events.

    Returns:
        Data for JSON. An unknown number is None, never 0.
    """
    rounds, initial = [round_data(view) for view in snapshot.rounds], _scores_to_dict(snapshot.initial_metrics)
    if summing := snapshot.sums_round.workers:
        initial |= {name: sum(getattr(worker, name) for worker in summing) for name in _BYTES}
    if snapshot.initial_sums:
        initial["accuracy_interval"] = compute_interval(RoundView(sums=snapshot.initial_sums))
    if read_plan(snapshot).skips_rounds:  # else round 1 has the cost of the backbone
        totals = _compute_totals([worker_data(worker) for worker in summing], together=max)
        initial |= {name: totals[name] for name in _COSTS}
    if snapshot.hand_over.automatic and not snapshot.hand_over.model_round:
        initial["model_sha256"] = snapshot.hand_over.model_sha256
    quality = assess_model(snapshot)
    step = summarize_step(snapshot)
    report: JsonObject = {
        **_describe_run(snapshot),
        "headline": headline(snapshot),
        "best": summarize_best_round(snapshot),
        "gain": summarize_gain(snapshot),
        "bursts": summarize_bursts(snapshot),
        "warnings": [warning._asdict() for warning in find_warnings(snapshot)],
        "quality": quality.to_json() if quality else None,
        "baselines": summarize_baselines(snapshot),
        "initial": initial,
        "rounds": rounds,
        "final": {
            **summarize_rounds(initial, rounds, find_final_round(snapshot), snapshot.frozen_bytes_down),
            **_break_down_costs(snapshot),
            "workers": _total_by_worker([{"workers": _list_first_refit(snapshot)}, *rounds]),
        },
        "links": summarize_links(snapshot),
        "step": step,
        "operation_energy": summarize_operation_energy(snapshot),
        "fleet": [
            {
                "name": w.name,
                "chip": w.chip,
                "cores": w.cores,
                "version": w.version,
                "device": w.device,
                "present": w.present,
                "lacks_data": w.lacks_data,
            }
            for w in snapshot.workers
        ],
        "data": summarize_private_data(snapshot),
        "data_identity": snapshot.data_identity or None,
        "client_classes": _describe_client_classes(snapshot),
        "guarantee": summarize_guarantee(snapshot),
        "frozen_files": [
            {"setting": file.setting, "value": file.value, "sha256": file.sha256, "size_bytes": file.size_bytes}
            for file in snapshot.frozen_files
        ],
        "frozen_bytes_down": snapshot.frozen_bytes_down,
        "samples": [{"file": sample.file, "caption": sample.caption} for sample in snapshot.samples.samples],
        "uncounted_layers": list(snapshot.uncounted_layers),
        "counted_share": snapshot.counted_share if snapshot.HasField("counted_share") else None,
        "notes": _list_notes(snapshot),
        "events": snapshot.seq,
        "provenance": dict(PROVENANCE),
        "cycles_rule": CYCLES_RULE,
        "emulated_rule": EMULATED_RULE,
    }
    return {**report, "summary": summarize_run(snapshot, report, report["final"])}


def round_data(view: RoundView) -> JsonObject:
    """One round: the metrics of its new global model, its totals, and the part of each worker.

    Merged rounds have their totals, the scores of their `round`, and the key `merged`, which says which they are.
    """
    worker_rounds = [worker_data(worker_round) for worker_round in view.workers]
    aggregated = metrics.parts(view.train_metrics, metrics.STRATEGY)
    return {
        "round": view.round,
        **_scores_to_dict(view.metrics),
        "accuracy_interval": compute_interval(view),
        "evaluated_by": find_evaluator(view.metrics),
        "unfinished": view.unfinished,
        "train_loss": _get_finite(view.train_metrics, metrics.LOSS),
        **_compute_totals(worker_rounds, together=max),
        **(_describe_merged(view) if view.HasField("merged") else {}),
        "straggler": find_straggler(worker_rounds),
        "waited_for": find_awaited(view),
        "wall_s": view.wall_s if is_finished(view) else None,
        "updates": view.updates,
        "privacy": _drop_non_finite(metrics.parts(view.train_metrics, metrics.PRIVACY)),
        "model_sha256": view.model_sha256,
        "spike_rate": _get_finite(view.train_metrics, metrics.SPIKE_RATE),
        "spike_rates": _drop_non_finite(metrics.parts(view.train_metrics, metrics.SPIKE_RATE)),
        "gradient_densities": _drop_non_finite(metrics.parts(view.train_metrics, metrics.GRADIENT_DENSITY)),
        **({"strategy_metrics": _drop_non_finite(aggregated)} if aggregated else {}),
        "workers": worker_rounds,
    }


def _describe_merged(view: RoundView) -> JsonObject:
    costs = compute_round_costs(view)
    counts = {name: getattr(view.merged, name) for name in ("first_round", "last_round", "rounds", "finished_rounds")}
    link_bytes = round(costs.pop("link_bytes") or 0)
    return {**costs, "merged": {**counts, "link_bytes": link_bytes}}


def format_rounds(row: JsonObject) -> str:
    """The round of a row, or its merged rounds, such as `17–32`."""
    merged = row.get("merged")
    return f"{merged['first_round']}–{merged['last_round']}" if merged else str(row["round"])


def worker_data(worker_round: WorkerRound) -> JsonObject:
    """The part of one worker in a round."""
    return {
        "name": worker_round.name,
        "state": worker_state_name(worker_round.state),
        "reason": worker_round.reason,
        "step": worker_round.step,
        "steps": worker_round.steps,
        "examples": count_trained_examples(worker_round),
        "loss": _get_finite(worker_round.metrics, metrics.LOSS),
        "spike_rate": _get_finite(worker_round.metrics, metrics.SPIKE_RATE),
        "bytes_up": worker_round.bytes_up,
        "bytes_down": worker_round.bytes_down,
        "energy_j": _get_finite(worker_round.metrics, metrics.ENERGY_J),
        "backbone_j": _get_finite(worker_round.metrics, metrics.BACKBONE_J),
        "dram_bytes": _get_finite(worker_round.metrics, metrics.DRAM_BYTES),
        "cycles": _get_finite(worker_round.metrics, metrics.CYCLES),
        "chip_s": _get_finite(worker_round.metrics, metrics.CHIP_S),
        **compute_worker_costs(worker_round),
        **read_phases(worker_round),
        "metrics": _drop_non_finite(worker_round.metrics),
        "held_out": worker_round.held_out or None,
        "scores": _drop_non_finite(worker_round.scores),
        **({"done_rounds": worker_round.merged.done_rounds} if worker_round.HasField("merged") else {}),
    }


def find_final_round(snapshot: Snapshot) -> int | None:
    """The round of the run's model, if newer ones are unfinished or not chosen. None means the newest round."""
    if has_finished_model(snapshot) and any(view.unfinished for view in snapshot.rounds[-2:]):
        return snapshot.scored_round
    return snapshot.model_round if snapshot.HasField("hand_over") or keeps_earlier_model(snapshot) else None


def summarize_rounds(
    initial: JsonObject, rounds: Sequence[JsonObject], final_round: int | None = None, frozen_bytes: int = 0
) -> JsonObject:
    """The figures of a run: its newest measurements, and its costs so far. All that show a run take them from here.

    Args:
        initial: the scores of the initial model, and the bytes of the round of sums that has set it.
        rounds: the rounds, as from `round_data`.
        final_round: the round whose scores are wanted in place of the newest.
        frozen_bytes: the bytes of the frozen files that workers have received.

    Returns:
        Sums over all rounds; the scores of the newest evaluated model, of the round `round`, which is 0 for the initial
        one; and the newest firing rates, of the round `spike_round`.
    """
    finished = [row for row in rounds if row["wall_s"] is not None]
    scored = finished if final_round is None else [row for row in finished if row["round"] <= final_round]
    newest = scored[-1] if scored else {"round": 0, "train_loss": None, **initial}
    traced = next((row for row in reversed(rounds) if row["spike_rates"] or row["spike_rate"] is not None), None)
    totals = _compute_totals(rounds, together=sum)
    totals |= {name: totals[name] + initial.get(name, 0) for name in _BYTES}
    totals |= {name: initial[name] for name in _COSTS if name in initial}
    totals["link_j"] = _estimate_link_j([initial, *rounds], totals["bytes_up"] + totals["bytes_down"] + frozen_bytes)
    digests = (row.get("model_sha256") for row in reversed(scored or [initial]))
    return {
        "rounds": sum(row["merged"]["finished_rounds"] if "merged" in row else 1 for row in finished),
        **{name: newest[name] for name in ("round", "accuracy", "loss", "metrics", "train_loss")},
        "accuracy_interval": newest.get("accuracy_interval"),
        "evaluated_by": find_evaluator(newest["metrics"]),
        **totals,
        "cost_remark": describe_cost(totals["backbone_j"], newest["metrics"], totals["link_j"], frozen_bytes),
        "wall_s": reduce_known(sum, (row["wall_s"] for row in rounds)),
        "updates": sum(row["updates"] for row in rounds),
        "privacy": next((row["privacy"] for row in reversed(rounds) if row["privacy"]), {}),
        "spike_round": traced["round"] if traced else None,
        "spike_rate": traced["spike_rate"] if traced else None,
        "spike_rates": traced["spike_rates"] if traced else {},
        "gradient_densities": traced["gradient_densities"] if traced else {},
        "model_sha256": next(filter(None, digests), ""),
    }


def _estimate_link_j(rows: Sequence[JsonObject], moved_bytes: int) -> float | None:
    """The energy of all transfers. Workers describe their links only with an update, so the rounds give the rate."""
    known = [row for row in rows if row.get("link_j") is not None]
    known_bytes = sum(
        row["merged"]["link_bytes"] if "merged" in row else row["bytes_up"] + row["bytes_down"] for row in known
    )
    known_j = reduce_known(sum, (row["link_j"] for row in known))
    if known_j is None or not known_bytes:
        return known_j
    return finite(known_j * (moved_bytes / known_bytes))


def headline(snapshot: Snapshot) -> str:
    """The name of the main metric: one of `MAIN_SCORES`, or the workload's own metric."""
    latest = next((v.metrics for v in reversed(snapshot.rounds) if v.metrics), snapshot.initial_metrics)
    names = {*latest} - {metrics.LOSS, metrics.CLIP_S}
    others = sorted(name for name in names if not name.startswith(f"{metrics.WORKERS}/"))
    if not others:
        return _SCORE_OF_WORKLOAD.get(snapshot.spec.workload, metrics.ACCURACY)
    return next((name for name in MAIN_SCORES if name in others), others[0])


def _describe_run(snapshot: Snapshot) -> JsonObject:
    """What was trained, and how the run ended."""
    spec, code = snapshot.spec, snapshot.code
    return {
        "run_id": snapshot.run_id,
        "version": snapshot.version,
        "commit": snapshot.commit,
        "upgrades": [
            {"from_version": one.from_version, "to_version": one.to_version, "first_round": one.first_round}
            for one in snapshot.upgrades
        ],
        "package": {"name": code.package, "version": code.version, "sha256": code.sha256} if code.sha256 else None,
        "state": run_state_name(snapshot.state),
        "condition": describe_run_condition(snapshot),
        "reason": snapshot.reason,
        "exit_code": snapshot.exit_code,
        "workload": spec.workload,
        "preset": spec.preset,
        "seed": spec.seed,
        "workers": spec.workers,
        "rounds_planned": spec.rounds,
        "strategy": spec.strategy,
        "codec": spec.codec,
        "chips": sorted({w.chip for w in snapshot.workers if w.chip} or {spec.chip}),
        "cost_rules": list_cost_rules(snapshot),
        "spec": _options_to_dict(spec),
        "settings": _settings_to_dict(spec),
        "resolved_settings": _resolved_settings_to_dict(spec),
        "parameters": snapshot.parameters,
        "model_bytes": snapshot.model_bytes,
        "started_unix_s": snapshot.started_unix_s,
        "updated_unix_s": snapshot.updated_unix_s,
        "training_s": snapshot.training_s,
        "until_examples": snapshot.until_examples or None,
        "until_unix_s": finite(snapshot.until_unix_s) or None,
        "until_workers": snapshot.until_workers or None,
        "until_upgraded": snapshot.until_upgraded,
        "standing": summarize_standing_run(snapshot),
    }


def _describe_client_classes(snapshot: Snapshot) -> JsonObject | None:
    """The names of the classes, and each client's examples of them; None if the run does not know them."""
    if not (clients := snapshot.client_classes or snapshot.data.client_classes):
        return None
    classes = (snapshot.data.classes or snapshot.classes)[: len(clients[0].examples)]
    return {"classes": classes, "clients": [{"name": one.name, "examples": list(one.examples)} for one in clients]}


def _list_notes(snapshot: Snapshot) -> list[str]:
    """A long run drops its oldest notes, but those of its upgrades explain its figures."""
    lasting = [describe_upgrade(upgrade) for upgrade in snapshot.upgrades]
    if snapshot.examples_changed_round:
        lasting.append(describe_changed_examples(snapshot.examples_changed_round))
    dropped = [text for text in lasting if text not in snapshot.notes]
    return [*dropped, *snapshot.notes, *_describe_sample(snapshot)]


def _describe_sample(snapshot: Snapshot) -> list[str]:
    reported = [worker.metrics for view in snapshot.rounds for worker in view.workers]
    steps, estimated = (sum(one.get(name, 0) for one in reported) for name in (metrics.STEPS, metrics.ESTIMATED_STEPS))
    counted = f"the meter has counted {steps - estimated:.0f} of {steps:.0f} training steps"
    return [f"the cost and the firing rates of the training are from a sample: {counted}"] if estimated else []


def _options_to_dict(spec: RunSpec) -> JsonObject:
    """All options of the run, except the settings."""
    values = {field.name: getattr(spec, field.name) for field in spec.DESCRIPTOR.fields if not field.is_repeated}
    return {key: None if isinstance(v, float) and not math.isfinite(v) else v for key, v in values.items()}


def _settings_to_dict(spec: RunSpec) -> JsonObject:
    """The workload's changed settings, then the others with a prefix, such as `strategy.lr`."""
    settings = {}
    for kind, choice in CHOICES.items():
        prefix = "" if kind == "workload" else f"{kind}."
        settings.update(
            {prefix + key: _decode_setting(text) for key, text in sorted(getattr(spec, choice.settings).items())}
        )
    return settings


def _resolved_settings_to_dict(spec: RunSpec) -> JsonObject:
    """All settings of the workload."""
    texts = {**spec.resolved_settings, **{key_to_field(key): text for key, text in spec.settings.items()}}
    return {name: _decode_setting(text) for name, text in sorted(texts.items())}


def _break_down_costs(snapshot: Snapshot) -> JsonObject:
    """The costs of the run in parts."""
    views = [snapshot.sums_round] if read_plan(snapshot).skips_rounds else snapshot.rounds
    reported = [worker_round.metrics for view in views for worker_round in view.workers]
    return {
        "energy_by_part": _nest_paths(sum_metric_parts(reported, metrics.ENERGY_J)),
        "dram_by_class": sum_metric_parts(reported, metrics.DRAM_BYTES),
        "cycles_by_engine": sum_metric_parts(reported, metrics.CYCLES),
        "ops": {
            "dense": sum_metric_parts(reported, metrics.OPS_DENSE),
            "executed": sum_metric_parts(reported, metrics.OPS_EXECUTED),
        },
    }


def _list_first_refit(snapshot: Snapshot) -> list[JsonObject]:
    """Each worker's part in the head refit of round 0. If training rounds follow, round 1 has its chip's cost."""
    parts = [worker_data(worker) for worker in snapshot.sums_round.workers]
    unbilled = {} if read_plan(snapshot).skips_rounds else {"examples": 0, "loss": None, **dict.fromkeys(_COSTS)}
    return [part | unbilled for part in parts]


def _total_by_worker(rounds: list[JsonObject]) -> list[JsonObject]:
    """The totals of each worker over the run, by name."""
    worker_rounds: dict[str, list[JsonObject]] = {}
    for row in rounds:
        for worker_round in row["workers"]:
            worker_rounds.setdefault(worker_round["name"], []).append(worker_round)
    return [
        {
            "name": name,
            "loss": next(
                (worker_round["loss"] for worker_round in reversed(its_rounds) if worker_round["loss"] is not None),
                None,
            ),
            **_compute_totals(its_rounds, together=sum),
        }
        for name, its_rounds in sorted(worker_rounds.items())
    ]


def _scores_to_dict(scores: Mapping[str, float]) -> JsonObject:
    return {
        "accuracy": _get_finite(scores, metrics.ACCURACY),
        "loss": _get_finite(scores, metrics.LOSS),
        "metrics": _drop_non_finite(scores),
    }


def find_straggler(worker_rounds: list[JsonObject]) -> str | None:
    """The slowest worker of a round by chip time; None if there is only one."""
    timed = [worker_round for worker_round in worker_rounds if worker_round["emulated_s"] is not None]
    return str(max(timed, key=lambda worker_round: worker_round["emulated_s"])["name"]) if len(timed) > 1 else None


def _compute_totals(rows: Sequence[JsonObject], together: Callable[[list[float]], float]) -> JsonObject:
    """Totals. `together` combines times: the maximum for workers, which run in parallel, and the sum for rounds."""
    examples = [row["examples"] for row in rows]
    return {
        "examples": None if None in examples else sum(examples),
        "bytes_up": sum(row["bytes_up"] for row in rows),
        "bytes_down": sum(row["bytes_down"] for row in rows),
        "energy_j": reduce_known(sum, (row["energy_j"] for row in rows)),
        "backbone_j": reduce_known(sum, (row["backbone_j"] for row in rows)),
        "link_j": reduce_known(sum, (row["link_j"] for row in rows)),
        "dram_bytes": reduce_known(sum, (row["dram_bytes"] for row in rows)),
        "cycles": reduce_known(together, (row["cycles"] for row in rows)),
        "emulated_s": reduce_known(together, (row["emulated_s"] for row in rows)),
    }


def sum_metric_parts(reported: Iterable[Mapping[str, float]], name: str) -> dict[str, float]:
    """Sum each part of a structured metric over all reports."""
    values: dict[str, list[float]] = {}
    for report in reported:
        for part, value in _drop_non_finite(metrics.parts(report, name)).items():
            values.setdefault(part, []).append(value)
    return _drop_non_finite({part: sum(part_values) for part, part_values in values.items()})


def _nest_paths(flat: Mapping[str, float]) -> dict[str, dict[str, float]]:
    """`{'fp/mac': 1}` as `{'fp': {'mac': 1}}`; totals are left out."""
    nested: dict[str, dict[str, float]] = {}
    for path, value in flat.items():
        first, _, rest = path.partition("/")
        if rest:
            nested.setdefault(first, {})[rest] = value
    return nested


def _drop_non_finite(values: Mapping[str, float]) -> dict[str, float]:
    """Remove the values that JSON cannot represent."""
    return {name: values[name] for name in sorted(values) if math.isfinite(values[name])}


def _get_finite(values: Mapping[str, float], name: str) -> float | None:
    return finite(values.get(name))


def _decode_setting(setting: str) -> object:
    try:
        return parse_json(setting, parse_constant=str, parse_float=_parse_finite_float)
    except ValueError:
        return setting


def _parse_finite_float(text: str) -> float | str:
    return float(text) if math.isfinite(float(text)) else text

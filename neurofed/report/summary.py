"""The summary of a run. The terminal, the page and the report show these texts, and compose none of their own."""

from __future__ import annotations

import functools
import math
import shlex
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

from neurofed import metrics, units
from neurofed.events.fold import count_held_out
from neurofed.events.summary import finite, is_over, one_line
from neurofed.options.model_choice import BEST
from neurofed.options.plan import has_finished_model, keeps_earlier_model
from neurofed.options.standing import is_standing
from neurofed.plugins import find_workload, is_built_in_workload
from neurofed.report.gain import name_scored_examples
from neurofed.report.quality import WARNING_TITLES, assess_model, describe_slight_rise
from neurofed.scoring.best import choose_score, format_references, format_score, get_score_title
from neurofed.scoring.scores import MAX_INTERVAL_WIDTH, Scores
from neurofed.system.commands import adapt_commands, format_command
from neurofed.system.deployment import read_deployment
from neurofed.units import format_quantity
from neurofed.v1.control_pb2 import RunSpec, RunState
from neurofed.v1.monitor_pb2 import RoundView, Snapshot

PREDICT: Final = "predict FILE_OR_FOLDER"
UPSCALE: Final = "upscale IMAGE_OR_FOLDER"
UPSCALING: Final = "super-resolution"
MODEL_COMMANDS: Final = {
    "changing-world": PREDICT,
    "image-classification": PREDICT,
    "interpolation": "predict IMAGE_OR_FOLDER",  # `interpolate` takes no run, so it would not use the dictionaries
    UPSCALING: UPSCALE,
    "tclsta": PREDICT,
    "video-captioning": "caption VIDEO",
    "video-classification": PREDICT,
}
"""The command for the model of each built-in workload. To ask its task would import torch, and might read its data."""
_EXAMPLE_NOUNS: Final = {
    **dict.fromkeys(("changing-world", "image-classification", "interpolation", "super-resolution"), "image"),
    **dict.fromkeys(("tclsta", "video-captioning", "video-classification"), "clip"),
}
_KEEPS_START: Final = "the run keeps the model of round 0"
_FEW_EXAMPLES: Final = "few-examples"
"""This warning asks for no action, and the uncertainty already shows its effect. So it is one of the notes."""


def summarize_run(
    snapshot: Snapshot, report: Mapping[str, Any], figures: Mapping[str, Any], out: Path | None = None
) -> dict[str, Any]:
    """The key `summary` of `report.json` and of the page's view.

    `headline`, `uncertainty`, `energy`, `links`, `next_step` and `warnings` belong in plain sight, and `notes` can be
    folded away. `advice` repeats those notes that suggest an action. The `totals` include features and backbones.

    Args:
        snapshot: the folded events.
        report: the other keys of `report_data`, without those of the rounds.
        figures: the result of `summarize_rounds`.
        out: the folder of the runs, if the command for the model is to name it.
    """
    name = report["headline"]
    scores = _get_model_scores(snapshot)
    quality = assess_model(snapshot)
    counts = quality.scores if quality else None
    score = format_score(name, scores[name]) if finite(scores.get(name)) is not None else ""
    chance = 1 / len(snapshot.classes) if name == metrics.ACCURACY and len(snapshot.classes) > 1 else None
    pictures = _advise_on_pictures(snapshot)
    traffic_bytes = figures["bytes_up"] + figures["bytes_down"] + snapshot.frozen_bytes_down
    advice = _list_advice(snapshot, report, counts.examples if counts else 0)
    return {
        "task": _describe_task(snapshot, chance),
        "chance": chance,
        "score": score,
        "headline": _write_headline(snapshot, name, score, counts, figures["rounds"]),
        "uncertainty": _describe_interval(counts) if counts else _describe_references(scores, name),
        "energy": _describe_energy(figures["energy_j"], figures["backbone_j"]),
        "traffic": _describe_traffic(traffic_bytes, snapshot.frozen_bytes_down, snapshot.comparison_bytes),
        "links": report["links"]["text"] if report["links"] else "",
        "totals": {
            "energy_j": figures["energy_j"],
            "features_j": figures["backbone_j"],
            "traffic_bytes": traffic_bytes,
            "backbone_bytes": snapshot.frozen_bytes_down,
        },
        "next_step": _find_next_step(snapshot, out),
        "warnings": [
            {**warning, "text": adapt_commands(warning["text"]), "title": WARNING_TITLES[warning["kind"]]}
            for warning in report["warnings"]
            if warning["kind"] != _FEW_EXAMPLES
        ],
        "advice": [*advice, pictures] if pictures else advice,
        "notes": _list_notes(report, figures, advice, pictures),
    }


def _find_scored_round(snapshot: Snapshot) -> RoundView:
    """The round of the model that the run keeps. A newer one may be refused or unfinished."""
    views = (view for view in reversed(snapshot.rounds) if view.round == snapshot.scored_round)
    return next(views, RoundView())


def _get_model_scores(snapshot: Snapshot) -> Mapping[str, float]:
    return _find_scored_round(snapshot).metrics if snapshot.scored_round else snapshot.initial_metrics


def _describe_task(snapshot: Snapshot, chance: float | None) -> str:
    run = snapshot.spec
    if run.data and chance:
        subject = f"{len(snapshot.classes)} classes of the local data {run.data!r}"
    elif run.data:
        subject = f"{run.workload} on the local data {run.data!r}"
    else:
        subject = _describe_workload(run.workload)
    if not subject:
        return ""
    guess = f" Guessing gives {units.percent(chance)}." if chance else ""
    return one_line(f"{subject[0].upper()}{subject[1:].removesuffix('.')}.{guess}")


@functools.lru_cache(maxsize=16)  # live views ask at each event
def _describe_workload(name: str) -> str:
    """A plug-in gets only its name, so that a machine without it shows the same summary."""
    if not is_built_in_workload(name):
        return name
    return str(getattr(find_workload(name), "summary", name))


def _write_headline(snapshot: Snapshot, name: str, score: str, counts: Scores | None, rounds: int) -> str:
    if not score and rounds:
        outcome = f"; {_KEEPS_START}" if _keeps_start(snapshot) else ""
        return f"No score after {format_quantity(rounds, 'round')}{outcome}"
    if not score:
        return "No score" if is_over(snapshot.state) else "No score yet"
    if name != metrics.ACCURACY:
        score = f"{one_line(get_score_title(name), 20)} {score}"
    kind = name_scored_examples(_get_model_scores(snapshot))
    noun = f"{kind} {_EXAMPLE_NOUNS.get(snapshot.spec.workload, 'example')}"
    examples = format_quantity(counts.examples, noun) if counts else f"the {noun}s"
    return f"{score} on {examples}{_describe_course(snapshot, name, rounds)}{_describe_unfinished(snapshot, name)}"


def _describe_unfinished(snapshot: Snapshot, name: str) -> str:
    """The score of a newer model that awaits its last sums. Without it, a headline would stand still in training."""
    newest = next((view for view in reversed(snapshot.rounds) if view.metrics), RoundView())
    score = finite(newest.metrics.get(name))
    if score is None or not newest.unfinished or newest.round <= snapshot.scored_round:
        return ""
    return f"; {format_score(name, score)} in round {newest.round} (before the head refit)"


def _keeps_start(snapshot: Snapshot) -> bool:
    return (snapshot.hand_over.automatic or keeps_earlier_model(snapshot)) and not snapshot.scored_round


def _describe_course(snapshot: Snapshot, name: str, rounds: int) -> str:
    """The end of a headline: how training has led to the score."""
    kept = snapshot.scored_round
    if _keeps_start(snapshot) and rounds:
        return f"; {format_quantity(rounds, 'round')} brought no gain, so {_KEEPS_START}"
    if not kept:
        return ", before training" if snapshot.spec.rounds else ", without training rounds"
    duration = format_quantity(kept, "round")
    if kept < rounds:
        duration = f"{kept} of {rounds} rounds"
    scores = _get_model_scores(snapshot)
    before = finite(snapshot.initial_metrics.get(name))
    if before is None or not _has_same_examples(snapshot, scores):
        return f", after {duration}"
    if format_score(name, before) == format_score(name, scores[name]):
        return f", unchanged in {duration}"
    return f", {'up' if scores[name] > before else 'down'} from {format_score(name, before)} in {duration}"


def _has_same_examples(snapshot: Snapshot, scores: Mapping[str, float]) -> bool:
    """Whether round 0 was scored on the examples of these scores, as far as that is known."""
    kind = name_scored_examples(scores)
    if kind != name_scored_examples(snapshot.initial_metrics):
        return False
    if kind == "test":
        return not snapshot.spec.new_classes
    view = _find_scored_round(snapshot)
    return not is_standing(snapshot.spec) and count_held_out(view) == count_held_out(snapshot.sums_round)


def _describe_interval(counts: Scores) -> str:
    low, high = counts.interval
    claim = f"true accuracy may be {math.floor(100 * low)} to {math.ceil(100 * high)} % (95 % interval)."
    if high - low <= MAX_INTERVAL_WIDTH:
        return f"The {claim}"
    unit = "group" if counts.sums.groups < counts.examples else "example"
    return f"With only {format_quantity(counts.sums.groups, unit)}, the {claim}"


def _describe_references(scores: Mapping[str, float], name: str) -> str:
    references = format_references(scores, name)
    if name == metrics.CIDER and metrics.CONSTANT_CIDER in scores:
        references = f"constant caption {format_score(name, scores[metrics.CONSTANT_CIDER])}"
    return f"For comparison: {references}." if references else ""


def _describe_energy(energy_j: float | None, features_j: float | None) -> str:
    if not energy_j:
        return ""
    features = f", {100 * features_j / energy_j:.0f} % of it for features" if features_j else ""
    return f"{units.energy(energy_j)} on the chips (modelled){features}"


def _describe_traffic(traffic_bytes: int, backbone_bytes: int, comparison_bytes: int) -> str:
    if not traffic_bytes:
        return ""
    files = f", with {units.data(backbone_bytes)} of backbones and other weight files" if backbone_bytes else ""
    comparisons = f", and {units.data(comparison_bytes)} more to compare models" if comparison_bytes else ""
    return f"{units.data(traffic_bytes)} of traffic (measured){files}{comparisons}"


def _find_next_step(snapshot: Snapshot, out: Path | None) -> dict[str, str] | None:
    """`neurofed run` prints its own commands, because only it knows its folders."""
    if not is_over(snapshot.state):
        return None
    if snapshot.state == RunState.RUN_STATE_FAILED:
        return {"text": "Remove the cause of the failure, and resume the run", "command": ""}
    if snapshot.unfinished_round:
        return {"text": "Resume the run to finish its model", "command": ""}
    if not has_finished_model(snapshot):
        return {"text": "Resume the run to get a model", "command": ""}
    return _describe_use(snapshot, out)


def _describe_use(snapshot: Snapshot, out: Path | None) -> dict[str, str]:
    """The step that uses a run's model with one of `MODEL_COMMANDS`, or that saves it if there is none."""
    if is_below_shipped(snapshot):
        return {"text": "Use the shipped network, which is better than this model", "command": format_command(UPSCALE)}
    run_id, command = one_line(snapshot.run_id), MODEL_COMMANDS.get(snapshot.spec.workload, "")
    deployment = read_deployment()
    if deployment == "kubernetes":  # the user's files cannot reach the pod's volume
        use = format_command(f"{command} --model {run_id}.safetensors") if command else ""
        text = "Copy the model from the aggregator's pod, as the manual's page on Kubernetes shows"
        return {"text": f"{text}{', and use it' if use else ''}", "command": use}
    text = f"Use the model{name_domain(snapshot.spec)}" if command else "Save the model"
    arguments = f"{command} --run {run_id}" if command else f"export {run_id} --model model.safetensors"
    if deployment == "compose":
        text += f" {'on files ' if command else ''}in the folder that NEUROFED_FILES names in deploy/.env"
    elif out:
        arguments += f" --out {shlex.quote(str(out.absolute()))}"
    return {"text": text, "command": format_command(arguments)}


def name_domain(run: RunSpec) -> str:
    """The words that follow "use the model" if it suits only some files. The demo's model harms photos."""
    return " for images of text" if (run.workload, run.preset, run.data) == (UPSCALING, "text", "") else ""


def is_below_shipped(snapshot: Snapshot) -> bool:
    """Whether the run's model has a lower score than the network that `upscale` uses without a run."""
    scores = _get_model_scores(snapshot)
    name = choose_score(snapshot.spec, scores)
    shipped = scores.get(f"{name}/{metrics.SHIPPED}")
    return shipped is not None and not scores[name] >= shipped


def _advise_on_pictures(snapshot: Snapshot) -> str:
    """Workers send no images, so only a machine that has some can show the result."""
    run = snapshot.spec
    if run.workload != UPSCALING or not run.data or snapshot.state != RunState.RUN_STATE_COMPLETED:
        return ""
    command = format_command(f"evaluate FOLDER --run {one_line(snapshot.run_id)} --html page.html")
    return f"To see your images before and after, run `{command}`."


def _list_advice(snapshot: Snapshot, report: Mapping[str, Any], examples: int) -> list[str]:
    gain, best = report["gain"], report["best"]
    advice = [gain["advice"]] if gain and gain["advice"] else []
    if rise := describe_slight_rise(snapshot, examples):
        advice.append(rise)
    if best and best["round"] != snapshot.model_round and is_over(snapshot.state):
        advice.append(one_line(f"{best['text']}. Use it as {snapshot.run_id}@{BEST}"))
    return advice


def _list_notes(
    report: Mapping[str, Any], figures: Mapping[str, Any], advice: list[str], pictures: str
) -> list[dict[str, str]]:
    texts = {}
    if gain := report["gain"]:
        title = "What training has added" if gain["kept_round"] is None else f"Why round {gain['kept_round']}?"
        texts[title] = gain["text"]
    if report["bursts"]:
        texts["The last training cycle"] = report["bursts"][-1]["text"]
    caveats = [warning["text"] for warning in report["warnings"] if warning["kind"] == _FEW_EXAMPLES]
    if report["quality"] and report["quality"]["selected"]:
        caveats.append("The same examples had a say in the choice of the model, so expect less on new data.")
    texts["How sure is the score?"] = " ".join(caveats)
    texts["How to get a better model"] = " ".join(advice)
    texts["How does the result look?"] = pictures
    if report["baselines"]:
        texts["Is the federation better than one worker?"] = report["baselines"]["verdict"]
    texts["What the cost includes"] = figures["cost_remark"]
    return [{"title": title, "text": adapt_commands(text)} for title, text in texts.items() if text]


def list_summary_lines(summary: Mapping[str, Any]) -> list[str]:
    """The headline of a summary, and the sentences below it, as plain text."""
    cost = "; ".join(filter(None, (summary["energy"], summary["traffic"])))
    lines = (f"{summary['headline']}.", summary["uncertainty"], f"{cost}." if cost else "", summary.get("links"))
    return [line for line in lines if line]

"""Says what the modelled cost of a run includes. The report, the page and the terminal show this text."""

from __future__ import annotations

from collections.abc import Mapping

from neurofed import metrics, units


def describe_cost(
    backbone_j: float | None, scores: Mapping[str, float], link_j: float | None = None, frozen_bytes: int = 0
) -> str:
    """A backbone's share of the energy, and what files, links and host add. Empty for a run with none of these."""
    parts = (
        _describe_files(frozen_bytes),
        _describe_link(link_j),
        _describe_backbone(backbone_j),
        _describe_host(scores),
        _describe_optimizer(scores),
    )
    return " ".join(filter(None, parts))


def _describe_files(frozen_bytes: int) -> str:
    if not frozen_bytes:
        return ""
    return (
        f"In addition to the bytes down, the workers received {units.data(frozen_bytes)} of weights as files "
        "(measured)."
    )


def _describe_link(link_j: float | None) -> str:
    if not link_j:
        return ""
    return f"The workers' network links need {units.energy(link_j)} in addition to the chips' energy (modelled)."


def _describe_optimizer(scores: Mapping[str, float]) -> str:
    macs = _find_score(scores, f"{metrics.HOST_MACS}/optimizer")
    if not macs:
        return ""
    return f"In each step, the host also does {units.count(macs)} multiply-accumulates for the optimizer (counted)."


def _find_score(scores: Mapping[str, float], name: str) -> float | None:
    return scores.get(name, scores.get(f"{metrics.WORKERS}/{name}"))


def _describe_backbone(backbone_j: float | None) -> str:
    if backbone_j is None:
        return ""
    return (
        f"The energy includes {units.energy(backbone_j)} for computing features. A frozen backbone computes them once "
        "for each training example, and a trained backbone computes them again for each head refit. The energy "
        "leaves out evaluation and the host's work, such as decoding images, masking their statistics, and ridge "
        "regression."
    )


def _describe_host(scores: Mapping[str, float]) -> str:
    macs = _find_score(scores, f"{metrics.HOST_MACS}/inference")
    flow_pixels = _find_score(scores, metrics.HOST_FLOW_PIXELS)
    if macs is None:
        return ""
    flow = f", and it computes the optical flow of {units.count(flow_pixels)} pixels" if flow_pixels else ""
    return (
        f"The host's share is not in the energy: for one prediction, it does {units.count(macs)} "
        f"multiply-accumulates in attention, recurrent and output layers{flow} (counted)."
    )

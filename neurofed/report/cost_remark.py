"""Says what the modelled cost of a run includes. The report, the page and the terminal show this text."""

from __future__ import annotations

from collections.abc import Mapping

from neurofed import metrics, units


def describe_cost(backbone_j: float | None, scores: Mapping[str, float]) -> str:
    """A frozen backbone's share of the energy, and the work that no chip does. Empty for a run with neither."""
    return " ".join(filter(None, (_describe_backbone(backbone_j), _describe_host(scores))))


def _describe_backbone(backbone_j: float | None) -> str:
    if backbone_j is None:
        return ""
    return (
        f"The energy includes {units.energy(backbone_j)} for the frozen backbone: one pass of each training example, "
        "cached or not, and two if the backbone is fine-tuned. Not included are evaluation and the host's work, such "
        "as decoding images, masking their statistics, and ridge regression."
    )


def _describe_host(scores: Mapping[str, float]) -> str:
    macs, flow_pixels = (
        scores.get(name, scores.get(f"{metrics.WORKERS}/{name}"))
        for name in (f"{metrics.HOST_MACS}/inference", metrics.HOST_FLOW_PIXELS)
    )
    if macs is None:
        return ""
    flow = f", and it computes the optical flow of {units.count(flow_pixels)} pixels" if flow_pixels else ""
    return (
        f"The host's share is not in the energy: for one prediction, it does {units.count(macs)} "
        f"multiply-accumulates in attention, recurrent and output layers{flow} (counted)."
    )

"""Says what the cost of a run with a frozen backbone includes. The report, the page and the terminal show this text."""

from __future__ import annotations

from neurofed import units


def describe_backbone_cost(backbone_j: float | None) -> str:
    """The backbone's share of the energy, and the work that no chip does. Empty for a run without that share."""
    if backbone_j is None:
        return ""
    return (
        f"The energy includes {units.energy(backbone_j)} for the frozen backbone: one pass of each training example, "
        "even if a cache had its features. Not included are evaluation, and what runs on the host: converting the "
        "backbone, decoding images, averaging and scaling features, summing and masking their statistics, ridge "
        "regression, and the detector of unknown images."
    )

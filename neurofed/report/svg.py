"""Parts of all charts: the frame, grid lines with labels, and points with a tooltip."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from html import escape
from typing import Final

PALETTE_SIZE: Final = 8
"""Number of colours in the style sheet. Class `cN` has the N-th colour."""


def draw_svg(width: int, height: int, label: str, body: str, kind: str = "chart") -> str:
    """An `<svg>` element. `label` is its description for screen readers."""
    return f'<svg class="{kind}" viewBox="0 0 {width} {height}" role="img" aria-label="{escape(label)}">{body}</svg>'


def draw_grid_lines(
    values: Iterable[float], up: Callable[[float], float], name: Callable[[float], str], left: float, right: float
) -> str:
    """Horizontal grid lines.

    Args:
        values: one for each line.
        up: gives the position of a value in pixels.
        name: gives the label of a value.
        left: start of the lines. Labels are to the left of it.
        right: end of the lines.
    """
    return "".join(
        f'<line class="grid" x1="{left}" x2="{right}" y1="{up(y):.1f}" y2="{up(y):.1f}"/>'
        f'<text x="{left - 7}" y="{up(y) + 4:.1f}" text-anchor="end">{escape(name(y))}</text>'
        for y in values
    )


def draw_point(x: float, y: float, colour: int, radius: float, text: str) -> str:
    """A point with a tooltip."""
    where = f'cx="{x:.1f}" cy="{y:.1f}" r="{radius}"'
    return f'<circle class="c{colour % PALETTE_SIZE}" {where}><title>{escape(text)}</title></circle>'

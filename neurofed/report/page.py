"""The templates of the pages and charts, and their style sheet. A page has no scripts, and loads no other files."""

from __future__ import annotations

from base64 import b64encode
from importlib import resources
from typing import Final

from neuro_engine.markup import Templates
from neurofed import units

TEMPLATES: Final = Templates("neurofed.report", "neuro_engine.pictures", units=units)


def render_page(name: str, /, **data: object) -> str:
    """Fill in a template that extends `page.html.jinja`."""
    return TEMPLATES.render(name, style=read_style(), **data)


def read_style() -> str:
    """The style sheet of all pages."""
    return resources.files("neurofed.report").joinpath("report.css").read_text(encoding="utf-8")


def encode_image(content: bytes, kind: str = "png") -> str:
    """An image file as a URL that contains it."""
    return f"data:image/{kind};base64,{b64encode(content).decode()}"

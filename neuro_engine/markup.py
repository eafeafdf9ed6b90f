"""Renders the Jinja templates that hold all HTML and SVG of the project. Every value is escaped.

Python computes only plain data, such as the tables of `neurofed.report.parts`, and the templates turn them into markup.
Each Jinja environment is made here, and also refuses a missing value. So a name from a user or a worker stays text.
Only the project's own style sheet is marked as safe.
"""

from __future__ import annotations

import re
from functools import cached_property, partial
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from jinja2 import Environment

_NOT_XML: Final = re.compile("[\x00-\x08\x0b-\x1f\ud800-\udfff\ufffe\uffff]")


class Templates:
    """The files in the folder `templates` of some packages. All of these templates can use the names in `helpers`."""

    def __init__(self, *packages: str, **helpers: object) -> None:
        self._packages = packages
        self._helpers = helpers

    def render(self, name: str, /, **data: object) -> str:
        """Fill in the template `NAME.jinja`. It is an error if the template uses a value that `data` lacks."""
        text = self._environment.get_template(f"{name}.jinja").render(data)
        # XML has no escapes for these characters, and one of them makes a whole image unreadable.
        return _NOT_XML.sub("\ufffd", text) if name.endswith(".svg") else text

    @cached_property
    def _environment(self) -> Environment:
        import jinja2  # most commands write no markup

        environment = jinja2.Environment(
            loader=jinja2.ChoiceLoader([jinja2.PackageLoader(package) for package in self._packages]),
            autoescape=True,
            undefined=jinja2.StrictUndefined,
            trim_blocks=True,
            lstrip_blocks=True,
            keep_trailing_newline=True,
            auto_reload=False,
        )
        environment.globals.update(self._helpers, zip=partial(zip, strict=True))
        environment.filters["type_name"] = lambda value: type(value).__name__
        return environment

"""What an action will do, in the server's words. A page shows them before it acts, and adds none of its own."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from starlette.responses import JSONResponse, Response

from neurofed.system.commands import adapt_commands


class Choice(NamedTuple):
    """A button of a dialog. With `min_workers`, it resumes a run with that option."""

    label: str
    min_workers: int = 0


class Effect(NamedTuple):
    """A question, what follows from a yes, and the ways to say yes. Without paragraphs, there is nothing to ask."""

    title: str = ""
    paragraphs: Sequence[str] = ()
    choices: Sequence[Choice] = ()

    def to_response(self) -> Response:
        """The JSON that `confirmThen` in actions.js shows."""
        paragraphs = [adapt_commands(text) for text in self.paragraphs if text]
        choices = [choice._asdict() for choice in self.choices]
        return JSONResponse({"title": self.title, "paragraphs": paragraphs, "choices": choices})


def report_done(words: str, **more: object) -> Response:
    """The answer to an action, with the sentence on what has happened."""
    return JSONResponse({"done": True, "words": adapt_commands(words), **more})

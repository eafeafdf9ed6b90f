"""A trace that keeps the examples of a batch apart, so that each gets the cost that it has alone."""

from __future__ import annotations

from neuro_engine.trace import Trace


class ExampleTraces(Trace):
    """The integer kernel counts each example into a trace of its own. Other engines count the batch into this one.

    Attributes:
        examples: the trace of each example.
    """

    def __init__(self, examples: list[Trace]) -> None:
        super().__init__()
        self.examples = examples

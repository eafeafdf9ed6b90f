"""Traces of rounds, which show where the time goes, on the aggregator and on the workers. Off by default.

The number of a span is computed from the run, its time of submission, the round, the task and the worker. So a worker's
span appears below the aggregator's, and a stored log gives the same numbers. A repeated round has a trace of its own.
"""

from neurofed.telemetry.spans import RoundSpans, Span, work_span

__all__ = ["RoundSpans", "Span", "work_span"]

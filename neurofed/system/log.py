"""Logging of the long-running processes: one line for each record on standard error."""

from __future__ import annotations

import json
import logging
from datetime import UTC, datetime

from neurofed.system.commands import adapt_commands


class _JsonFormatter(logging.Formatter):
    """A JSON object per line, for programs that collect logs."""

    def format(self, record: logging.LogRecord) -> str:
        entry = {
            "time": datetime.fromtimestamp(record.created, UTC).isoformat(timespec="milliseconds"),
            "level": record.levelname,
            "logger": record.name,
            "message": adapt_commands(record.getMessage()),
        }
        if record.exc_info:
            entry["traceback"] = self.formatException(record.exc_info)
        return json.dumps(entry)


class _TextFormatter(logging.Formatter):
    def format(self, record: logging.LogRecord) -> str:
        return adapt_commands(super().format(record))


def configure(level: str = "INFO", kind: str = "text") -> None:
    """Send records of `level` and above to standard error, as `text` or `json`."""
    handler = logging.StreamHandler()
    text = _TextFormatter("%(asctime)s %(levelname)s %(name)s: %(message)s")
    handler.setFormatter(_JsonFormatter() if kind == "json" else text)
    logging.basicConfig(level=level.upper(), handlers=[handler])

from __future__ import annotations

from pathlib import Path

import pytest
from support_monitor import a_spec, numbered

from neurofed.cli import cli
from neurofed.errors import ConfigError
from neurofed.events.log import to_json_line
from neurofed.v1.monitor_pb2 import RunSubmitted


def test_another_workload_enlarges_nothing(tmp_path: Path) -> None:
    (event,) = numbered(RunSubmitted(run_id="clips", spec=a_spec()))
    (tmp_path / "events.jsonl").write_text(to_json_line(event) + "\n")
    (tmp_path / "in.png").touch()
    arguments = ["upscale", str(tmp_path / "in.png"), "--run", str(tmp_path), "-o", str(tmp_path / "out.png")]
    with pytest.raises(ConfigError, match="'video-classification' does not upscale images"):
        cli(arguments, standalone_mode=False)

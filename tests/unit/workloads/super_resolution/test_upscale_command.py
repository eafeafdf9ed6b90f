from __future__ import annotations

import pytest

from neurofed.cli.predict.upscale import _upscaler
from neurofed.errors import ConfigError
from neurofed.v1.control_pb2 import RunSpec


def test_another_workload_enlarges_nothing() -> None:
    with pytest.raises(ConfigError, match="'video-classification' does not upscale images"):
        _upscaler(RunSpec(workload="video-classification", preset="tiny"))

"""What the long-running processes log."""

import json
import subprocess
import sys

import pytest


def _logged(kind):
    code = f"""
import logging
from neurofed.system.log import configure
configure("INFO", {kind!r})
logging.getLogger("server").info("worker %s joined", "a\\nb")
logging.getLogger("server").debug("not shown")
try:
    1 / 0
except ZeroDivisionError:
    logging.getLogger("server").exception("failed")
"""
    return subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True).stderr


@pytest.mark.slow
def test_text_is_for_people():
    first = _logged("text").splitlines()[0]
    assert first.endswith("INFO server: worker a")


@pytest.mark.slow
def test_json_is_an_object_per_line_whatever_the_text():
    joined, failed = map(json.loads, _logged("json").splitlines())
    assert (joined["level"], joined["logger"], joined["message"]) == ("INFO", "server", "worker a\nb joined")
    assert "ZeroDivisionError" in failed["traceback"]

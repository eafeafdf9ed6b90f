"""A corrected label is counted once, and nothing else is."""

import os

from worker.continual.corrections import CorrectionCounter


def test_only_another_label_is_a_correction(tmp_path):
    for number, name in enumerate("abcd"):
        (tmp_path / name).touch()
        os.utime(tmp_path / name, (0, min(number, 2)))  # c and d cannot be told apart

    def count(renamed=(), **labels):  # each call is after a restart
        return CorrectionCounter(tmp_path / "state").count_corrected(tmp_path, labels, renamed)

    assert count(a="open", c="open") == 0
    assert count(a="open", b="shut", c="open", d="shut") == 0
    assert count(a="shut", b="shut", c="open", d="shut") == 1
    assert count(a="shut", c="open", d="shut") == 1
    assert count(a="shut", b="open", c="open", d="shut") == 2, "its label was undone before"
    assert count(["open"], a="shut", b="ajar", c="ajar", d="shut") == 2

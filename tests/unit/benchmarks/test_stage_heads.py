"""The screen of heads compares each seed with itself."""

import pytest
from support.common import need


def test_a_gain_is_the_mean_of_the_seeds_differences_and_has_their_spread():
    need("av", "video")
    need("cv2", "video")
    from benchmarks.stage_heads.__main__ import summarise_gains

    key = {"network": "net", "set": "digits", "split": "even"}
    pairs = (0.2, 0.21), (0.5, 0.52), (0.9, 0.93)
    rows = [{**key, "accuracy_preset": preset, "accuracy_two_stages": other} for preset, other in pairs]
    (gain,) = summarise_gains(rows)
    assert gain == {**key, "head": "two_stages", "gain_points": pytest.approx(2), "spread_points": pytest.approx(1)}

import pytest

from benchmarks.video_classification import Federation, check_targets


def test_the_gain_is_over_the_better_stream_and_what_was_not_measured_is_missed():
    row = {"variant": "fixed 0.5 / 0.5", "seed": 0, "accuracy": 0.5, "static": 0.6, "motion": 0.8, "cpu_s": 0.0}
    musts = {
        m["name"]: m
        for m in check_targets([row, {"variant": "fusion: both", "seed": 0, "accuracy": 0.9, "cpu_s": 60.0}])
    }
    gain = musts["the same minus the better stream of as many rounds"]
    assert gain["value"] == pytest.approx(0.1)
    assert gain["met"]
    assert (musts["24 classes"]["value"], musts["24 classes"]["met"]) == (None, False)


def test_a_round_in_this_process_averages_what_workers_return():
    federation = Federation("tiny", 0, {"train_clips": "24"}, workers=3)
    before = federation.initial
    after = federation.train(before, 2, 2)
    changed = {name for name, value in after.items() if (value != before[name]).any()}
    assert {"heads.static.temporal.out.weight", "heads.motion.temporal.out.weight"} <= changed
    assert all(".temporal." in name for name in changed), "what all workers left alone keeps its bits in the mean"

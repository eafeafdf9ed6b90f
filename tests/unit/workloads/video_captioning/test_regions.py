"""Regions: what is found, cleaned up and cut out."""

import numpy as np
import pytest

from workloads.video_captioning.clips.regions import (
    Regions,
    clip_boxes,
    collect_regions,
    crop_regions,
    describe_appearance,
    describe_geometry,
    detect_moving_regions,
    resize_frames,
    suppress_overlaps,
)


def one(*boxes):
    return Regions(np.array([boxes], np.float32), np.ones((1, len(boxes)), np.bool_))


def test_suppression_keeps_the_best_of_those_that_overlap():
    boxes = np.array([[0, 0, 10, 10], [1, 0, 11, 10], [30, 30, 40, 40]], np.float32)
    assert suppress_overlaps(boxes, np.array([0.5, 0.9, 0.1], np.float32)).tolist() == [1, 2]
    assert suppress_overlaps(np.zeros((0, 4), np.float32), np.zeros(0, np.float32)).tolist() == []


def test_boxes_are_cut_off_at_the_frame_and_those_outside_are_absent():
    boxes = np.array([[-5, 2, 5, 8], [50, 0, 60, 5], [9.5, 0, 20, 20], [np.nan, 0, 1, 1], [4, 4, 2, 2]], np.float32)
    cut, kept = clip_boxes(boxes, 10, 10)
    assert kept.tolist() == [True, False, False, False, False]
    assert cut[0].tolist() == [0, 2, 5, 8]
    assert not cut[1:].any()


def test_fewer_regions_than_asked_for_are_filled_up_and_more_are_left_out():
    frames = [np.array([[0, 0, 4, 4]]), np.zeros((0, 4)), np.array([[0, 0, 2, 2], [3, 3, 6, 6], [5, 0, 8, 3]])]
    regions = collect_regions(frames, 2, 10, 10)
    assert regions.present.tolist() == [[True, False], [False, False], [True, True]]
    assert regions.boxes[2].tolist() == [[0, 0, 2, 2], [3, 3, 6, 6]]


def test_regions_are_reordered_by_trajectory():
    regions = Regions(np.arange(16, dtype=np.float32).reshape(2, 2, 4), np.array([[1, 0], [1, 1]], np.bool_))
    linked = regions.reorder(np.array([[0, 1], [1, 0]]))
    assert linked.boxes[1].tolist() == regions.boxes[1][::-1].tolist()
    assert linked.present.tolist() == [[True, False], [True, True]]


def test_moving_blobs_are_found_and_what_rests_is_not():
    clip = np.zeros((5, 40, 40), np.float32)
    clip[:, 30:36, 30:36] = 0.8
    for t in range(5):
        clip[t, 4:12, 2 + 7 * t : 9 + 7 * t] = 1.0
    regions = detect_moving_regions(clip, 3)
    assert regions.present.sum(1).tolist() == [1] * 5
    assert regions.boxes[:, 0].tolist() == [[2 + 7 * t, 4, 9 + 7 * t, 12] for t in range(5)]


def test_a_clip_in_which_nothing_moves_has_no_regions():
    regions = detect_moving_regions(np.full((4, 20, 20), 0.3, np.float32), 2)
    assert not regions.present.any()
    assert crop_regions(np.zeros((4, 20, 20), np.float32), regions, 8).shape == (4, 2, 8, 8)


def test_a_crop_of_whole_pixels_is_those_pixels():
    clip = np.random.default_rng(0).random((1, 12, 12)).astype(np.float32)
    cut = crop_regions(clip, one((2, 3, 6, 7)), 4)
    assert cut[0, 0] == pytest.approx(clip[0, 3:7, 2:6])


def test_resampling_keeps_a_plain_image_plain():
    clip = np.full((2, 30, 20), 0.7, np.float32)
    assert resize_frames(clip, 8) == pytest.approx(np.full((2, 8, 8), 0.7))
    assert crop_regions(
        clip, Regions(np.tile(np.array([[[-0.0, 0, 20, 30]]], np.float32), (2, 1, 1)), np.ones((2, 1), bool)), 50
    ) == (pytest.approx(np.full((2, 1, 50, 50), 0.7)))


def test_absent_regions_are_black():
    clip = np.ones((1, 10, 10), np.float32)
    regions = Regions(np.array([[[0, 0, 5, 5], [0, 0, 0, 0]]], np.float32), np.array([[True, False]]))
    assert crop_regions(clip, regions, 4).mean((2, 3)).tolist() == [[1, 0]]


def test_looks_have_no_brightness():
    clip = np.random.default_rng(1).random((1, 20, 20)).astype(np.float32)
    seen = describe_appearance(
        np.concatenate((clip, clip * 0.5 + 0.2)),
        Regions(np.tile([[[2, 2, 14, 14]]], (2, 1, 1)).astype(np.float32), np.ones((2, 1), bool)),
    )
    a, b = seen[0, 0], seen[1, 0]
    assert a @ b / np.linalg.norm(a) / np.linalg.norm(b) == pytest.approx(1, abs=1e-4)


def test_geometry_by_hand():
    boxes = np.array([[[0, 0, 10, 10]], [[5, 0, 15, 10]], [[0, 0, 0, 0]]], np.float32)
    where = describe_geometry(Regions(boxes, np.array([[1], [1], [0]], np.bool_)), 20, 40)
    assert where[:, 0] == pytest.approx(
        np.array([[-0.5, -0.75, 0.5, 0.25, 0, 0, 0, 1], [0, -0.75, 0.5, 0.25, 0.5, 0, 0.5, 1], [0] * 8], np.float32)
    )

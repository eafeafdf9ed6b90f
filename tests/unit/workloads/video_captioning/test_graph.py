"""The temporal graph: what regions have in common, orientation, and real tubes of people."""

import functools
import gzip
import json

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st
from support.places import data_folder

from workloads.video_captioning.graph import (
    CHAIN_BOX_SCALE,
    SimilarityWeights,
    area_ratio,
    assign,
    iou,
    link_trajectories,
    scale_boxes,
)

DATA = data_folder() / "video"
TUBES = functools.cache(lambda: list(read_tubes()))
"""Real tubes of people, read once."""


def read_tubes(frames=20):
    """Real boxes of people, 2 pixels off, noisy appearance and identities, in random order in each frame."""
    rng = np.random.default_rng(0)
    path = DATA / "ucf24_boxes" / "annotations.json.gz"
    for clip in json.loads(gzip.decompress(path.read_bytes())).values():
        people = clip["annotations"]
        first, last = max(a["sf"] for a in people), min(a["ef"] for a in people)
        if len(people) < 2 or last - first < 20:
            continue
        boxes = np.stack([np.asarray(a["boxes"], float)[first - a["sf"] : last - a["sf"]] for a in people][:5], 1)
        boxes = boxes[np.linspace(0, len(boxes) - 1, frames).astype(int)]
        boxes += rng.normal(0, 2, boxes.shape)
        boxes[..., 2:] = boxes[..., :2] + np.clip(boxes[..., 2:], 4, None)
        looks = rng.normal(size=(boxes.shape[1], 16)) + rng.normal(0, 0.9, (*boxes.shape[:2], 16))
        order = np.stack([rng.permutation(boxes.shape[1]) for _ in range(frames)])
        mixed = [np.take_along_axis(part, order[..., None], 1).astype(np.float32) for part in (boxes, looks)]
        yield mixed[0], mixed[1], order


def box(*sides):
    return np.array(sides, np.float32)


def test_iou_by_hand():
    assert iou(box(0, 0, 4, 4), box(2, 0, 6, 4)) == pytest.approx(8 / 24)
    assert iou(box(0, 0, 4, 4), box(4, 0, 8, 4)) == 0
    assert iou(box(1, 1, 3, 3), box(1, 1, 3, 3)) == 1
    assert iou(box(1, 1, 1, 3), box(1, 1, 1, 3)) == 0, "empty boxes have nothing in common"


def test_area_ratio_by_hand():
    assert area_ratio(box(0, 0, 2, 2), box(5, 5, 9, 9)) == pytest.approx(np.exp(4 / 16 - 1))
    assert area_ratio(box(0, 0, 2, 2), box(9, 9, 11, 11)) == 1


def test_links_go_by_the_sum_of_all_appearances():
    """Boxes say nothing, nor does the second object. The first one lately looked like y, and on the whole like x."""
    boxes = np.tile(np.array([0, 0, 4, 4], np.float32), (3, 2, 1))
    features = np.array([[[10, 0], [0, 0]], [[1, 3], [0, 0]], [[0, 1], [1, 0]]], np.float32)
    assert link_trajectories(boxes, np.ones((3, 2), np.bool_), features).tolist() == [[0, 0, 1], [1, 1, 0]]


@pytest.mark.parametrize("seed", range(20))
def test_appearances_that_cancel_are_no_error(seed):
    looks = np.random.default_rng(seed).normal(size=(1, 1, 64)).astype(np.float32)
    boxes = np.tile(np.array([0, 0, 4, 4], np.float32), (3, 1, 1))
    features = np.concatenate((looks, looks * np.float32(-1.0001), looks))
    assert link_trajectories(boxes, np.ones((3, 1), np.bool_), features).tolist() == [[0, 0, 0]]


def test_what_has_no_looks_is_like_nothing_and_breaks_nothing():
    boxes, features, _ = moving()
    links = link_trajectories(boxes, np.ones(boxes.shape[:2], np.bool_), np.zeros_like(features))
    assert (links == link_trajectories(boxes, np.ones(boxes.shape[:2], np.bool_))).all()


def test_a_grown_box_has_the_same_centre():
    assert scale_boxes(box(2, 4, 4, 8), CHAIN_BOX_SCALE).tolist() == [1, 2, 5, 10]


def test_assignment_is_one_to_one_with_the_largest_sum():
    # Taking the largest first would give 9 + 0.
    assert assign(np.array([[9, 8], [8, 0]], np.float32)).tolist() == [1, 0]


def moving(frames=6, objects=3, seed=0):
    """Objects that go their ways, and the order in which they are detected."""
    rng = np.random.default_rng(seed)
    start, step = rng.uniform(0, 60, (objects, 2)), rng.uniform(-3, 3, (objects, 2))
    centres = start + step * np.arange(frames)[:, None, None]
    boxes = np.concatenate((centres - 6, centres + 6), 2).astype(np.float32)
    order = np.stack([rng.permutation(objects) for _ in range(frames)])
    return np.take_along_axis(boxes, order[..., None], 1), np.eye(objects, dtype=np.float32)[order], order


@pytest.mark.slow
@given(st.integers(0, 10_000), st.sampled_from(["anchor", "chain"]), st.booleans())
def test_columns_are_permutations_and_the_graph_begins_with_the_identity(seed, link, seen):
    boxes, features, _ = moving(seed=seed)
    present = np.random.default_rng(seed).random(boxes.shape[:2]) < 0.7
    for direction, first in (("forward", 0), ("backward", -1)):
        links = link_trajectories(boxes, present, features if seen else None, direction=direction, link=link)
        assert (np.sort(links, axis=0) == np.arange(3)[:, None]).all()
        assert links[:, first].tolist() == [0, 1, 2]


def test_orientation_links_of_frame_t_are_in_column_t():
    boxes, features, order = moving()
    everywhere = np.ones(boxes.shape[:2], np.bool_)
    forward, backward = (
        link_trajectories(boxes, everywhere, features, direction=direction) for direction in ("forward", "backward")
    )
    who = [np.take_along_axis(order.T, links, 0) for links in (forward, backward)]
    assert (who[0] == order[0][:, None]).all(), "trajectory k follows the object of region k of the first frame"
    assert (who[1] == order[-1][:, None]).all(), "and in the backward graph, of the last frame"
    assert not (forward[:, 0] == backward[:, 0]).all(), "the backward graph's first column is no identity"


@pytest.mark.slow
@given(st.integers(0, 10_000))
def test_backward_is_forward_on_the_reversed_clip_read_from_its_end(seed):
    boxes, features, _ = moving(seed=seed)
    present = np.random.default_rng(seed).random(boxes.shape[:2]) < 0.8
    backward = link_trajectories(boxes, present, features, direction="backward")
    reversed_clip = link_trajectories(boxes[::-1], present[::-1], features[::-1], direction="forward")
    assert (backward == reversed_clip[:, ::-1]).all()


def test_an_object_that_was_away_gets_its_trajectory_back():
    boxes = np.tile(np.array([[0, 0, 10, 10], [50, 50, 60, 60]], np.float32), (4, 1, 1))
    present = np.array([[1, 1], [0, 1], [1, 1], [1, 1]], np.bool_)
    boxes[2] = boxes[2][::-1]
    links = link_trajectories(boxes, present)
    assert links.tolist() == [[0, 0, 1, 0], [1, 1, 0, 1]]


def test_a_trajectory_that_begins_late_takes_what_is_left():
    boxes = np.tile(np.array([[0, 0, 10, 10], [50, 50, 60, 60]], np.float32), (3, 1, 1))
    boxes[1:] = boxes[1:, ::-1]
    present = np.array([[1, 0], [1, 1], [1, 1]], np.bool_)
    assert link_trajectories(boxes, present).tolist() == [[0, 1, 1], [1, 0, 0]]


def test_without_weight_appearance_does_not_count():
    boxes, features, _ = moving()
    everywhere = np.ones(boxes.shape[:2], np.bool_)
    blind = link_trajectories(boxes, everywhere, features, weights=SimilarityWeights(appearance=0.0))
    assert (blind == link_trajectories(boxes, everywhere)).all()


def test_shapes_that_do_not_fit_are_refused():
    with pytest.raises(ValueError, match=r"expected boxes \(T, K, 4\)"):
        link_trajectories(np.zeros((3, 2, 4), np.float32), np.ones((3, 3), np.bool_))


@pytest.mark.slow
@pytest.mark.skipif(not (DATA / "ucf24_boxes").is_dir(), reason="needs the boxes of UCF101-24 in NEUROFED_DATA")
@pytest.mark.parametrize("direction", ["forward", "backward"])
def test_identity_on_real_tubes(direction):
    shares = {"boxes": [], "appearance": [], "chance": []}
    for boxes, features, order in TUBES():
        everywhere = np.ones(boxes.shape[:2], np.bool_)
        for name, looks in (("boxes", None), ("appearance", features)):
            links = link_trajectories(boxes, everywhere, looks, direction=direction)
            who = np.take_along_axis(order.T, links, 0)
            first, others = (who[:, :1], who[:, 1:]) if direction == "forward" else (who[:, -1:], who[:, :-1])
            shares[name].append((others == first).mean())
        shares["chance"].append(1 / len(links))
    assert len(shares["boxes"]) == 318
    means = {name: np.mean(values) for name, values in shares.items()}
    assert means["boxes"] >= 0.80
    assert means["appearance"] >= 0.93
    assert means["chance"] == pytest.approx(0.49, abs=0.01)

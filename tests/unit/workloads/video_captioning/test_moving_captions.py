"""MovingCaptions: what is said is what is shown, splits are apart, and detections have no order."""

import os
from pathlib import Path

import numpy as np
import pytest

from neurofed.errors import ConfigError
from workloads.video_captioning.clips.moving import MovingCaptions, is_compositional
from workloads.video_captioning.clips.regions import describe_appearance
from workloads.video_captioning.graph import link_trajectories
from workloads.video_captioning.settings import Settings
from workloads.video_captioning.text.rules import (
    ACTIONS,
    DIGITS,
    RELATIONS,
    extract_facts,
    list_words,
    parse_facts,
    write_oracle_caption,
)

CLIPS = MovingCaptions(seed=0)
SPLITS = ("train", "validation", "test", "compositional")


@pytest.mark.slow
@pytest.mark.parametrize("split", SPLITS)
def test_every_caption_says_what_is_true(split):
    words = set(list_words())
    for index in range(120):
        scene = CLIPS.scene(split, index)
        captions = CLIPS.captions(split, index)
        assert len(captions) == 5
        for caption in (*captions, write_oracle_caption(scene)):
            assert parse_facts(caption) == extract_facts(scene)
            assert set(caption) <= words
            assert len(caption) + 2 <= Settings().max_words


@pytest.mark.parametrize(
    ("caption", "action", "relation"),
    [
        ("a seven moves to the left left of a small two", "left", "left"),
        ("a seven moves to the left and moves up", "", ""),
        ("a seven", "", ""),
        ("a seven rises over a small two under a", "up", ""),
    ],
)
def test_reading_back(caption, action, relation):
    said = parse_facts(caption.split())
    assert (said.actor, said.action, said.relation) == ("seven", action, relation)


@pytest.mark.slow
def test_a_fifth_of_the_pairs_is_held_out_and_every_digit_and_action_is_still_seen():
    held = {(d, a) for d in range(10) for a in ACTIONS if is_compositional(d, a)}
    assert len(held) == 12
    for split in SPLITS:
        for index in range(150):
            scene = CLIPS.scene(split, index)
            assert ((scene.digits[0], scene.action) in held) == (split == "compositional")
    seen = [CLIPS.scene("train", n) for n in range(400)]
    assert {scene.digits[0] for scene in seen} == set(range(10))
    assert {scene.action for scene in seen} == set(ACTIONS)
    assert {scene.relation for scene in seen} == {"", *RELATIONS}
    assert {len(scene.digits) for scene in seen} == {1, 2, 3}
    assert all(len(set(scene.digits)) == len(scene.digits) for scene in seen)


def by_object(recording):
    """Centres (T, objects, 2)."""
    boxes, count = recording.regions.boxes, recording.identity.max() + 1
    rows = np.argsort(np.where(recording.identity < 0, 99, recording.identity), axis=1)[:, :count]
    ordered = np.take_along_axis(boxes, rows[..., None], 1)
    return (ordered[..., :2] + ordered[..., 2:]) / 2


@pytest.mark.slow
def test_actors_go_where_the_captions_say_and_others_rest():
    way = {"left": (-1, 0), "right": (1, 0), "up": (0, -1), "down": (0, 1)}
    for index in range(60):
        scene, centres = CLIPS.scene("train", index), by_object(CLIPS.record("train", index))
        travelled = centres[-1] - centres[0]
        assert np.abs(travelled[1:]).max(initial=0) < 4
        if scene.action in way:
            assert travelled[0] @ np.array(way[scene.action]) > 12
        assert (np.abs(travelled[0]).max() < 4) == (scene.action == "still") or scene.action == "circle"


@pytest.mark.slow
def test_relations_are_where_the_captions_say():
    axis = {"left": (0, -1), "right": (0, 1), "above": (1, -1), "below": (1, 1)}
    for index in range(60):
        scene = CLIPS.scene("train", index)
        if scene.relation and scene.action != "circle":
            actor, other = by_object(CLIPS.record("train", index)).mean(0)[:2]
            column, sign = axis[scene.relation]
            assert sign * (actor - other)[column] > 8


def test_a_clip_is_a_pure_function_and_another_take_differs():
    a, b, c = (MovingCaptions(3).record("test", 5, take) for take in (1, 1, 2))
    assert (a.frames == b.frames).all()
    assert (a.regions.boxes == b.regions.boxes).all()
    assert not (a.frames == c.frames).all()
    assert not (a.frames == MovingCaptions(4).record("test", 5, 1).frames).all()


@pytest.mark.slow
def test_detections_have_no_order_and_the_graph_finds_it():
    right, unordered = [], []
    for index in range(2, 92, 3):
        made = CLIPS.record("test", index)
        links = link_trajectories(
            made.regions.boxes, made.regions.present, describe_appearance(made.frames, made.regions)
        )
        who = np.take_along_axis(made.identity.T, links, 0)
        right.append((who == who[:, :1])[:, 1:].mean())
        unordered.append((made.identity == made.identity[:1])[1:].mean())
    assert np.mean(right) > 0.95
    assert np.mean(unordered) < 0.5


def test_with_fewer_regions_than_objects_some_are_missed():
    made = MovingCaptions(0, objects=1).record("train", 2)
    assert made.regions.boxes.shape == (8, 1, 4)
    assert set(made.identity[:, 0]) <= {0, 1, 2}
    assert len(set(made.identity[:, 0])) > 1


@pytest.mark.slow
def test_mnist_moves_as_well(monkeypatch, tmp_path):
    folder = os.environ.get("NEUROFED_DATA", str(Path("../shared/data").resolve()))
    monkeypatch.setenv("NEUROFED_DATA", folder)
    if not (Path(folder) / "video" / "mnist_t10k").is_dir():
        pytest.skip("needs MNIST in NEUROFED_DATA")
    made = MovingCaptions(0, digits="mnist").record("train", 1)
    assert made.frames.shape == (8, 48, 48)
    assert made.frames.max() > 0.4


def test_without_mnist_one_is_told_so(monkeypatch, tmp_path):
    from workloads.video_captioning.clips import moving

    monkeypatch.setenv("NEUROFED_DATA", str(tmp_path))
    with pytest.raises(ConfigError, match="setting 'digits': 'mnist' needs"):
        moving._read_mnist()


def test_digits_are_named():
    assert DIGITS[7] == "seven"

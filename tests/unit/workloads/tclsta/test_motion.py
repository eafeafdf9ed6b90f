"""What moves in a video: the camera's motion is removed, the moving region is found, and its flow is described."""

import numpy as np
import pytest
import torch
from support.common import need

from workloads.readers.clips import motion
from workloads.readers.clips.views import ViewReader
from workloads.tclsta.pretrained import descriptors

SIDE = 192


@pytest.fixture(scope="module")
def scene():
    cv2 = need("cv2", "video")
    noise = cv2.GaussianBlur(np.random.default_rng(0).normal(size=(2 * SIDE, 2 * SIDE)), (0, 0), 2.5)
    return (110 + 25 * noise / noise.std()).clip(0, 200).astype(np.uint8)


def film(scene, pan=0, place=None):
    """A frame after a pan to the right, with a bright square at a place in the scene."""
    frame = scene.copy()
    if place:
        frame[place[0] : place[0] + 10, place[1] : place[1] + 10] = 255
    return frame[:SIDE, pan : pan + SIDE].copy()


def find_regions(before, after):
    steady = [motion.remove_camera_motion(*pair) for pair in zip(before, after, strict=True)]
    return motion.find_moving_regions(np.stack(before), np.stack(steady))


def contains(region, top, left):
    return region.top <= top <= region.top + region.side - 10 and region.left <= left <= region.left + region.side - 10


@pytest.mark.parametrize("pan", [0, 5])
def test_the_region_follows_a_small_mover_also_while_the_camera_pans(scene, pan):
    lefts = range(40, 120, 20)
    regions = find_regions(
        [film(scene, 0, (130, left)) for left in lefts], [film(scene, pan, (130, left + 3)) for left in lefts]
    )
    assert all(region.side <= SIDE // 4 for region in regions)
    assert all(contains(region, 130, left) for region, left in zip(regions, lefts, strict=True))


def test_a_clock_that_ticks_once_does_not_pull_the_region_away(scene):
    before, after = ([film(scene, 0, (130, 100 + shift)) for _ in range(8)] for shift in (0, 3))
    after[3][4:12, 4:8] = 255
    assert all(contains(region, 130, 100) and region.side <= SIDE // 4 for region in find_regions(before, after))


@pytest.mark.parametrize("pan", [0, 5])
def test_without_a_mover_the_region_is_the_whole_frame(scene, pan):
    assert find_regions([film(scene)] * 2, [film(scene, pan)] * 2) == [(0, 0, SIDE)] * 2


def test_a_black_video_has_no_motion(scene):
    black = np.zeros((2, SIDE, SIDE), np.uint8)
    assert find_regions(black, black) == [(0, 0, SIDE)] * 2


def test_histograms_have_the_direction_the_place_and_the_boundary_of_a_flow():
    flow = np.zeros((2, motion.FLOW_SIDE, motion.FLOW_SIDE), np.float32)
    flow[0, :48] = 4  # the upper half moves to the right
    along, across_boundaries, down_boundaries = np.split(motion.compute_histograms(flow), 3)
    np.testing.assert_allclose(along[0], [[0.5] * 4] * 2 + [[0] * 4] * 2)
    assert not along[3:6].any()
    assert across_boundaries[6, 1:3].min() > 0, "the speed grows upwards"
    assert not across_boundaries[:, [0, 3]].any()
    assert not down_boundaries.any()


def test_a_mirrored_clip_has_the_mirrored_maps_the_same_summaries_and_the_opposite_direction(scene):
    rng, side = np.random.default_rng(0), motion.FLOW_SIDE
    flows = rng.normal(1, 2, (3, 2, 8, 8)).astype(np.float32).repeat(side // 8, 2).repeat(side // 8, 3)
    grey, signs = scene[:side, :side], np.float32([-1, 1])[:, None, None]
    maps, mirrored = (
        descriptors.normalise(torch.tensor(np.stack([motion.compute_fine_histograms(flow, frame) for flow in clip])))
        for clip, frame in ((flows, grey), (signs * flows[..., ::-1], grey[:, ::-1]))
    )
    torch.testing.assert_close(descriptors.mirror(maps), mirrored, rtol=0, atol=2e-3)
    (grid, direction), (same_grid, other_direction) = map(descriptors.summarise_grid, (maps, mirrored))
    assert (direction - 0.5).abs().max() > 0.05
    torch.testing.assert_close((grid, direction), (same_grid, 1 - other_direction), rtol=0, atol=1e-3)
    torch.testing.assert_close(*map(descriptors.summarise_moments, (maps, mirrored)), rtol=0, atol=1e-3)


@pytest.mark.slow
def test_the_same_movement_has_the_same_flow_at_any_frame_rate(scene, tmp_path):
    av, speeds = need("av", "video"), []
    for rate in (12, 24, 48):
        with av.open(str(path := tmp_path / f"{rate}.mkv"), "w") as container:
            stream = container.add_stream("ffv1", rate=rate)
            stream.width = stream.height = SIDE
            for number in range(rate):
                frame, left = film(scene), 30 + number * 48 // rate
                frame[60:120, left : left + 60] = scene[-60:, -60:]
                container.mux(stream.encode(av.VideoFrame.from_ndarray(frame, format="gray")))
            container.mux(stream.encode())
        reader = ViewReader(4, SIDE // 2, "dis", "stretch")
        right, left = reader.unpack(torch.tensor(reader(path))).histograms[0, :, [0, 4]].square().mean((0, 2, 3))
        assert right > 20 * left
        speeds.append(float(right))
    assert max(speeds) < 1.15 * min(speeds)

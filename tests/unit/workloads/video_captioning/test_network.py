"""The network's parts: packing, aggregation, attention, decoding, and that state runs along an object."""

import itertools
import math

import numpy as np
import pytest
import torch
from torch import nn

from workloads.video_captioning import WORKLOAD
from workloads.video_captioning.clips.regions import Regions
from workloads.video_captioning.decoder import Attention, Branch
from workloads.video_captioning.layout import GEOMETRY_COLUMNS, BranchInput, Layout
from workloads.video_captioning.model import build
from workloads.video_captioning.search import beam_search
from workloads.video_captioning.streams import build_branch_inputs
from workloads.video_captioning.text.vocabulary import BEGIN, BLANK, END, UNKNOWN
from workloads.video_captioning.vlad import GruAssignment, SoftAssignment, Vlad


def settings(**overrides):
    return WORKLOAD.settings("tiny", {name: str(value) for name, value in overrides.items()})


def seeded(make):
    with torch.random.fork_rng(devices=[]):
        torch.manual_seed(0)
        return make()


def branch(vocabulary=9, **overrides):
    sizes = {"channels": 3, "descriptors": 4, "centres": 2, "hidden": 6, "attention": 5, "embedding": 4}
    return seeded(
        lambda: Branch(assignment="softmax", use_geometry=True, vocabulary=vocabulary, **{**sizes, **overrides})
    )


def encoded(of, clips=2, steps=3, objects=2, absent=()):
    generator = torch.Generator().manual_seed(1)

    def maps(count):
        return (torch.rand(steps, count, 3, 2, 2, generator=generator) < 0.3).float()

    geometry = torch.rand(steps, clips, objects, GEOMETRY_COLUMNS, generator=generator)
    geometry[..., -1] = 1
    for clip, k in absent:
        geometry[:, clip, k] = 0
    return of.encode(maps(clips), maps(clips * objects), geometry)


def test_what_is_packed_comes_out_again():
    layout = Layout(branches=2, frame=4, objects=3, crop=2, captions=2, words=5)
    rng = np.random.default_rng(0)

    def stream():
        return BranchInput(
            *(rng.random(shape).astype(np.float32) for shape in ((6, 4, 4), (6, 3, 2, 2), (6, 3, GEOMETRY_COLUMNS)))
        )

    clips = [[stream(), stream()] for _ in range(3)]
    captions = rng.integers(0, 20_000, (3, 2, 5))
    seen = layout.unpack(layout.pack(clips, captions))
    assert (seen.captions.numpy() == captions).all()
    for clip, n in itertools.product(range(3), range(2)):
        assert (seen.frames[:, n * 3 + clip, 0].numpy() == clips[clip][n].frames).all()
        assert (seen.geometry[n, :, clip].numpy() == clips[clip][n].geometry).all()
        for k in range(3):
            assert (seen.crops[:, (n * 3 + clip) * 3 + k, 0].numpy() == clips[clip][n].crops[:, k]).all()
    with pytest.raises(ValueError, match=r"expected an input \(T, B, "):
        layout.unpack(torch.zeros(6, 3, 7))


def test_vlad_by_hand():
    vlad = Vlad(2, 2, 2, "softmax")
    with torch.no_grad():
        vlad.reduce.weight.copy_(torch.eye(2))
        vlad.reduce.bias.zero_()
        vlad.assign.score.weight.zero_()
        vlad.assign.score.bias.copy_(torch.tensor([math.log(3.0), 0.0]))
        vlad.centres.copy_(torch.tensor([[0.0, 0.0], [1.0, 0.0]]))
    # One map of two positions, (1, 0) and (1, 2): shares are 3/4 and 1/4 everywhere.
    maps = torch.tensor([[1.0, 1.0], [0.0, 2.0]]).view(1, 1, 2, 1, 2)
    first, second = torch.tensor([2.0, 2.0]) * 0.75, torch.tensor([0.0, 2.0]) * 0.25
    expected = torch.cat((first / first.norm(), second / second.norm()))
    assert vlad(maps)[0, 0].tolist() == pytest.approx((expected / expected.norm() * 2).tolist(), abs=1e-6)


def test_soft_assignments_sum_to_one():
    x = torch.rand(4, 2, 2, 2, 3, generator=torch.Generator().manual_seed(0)) * 9
    assert SoftAssignment(3, 5)(x).sum(4).allclose(torch.ones(4, 2, 2, 2))


def test_gru_states_are_bounded_by_one():
    x = torch.rand(4, 2, 2, 2, 3, generator=torch.Generator().manual_seed(0)) * 9
    states = GruAssignment(3, 5)(x)
    assert states.shape == (4, 2, 2, 2, 5)
    assert states.abs().max() <= 1


def test_gru_assignment_remembers_and_softmax_does_not():
    x = torch.rand(4, 1, 2, 2, 3, generator=torch.Generator().manual_seed(0))
    other = x.clone()
    other[0] += 1
    for assign, remembers in ((SoftAssignment(3, 5), False), (GruAssignment(3, 5), True)):
        assert (not assign(x)[2].allclose(assign(other)[2])) == remembers


def test_a_map_without_spikes_gives_a_finite_vector_with_gradients():
    vlad = seeded(lambda: Vlad(3, 4, 2, "gru"))
    maps = torch.zeros(2, 1, 3, 2, 2, requires_grad=True)
    vlad(maps).sum().backward()
    assert all(torch.isfinite(p.grad).all() for p in vlad.parameters() if p.grad is not None)


def test_attention_sums_to_one_over_what_is_there():
    attention = seeded(lambda: Attention(4, 3, 5))
    keys, states = attention.key(torch.rand(2, 1, 6, 3, 4)), torch.rand(2, 2, 3)
    present = torch.ones(2, 6, 3, dtype=torch.bool)
    present[0, :, 1] = False
    present[1, 2:, 0] = False
    weights = attention(keys, states, present.unsqueeze(1))[:, 1]
    assert weights.sum(1)[0].tolist() == pytest.approx([1, 0, 1])
    assert weights[1, 2:, 0].abs().max() == 0
    assert weights[1, :2, 0].sum().item() == pytest.approx(1)


def test_what_absent_objects_look_like_does_not_matter():
    of = branch()
    words = torch.tensor([[BEGIN, 5, 6, END], [BEGIN, 7, END, BLANK]])
    told, attention = of.teacher_force(encoded(of, absent=[(0, 1)]), words)
    other = encoded(of, absent=[(0, 1)])
    other.objects[0, :, 1] = 9
    again, _ = of.teacher_force(other, words)
    assert told.allclose(again)
    assert attention[0, :, 1].abs().max() == 0
    assert attention.sum(2).allclose(torch.ones(2, 3))


def test_a_clip_without_objects_is_told_from_its_frames():
    of = branch()
    empty = encoded(of, absent=[(0, 0), (0, 1), (1, 0), (1, 1)])
    told, attention = of.teacher_force(empty, torch.tensor([[BEGIN, 5, END]] * 2))
    assert torch.isfinite(told).all()
    assert not attention.any()


def caption_score(branches, parts, weights, words):
    """Sum of the fused log-probabilities of one clip's caption, divided by their number."""
    numbers = torch.tensor([words])
    total = sum(w * b.teacher_force(p, numbers)[0] for b, p, w in zip(branches, parts, weights, strict=True))
    chosen = total[0].gather(1, numbers[0, 1:, None]).sum().item()
    return chosen / (len(words) - 1)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(8))
@pytest.mark.parametrize("weights", [(1.0,), (0.6, 0.4)])
def test_a_beam_wide_enough_finds_the_best_caption_of_all(weights, seed):
    branches = [branch(vocabulary=7) for _ in weights]
    generator = torch.Generator().manual_seed(seed)
    with torch.no_grad():
        for one in branches:
            one.out.weight.copy_(torch.randn(7, 18, generator=generator) * 3)
    parts = [encoded(one, clips=1) for one in branches]
    with torch.no_grad():
        found = beam_search(branches, parts, weights, beam=64, max_words=5)[0].tolist()
        usable = (4, 5, 6)
        captions = [[BEGIN, *words, END] for length in range(4) for words in itertools.product(usable, repeat=length)]
        captions = [words for words in captions if all(a != b for a, b in itertools.pairwise(words))]
        best = max(captions, key=lambda words: caption_score(branches, parts, weights, words))
    assert found[: len(best)] == best
    assert not any(found[len(best) :])


@torch.no_grad()
def test_greedy_takes_the_likeliest_word_each_time():
    of = branch()
    part = encoded(of)
    found = beam_search([of], [part], (1.0,), beam=1, max_words=6)
    assert found[:, 0].tolist() == [BEGIN, BEGIN]
    told, _ = of.teacher_force(part, found)
    told[..., [BLANK, BEGIN, UNKNOWN]] = -math.inf
    for clip in range(2):
        words = found[clip].tolist()
        end = words.index(END)
        assert words[1:end] == told[clip].argmax(1).tolist()[: end - 1]


def test_captions_are_those_of_each_clip_alone():
    of = branch()
    with torch.no_grad():
        of.out.weight *= 5
        part = encoded(of, clips=3)
        together = beam_search([of], [part], (1.0,), beam=3, max_words=7)
        for n in range(3):
            alone = type(part)(*(tensor[n : n + 1] for tensor in part if tensor is not None))
            assert beam_search([of], [alone], (1.0,), beam=3, max_words=7)[0].tolist() == together[n].tolist()


def shuffled_clip(frames=4, size=48):
    """Two plates of different light, detected in turn as first and second."""
    clip, boxes = np.zeros((frames, size, size), np.float32), np.zeros((frames, 2, 4), np.float32)
    clip[:, 4:16, 4:16], clip[:, 30:42, 28:40] = 1.0, 0.4
    clip[:, 8:12, 8:12] = 0.2
    for t in range(frames):
        boxes[t] = [[4, 4, 16, 16], [28, 30, 40, 42]][:: 1 if t % 2 else -1]
    return clip, Regions(boxes, np.ones((frames, 2), np.bool_))


def test_crops_are_ordered_by_trajectory_before_the_network_sees_them():
    clip, regions = shuffled_clip()
    ordered = build_branch_inputs(clip, regions, settings(order="forward", objects=2))[0]
    light = ordered.crops.mean((2, 3))
    assert np.ptp(light, axis=0).max() < 1e-6, "each trajectory keeps to its object"
    assert light[0, 0] == pytest.approx(0.4, abs=0.05), "the forward graph begins with the first frame's first region"
    raw = build_branch_inputs(clip, regions, settings(order="unordered", objects=2))[0]
    assert np.ptp(raw.crops.mean((2, 3)), axis=0).max() > 0.1


def test_the_backward_stream_begins_with_the_last_frame():
    clip, regions = shuffled_clip()
    clip[:, 0, 0] = np.linspace(0.1, 0.9, 4)
    forward, backward = build_branch_inputs(clip, regions, settings(order="bidirectional", objects=2))
    assert (backward.frames == forward.frames[::-1]).all()
    # The last frame's first region is the other object.
    assert backward.crops[0, 0].mean() == pytest.approx(forward.crops[0, 1].mean())
    assert backward.crops[:, 0] == pytest.approx(forward.crops[::-1, 1])


@torch.no_grad()
def test_membranes_carry_state_along_an_object():
    clip, regions = shuffled_clip()
    s = settings(order="forward", objects=2)
    early = clip.copy()
    early[0] = 0
    outs = {}
    for carried in (True, False):
        chosen = settings(order="forward", objects=2, carry_state=carried)
        model = seeded(lambda chosen=chosen: build(chosen, 10))
        nn.init.constant_(model.layers.backbone.conv1.gain, 3.0)
        maps = []
        for shown in (clip, early):
            stream = build_branch_inputs(shown, regions, s)[0]
            crops = torch.from_numpy(stream.crops.copy()).unsqueeze(2)
            maps.append(model.layers.backbone.conv1(crops))
        outs[carried] = (maps[0][1:] != maps[1][1:]).any().item()
    assert outs == {True: True, False: False}, "only carried state tells later frames of the first one"


def test_directions_share_the_backbone_and_have_branches_of_their_own():
    one, two = (seeded(lambda order=order: build(settings(order=order), 10)) for order in ("forward", "bidirectional"))
    assert len(one.branches) == 1
    assert len(two.branches) == 2
    own = dict(one.named_parameters())
    assert all(p.equal(own[name]) for name, p in two.named_parameters() if name in own)
    assert not two.branch(0).out.weight.equal(two.branch(1).out.weight)

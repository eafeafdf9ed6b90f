"""The captioner on a backbone sees the order of frames."""

import numpy as np
import pytest
import torch

from workloads.video_captioning import WORKLOAD
from workloads.video_captioning.pretrained.features import describe_maps, stack_features
from workloads.video_captioning.pretrained.model import FeatureCaptioner
from workloads.video_captioning.pretrained.task import PretrainedCaptioning
from workloads.video_captioning.text.vocabulary import Vocabulary

WORDS = Vocabulary(("right", "left"))


def draw_maps(rng):
    """One channel's peak moves to the right, in a random row. Another rests in a corner."""
    maps, (moving, resting) = np.zeros((4, 16, 5, 5), np.float32), rng.permutation(16)[:2]
    maps[np.arange(4), moving, rng.integers(3), np.arange(4) + rng.integers(2)] = 9
    maps[:, resting, 4, 4] = 4
    return maps


@pytest.mark.slow
@pytest.mark.parametrize(("changes", "learns"), [({}, True), ({"movement_gain": "0"}, False)])
def test_the_steps_of_a_trajectory_tell_a_clip_from_its_reverse(changes, learns):
    small = {"frames": "4", "channels": "16", "hidden": "32", "captions": "1", "order": "forward"}
    settings, rng = WORKLOAD.settings("pretrained", small | changes), np.random.default_rng(0)
    clips = [draw_maps(rng) for _ in range(50)]
    features = stack_features([describe_maps(m, None, settings) for maps in clips for m in (maps, maps[::-1].copy())])
    captions = torch.tensor([WORDS.encode((word,), settings.max_words) for word in WORDS.words] * len(clips))
    inputs = torch.cat([features, captions.expand(len(features), -1, -1)], 2)
    torch.manual_seed(0)
    model = FeatureCaptioner(settings, 16, len(WORDS.words))
    optimizer = torch.optim.Adam(model.parameters(), settings.lr, eps=PretrainedCaptioning.adam_epsilon)
    for batch in torch.randint(60, (60, 8)):
        optimizer.zero_grad()
        PretrainedCaptioning.loss(None, model(inputs[:, batch]), captions[batch, None]).backward()
        optimizer.step()
    with torch.no_grad():
        first_words = model.eval()(inputs[:, 60:])[:, 0, 0, 0].argmax(1)
    assert ((first_words == captions[60:, 1]).float().mean() > 0.85) == learns

import re

import numpy as np
import pytest
import torch
from skimage import data

from workloads.video_captioning import out_of_distribution
from workloads.video_captioning.search import beam_search
from workloads.video_captioning.settings import PRESETS
from workloads.video_captioning.task import VideoCaptioning
from workloads.video_captioning.text.vocabulary import END, SPECIALS, Vocabulary


@pytest.mark.slow
def test_a_photo_is_unlike_moving_digits_and_other_digits_are_not():
    task = VideoCaptioning(PRESETS["tiny"], 0)
    scores = task.evaluate(task.build_model())
    assert not any(out_of_distribution.describe_outlier(task.data.train.clip(n)[0], scores) for n in range(200))
    photo = np.stack([data.camera()[::10, ::10] / 255] * 4)
    assert "much more light" in out_of_distribution.describe_outlier(photo, scores)
    assert out_of_distribution.describe_outlier(photo, {}) == ""


@pytest.mark.slow
@pytest.mark.parametrize("beam", [1, 3])
def test_a_decoder_that_stutters_repeats_nothing(beam):
    task = VideoCaptioning(PRESETS["tiny"], 0)
    model = task.build_model().eval()
    encoded = model.encode(model.layout.unpack(next(task.test_batches()).inputs))[:1]
    branch, favourite = model.branch(0), len(SPECIALS)
    (bias,) = (p for p in branch.parameters() if p.shape == (len(task.vocabulary),))
    with torch.no_grad():
        bias[favourite], bias[END] = 20.0, -20.0
    for words in beam_search([branch], encoded, (1.0,), beam, 16).tolist():
        assert words.count(favourite) > 4
        assert not re.search(r"(.+)\1", "".join(chr(65 + word) for word in words))
    assert beam_search([branch], encoded, (1.0,), beam, 4, [favourite])[0, 1:3].tolist() == [favourite] * 2


def test_only_letters_of_scripts_without_spaces_may_double():
    assert Vocabulary(("a", "妈")).letter_indices() == [len(SPECIALS) + 1]

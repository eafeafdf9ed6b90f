"""Pictures as PNG files, and the samples of video-classification."""

from __future__ import annotations

import io

import numpy as np
import pytest
import torch
from hypothesis import given
from hypothesis import strategies as st
from hypothesis.extra import numpy as hnp
from PIL import Image

from workloads import registry
from workloads.samples import MAX_CAPTION_CHARS, MAX_PICTURE_BYTES, MAX_SAMPLES, ShowsSamples, encoded, png

shapes = st.one_of(
    st.tuples(st.integers(1, 9), st.integers(1, 9)), st.tuples(st.integers(1, 9), st.integers(1, 9), st.just(3))
)


@pytest.mark.slow
@given(hnp.arrays(np.uint8, shapes))
def test_a_picture_survives(picture: np.ndarray) -> None:
    with Image.open(io.BytesIO(png(picture))) as image:
        assert (image.format, image.mode) == ("PNG", "L" if picture.ndim == 2 else "RGB")
        assert np.array_equal(np.asarray(image), picture)


def test_a_film_survives_frame_by_frame() -> None:
    film = np.random.default_rng(0).integers(0, 256, (3, 5, 7, 3), np.uint8)
    ending, content = encoded(film)
    assert ending == "webp"
    with Image.open(io.BytesIO(content)) as image:
        assert (image.format, image.n_frames, image.info["loop"]) == ("WEBP", 3, 0)  # type: ignore[attr-defined]
        for number, frame in enumerate(film):
            image.seek(number)
            assert np.array_equal(np.asarray(image.convert("RGB")), frame)
    with pytest.raises(ValueError, match="uint8"):
        encoded(film[..., :2])


@pytest.mark.parametrize("shape", [(3,), (2, 2, 4), (0, 3), (1, 1, 1, 1)])
def test_what_is_no_picture(shape: tuple[int, ...]) -> None:
    with pytest.raises(ValueError, match="uint8"):
        png(np.zeros(shape, np.uint8))
    with pytest.raises(ValueError, match="float32"):
        png(np.zeros((2, 2), np.float32))  # type: ignore[arg-type]


@pytest.mark.slow
@pytest.mark.parametrize("clips", ["1", "5", "480"])
def test_video_classification_shows_what_it_was_given_and_what_it_said(clips: str) -> None:
    workload = registry.load("video-classification")
    task = workload.prepare(workload.settings("tiny", {"test_clips": clips}), 0)
    assert isinstance(task, ShowsSamples)
    model = task.build_model()
    task.calibrate(model)
    model.train()
    before = {name: value.clone() for name, value in model.state_dict().items()}
    samples = task.samples(model)
    assert 0 < len(samples) <= min(MAX_SAMPLES, int(clips))
    assert [s.caption for s in samples] == [s.caption for s in task.samples(model)]
    for sample in samples:
        assert len(sample.caption) <= MAX_CAPTION_CHARS
        assert " at " in sample.caption
        assert len(png(sample.picture)) <= MAX_PICTURE_BYTES
        assert sample.picture.max() > 150
    assert model.training
    assert all(torch.equal(before[name], value) for name, value in model.state_dict().items())


@pytest.mark.slow
def test_the_first_frame_is_top_left() -> None:
    workload = registry.load("video-classification")
    task = workload.prepare(workload.settings("tiny", {}), 0)
    model = task.build_model()
    task.calibrate(model)
    frame = next(iter(task.test_batches())).inputs[0, 0, 0]
    size = frame.shape[0]
    expected = (frame.clamp(0, 1) * 255).byte().numpy()
    assert np.array_equal(task.samples(model)[0].picture[:size, :size], expected)

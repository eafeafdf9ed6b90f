import numpy as np
import pytest
import torch

from workloads.samples import MAX_PICTURE_BYTES, MAX_SAMPLES, ShowsSamples, encoded
from workloads.tclsta import WORKLOAD
from workloads.tclsta.two_streams.plots import plot_confusion, plot_fusion

CLASSES = ("yes", "no")


@pytest.mark.slow
def test_samples_are_films_of_classes_then_confusion_and_fusion():
    task = WORKLOAD.prepare(WORKLOAD.settings("tiny", {}), 0)
    assert isinstance(task, ShowsSamples)
    model = task.build_model().train()
    task.calibrate(model)
    before = {name: value.clone() for name, value in model.state_dict().items()}
    samples, again = task.samples(model), task.samples(model)
    assert model.training
    assert all(torch.equal(before[name], value) for name, value in model.state_dict().items())
    assert len(samples) <= MAX_SAMPLES
    for first, second in zip(samples, again, strict=True):
        assert first.caption == second.caption
        np.testing.assert_array_equal(first.picture, second.picture)
        assert len(encoded(first.picture)[1]) <= MAX_PICTURE_BYTES
    films = samples[:-2]
    assert len({film.caption.split(": ")[1] for film in films}) == len(films) == 6, "clips of different classes"
    assert "48 test clips" in samples[-2].caption


@pytest.mark.slow
def test_a_film_shows_frame_and_events_and_which_frames_a_stream_attends_to():
    task = WORKLOAD.prepare(WORKLOAD.settings("tiny", {}), 0)
    model = task.build_model()
    task.calibrate(model)
    film = task.samples(model)[0].picture
    # Four frames of 16 pixels, three times as large, side by side with their events, above two strips.
    assert film.shape == (4, 48 + 2 * 8, 96, 3)
    inputs = next(task.test_batches()).inputs[:, 0]
    np.testing.assert_array_equal(film[:, 1:48:3, 1:48:3, 0], (inputs[:, 0].clamp(0, 1) * 255).byte())
    np.testing.assert_array_equal(film[:, 1:48:3, 49::3, 1], inputs[:, 1] * 255)
    strips = film[:, [52, 60]][:, :, 12::24]  # (frame on show, stream, cell, colour)
    assert (strips[..., 0].max(2) == 255).all(), "the brightest cell is where the stream attends most"
    for number, shown in enumerate(strips):
        assert [bool(cell[0] and not cell[2]) for cell in shown[0]] == [n == number for n in range(4)]


def test_the_confusion_matrix_by_hand():
    sample = plot_confusion(np.array([0, 0, 0, 0, 1]), np.array([0, 1, 1, 1, 0]), CLASSES)
    cells = sample.picture[:, -24:][6::12, 6::12]
    assert cells.tolist() == [[63, 191], [255, 0]]
    assert sample.picture[:, :-25].any(), "names on the left"


def test_a_bar_is_as_white_as_the_static_stream_weighs():
    picture = plot_fusion(np.array([0.25, 0.9], np.float32), CLASSES).picture[:, -120:]
    assert [int((picture[row, :, 0] == 235).sum()) for row in (5, 17)] == [30, 108]
    one_for_all = plot_fusion(np.array([0.5], np.float32), CLASSES).picture[:, -120:]
    assert [int((one_for_all[row, :, 0] == 235).sum()) for row in (5, 17)] == [60, 60]


def test_names_that_the_font_lacks_have_question_marks():
    weights = np.array([0.5, 0.5])
    np.testing.assert_array_equal(plot_fusion(weights, ("猫", "no")).picture, plot_fusion(weights, ("?", "no")).picture)

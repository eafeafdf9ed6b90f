"""Images are scaled to the same bytes by each version of Pillow, and by an exported graph."""

import hashlib

import numpy as np
import onnx
import onnxruntime
import pytest

from workloads.export.scaling import prepend_scaling
from workloads.readers.squares import MAX_WHOLE_PIXELS, fit_image

FITS = ("crop", "pad", "stretch")


def draw_images(count):
    """Noise of many shapes. It is a hash, so that it does not depend on NumPy's version."""
    for number in range(count):
        rows, columns = 1 + number * 37 % 131, 1 + number * 17 % 97
        content = hashlib.shake_128(bytes([number])).digest(rows * columns * 3)
        yield np.frombuffer(content, np.uint8).reshape(rows, columns, 3)


def open_scaling(size, fit):
    ports = ([onnx.helper.make_tensor_value_info(name, onnx.TensorProto.UINT8, None)] for name in ("squares", "out"))
    graph = onnx.helper.make_graph([onnx.helper.make_node("Identity", ["squares"], ["out"])], "test", *ports)
    model = onnx.helper.make_model(graph, opset_imports=[onnx.helper.make_opsetid("", 17)], ir_version=8)
    prepend_scaling(model, "images", size, fit)
    session = onnxruntime.InferenceSession(model.SerializeToString())
    return lambda *images: session.run(None, {"images": np.stack(images)})[0]


def test_the_squares_are_those_that_pillow_13_0_gave_to_the_stored_models():
    squares = [fit_image(image, 24, fit) for image in draw_images(60) for fit in FITS]
    assert hashlib.sha256(np.stack(squares)).hexdigest()[:16] == "f32b67db453270ea"


@pytest.mark.parametrize("fit", FITS)
def test_a_graph_scales_a_batch_of_any_size_as_training_does(fit):
    scale = open_scaling(24, fit)
    for image in draw_images(60):
        np.testing.assert_array_equal(scale(image, ~image), [fit_image(one, 24, fit) for one in (image, ~image)])


def test_a_graph_leaves_squares_of_its_size_alone():
    square = np.random.default_rng(0).integers(256, size=(24, 24, 3), dtype=np.uint8)
    np.testing.assert_array_equal(open_scaling(24, "crop")(square), [square])


@pytest.mark.slow
def test_a_graph_scales_a_tall_image_of_many_strips_across_first():
    image = np.random.default_rng(0).integers(256, size=(MAX_WHOLE_PIXELS // 1000 + 1, 1000, 3), dtype=np.uint8)
    np.testing.assert_array_equal(open_scaling(200, "stretch")(image), [fit_image(image, 200, "stretch")])

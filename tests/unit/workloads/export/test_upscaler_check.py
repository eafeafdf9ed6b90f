"""An upscaler's export differs from `predict` only by rounding, and its check refuses a graph that differs by more."""

from functools import partial

import numpy as np
import pytest
import torch
from support.common import need
from support.esrgan_source import write_tiny_esrgan

from neuro_engine.kernels.integer_check import choose_instructions
from neurofed.api.exporting import write_upscaler
from neurofed.errors import ConfigError
from workloads.super_resolution import onnx_file
from workloads.super_resolution.common.pretrained import FAST_NETWORKS, PHOTOS, STUDENTS
from workloads.super_resolution.loading import load_network
from workloads.super_resolution.photos.images import generate_leaves

pytestmark = pytest.mark.slow
onnx, runtime = need("onnx", "onnx"), need("onnxruntime", "onnx")


@pytest.mark.parametrize("name", [FAST_NETWORKS[4], STUDENTS[2]])
def test_a_graph_whose_weights_are_off_by_a_thousandth_is_not_written(name, tmp_path, monkeypatch):
    if name == FAST_NETWORKS[4] and choose_instructions() is None:
        pytest.skip("needs the integer kernel")
    wrong = load_network(name)
    with torch.no_grad():
        for parameter in wrong.parameters():
            parameter.mul_(1.001)
    build_wrong = partial(onnx_file.build_graph, wrong)
    monkeypatch.setattr(onnx_file, "build_graph", lambda _student: build_wrong())
    with pytest.raises(ConfigError, match=r"failed its check.*differs by .* grey levels"):
        write_upscaler(load_network(name), tmp_path / "m.onnx", {})
    assert not list(tmp_path.glob("m[.-]onnx"))


def test_grey_and_alpha_agree_where_a_network_overshoots_black_and_white(tmp_path):
    if choose_instructions() is None:
        pytest.skip("needs the integer kernel")
    network = load_network(str(write_tiny_esrgan(tmp_path / "esrgan.safetensors")))
    (check,) = write_upscaler(network, tmp_path / "m.onnx", {}).checks
    assert float(check.partition("at most ")[2].split()[0]) < 0.005


def open_with_membranes(student):
    """A session whose outputs are the image, and then the membranes of each layer in each time step."""
    model = onnx_file.build_graph(student)
    names = [node.input[0] for node in model.graph.node if node.op_type == "GreaterOrEqual"]
    model.graph.output.extend(onnx.helper.make_tensor_value_info(name, onnx.TensorProto.FLOAT, None) for name in names)
    options = runtime.SessionOptions()
    options.intra_op_num_threads = 1
    return runtime.InferenceSession(model.SerializeToString(), options)


def test_the_first_spike_that_differs_has_its_membrane_at_the_threshold(monkeypatch):
    student, spikes = load_network(PHOTOS), []
    session, run_layer = open_with_membranes(student), student.unet._run

    def record(*arguments):
        spikes.append((result := run_layer(*arguments))[0].numpy() > 0)
        return result

    monkeypatch.setattr(student.unet, "_run", record)
    for seed in range(12):
        low = generate_leaves(0, seed, 48)
        spikes.clear()
        expected = student.build_enlarger()(low).clip(0, 255)
        image, *membranes = session.run(None, {"image": low.transpose(2, 0, 1)[None].astype(np.float32) / 255})
        margins = np.reshape(membranes, np.shape(spikes)) - student.unet.entry.neuron.threshold
        steps = zip(np.concatenate(margins), np.concatenate(spikes), strict=True)
        flipped = (margin[(margin >= 0) != fired] for margin, fired in steps)
        if (first := next(filter(len, flipped), None)) is None:
            assert np.abs(255 * image[0].transpose(1, 2, 0) - expected).max() < 0.01
        else:
            assert np.abs(first).max() < 1e-3

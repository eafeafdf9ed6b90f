"""Real-ESRGAN with signed spikes: its conversion and sources, its loss and score, and its preset."""

import hashlib
import io
from dataclasses import replace

import numpy as np
import pytest
import torch
from PIL import Image
from safetensors.torch import load, load_file, save, save_file
from support.checkpoints import needs_safe_torch
from support.common import need
from support.esrgan_source import SourceEsrgan, write_tiny_esrgan

import neurofed
from neuro_engine.chip import Chip
from neuro_engine.core_group import CoreGroup
from neuro_engine.kernels.integer_check import choose_instructions
from neuro_engine.kernels.native.integer import IntegerNetwork, MapFormat, Step
from neuro_engine.trace import Engine, Trace
from neurofed.api import trained_model
from neurofed.errors import ConfigError
from neurofed.scoring.best import choose_score
from neurofed.v1.control_pb2 import RunSpec
from workloads.prediction.model_file import TrainedModel
from workloads.pretrained import frozen
from workloads.readers.images import to_bytes
from workloads.super_resolution import WORKLOAD
from workloads.super_resolution.esrgan import source
from workloads.super_resolution.esrgan.losses import _measure_dots, measure_texture_db, perceptual_loss
from workloads.super_resolution.esrgan.model import load_esrgan
from workloads.super_resolution.loading import load_network
from workloads.super_resolution.onnx_file import build_graph
from workloads.super_resolution.photos.images import generate_leaves
from workloads.super_resolution.photos.latent import to_latent, to_pixels
from workloads.super_resolution.photos.quality import measure_psnr
from workloads.training.parameters import state_arrays

LOW = generate_leaves(0, 0, 48)[:37, :42]


@pytest.fixture(scope="module")
def weights(tmp_path_factory):
    return write_tiny_esrgan(tmp_path_factory.mktemp("esrgan") / "tiny.safetensors")


@pytest.fixture
def network(weights):
    return load_network(str(weights))


@pytest.fixture
def kernel():
    if choose_instructions() is None:
        pytest.skip("needs the integer kernel")


@pytest.mark.slow
def test_the_conversion_is_close_to_its_source(network, weights):
    framed = torch.tensor(np.pad(LOW, ((8, 8), (8, 8), (0, 0)), mode="edge"))
    expected = 255 * SourceEsrgan(weights)(framed.movedim(2, 0)[None] / 255)[0, :, 32:-32, 32:-32].movedim(0, 2).numpy()
    added = expected - LOW.repeat(4, 0).repeat(4, 1)
    assert (network.build_enlarger()(LOW) - expected).std() < 0.02 * added.std()


def test_a_plain_colour_is_the_same_at_the_border_as_in_the_middle(network):
    large = network.build_enlarger()(np.full((12, 12, 3), (200, 30, 30), np.uint8))
    np.testing.assert_allclose(large, np.tile(large[24:28, 24:28], (12, 12, 1)), atol=1e-3)


@pytest.mark.slow
def test_the_kernel_computes_and_counts_what_the_engines_do(network, kernel):
    results, traces = [], [Trace(), Trace()]
    for in_engines, trace in zip((True, False), traces, strict=True):
        with torch.set_grad_enabled(in_engines), network.recording(trace):
            results.append(127.5 * network(to_pixels(LOW)[None]).detach())
    assert (results[0] - results[1]).abs().mean() < 0.05, "only the rounding of the weights differs"
    for name, _ in network.engine_layers():
        expected, found = (trace.count(name, Engine.FP) for trace in traces)
        assert (found.dense_ops, found.neuron_updates) == (expected.dense_ops, expected.neuron_updates)
        assert found.step_ops == pytest.approx(expected.step_ops, rel=0.01)
    for trace in traces:
        assert [shape.input_spikes.bit_length() for shape in trace.geometry.values()] == [8, 9, 9], "a bit for the sign"


def test_a_signed_neuron_has_the_value_and_the_gradient_of_a_prelu(network):
    conv = network.graph.convs["conv1"]
    levels = torch.tensor(LOW).movedim(2, 0)[None].float()
    found, expected = (
        conv(levels[None])[0],
        torch.prelu(torch.conv2d(levels, *conv.synapse_weights(), 1, 1), conv.slopes),
    )
    assert found.min() < 0 < found.max()
    assert (found - expected.clamp(-255, 255)).abs().max() < 0.51
    is_inside = expected.detach().abs() < 250
    gradients = [torch.autograd.grad((x * is_inside).sum(), conv.weight)[0] for x in (found, expected)]
    assert (gradients[0] - gradients[1]).norm() < 0.01 * gradients[1].norm()


@pytest.mark.parametrize("changed", [{"skip": 0}, {"max_spikes": 0}, {"channels": 0}])
def test_only_neurons_without_a_shortcut_can_be_signed(changed):
    with pytest.raises(ValueError, match="does not fit"):
        IntegerNetwork(
            [Step(0, 3, 1, 1, 4, True, 255, is_signed=True)._replace(**changed)], MapFormat((1, 4, 6, 6), 255)
        )


def test_tiles_have_no_seams(network):
    whole = network.build_enlarger()
    np.testing.assert_allclose(replace(whole, tile=16)(LOW), whole(LOW), atol=1e-3)


@pytest.mark.slow
def test_onnx_agrees(network, kernel):
    runtime = need("onnxruntime", "onnx")
    image = LOW.transpose(2, 0, 1)[None].astype(np.float32) / 255
    (found,) = runtime.InferenceSession(build_graph(network).SerializeToString()).run(None, {"image": image})
    assert np.abs(255 * found[0].transpose(1, 2, 0) - network.build_enlarger()(LOW).clip(0, 255)).mean() < 0.005


def test_loss_and_score_prefer_another_grain_to_blur_but_psnr_does_not():
    original, grainy = (to_bytes(np.random.default_rng(seed).normal(128, 20, (48, 48, 3))) for seed in (0, 1))
    blurred = np.full_like(original, 128)
    assert measure_psnr(blurred, original) > measure_psnr(grainy, original)
    assert measure_texture_db(grainy, original) > measure_texture_db(blurred, original) + 10
    losses = [perceptual_loss(to_latent(image), to_latent(original)) for image in (grainy, blurred)]
    assert losses[0] < losses[1]


def test_the_loss_prefers_grain_to_dots_whose_sides_of_an_edge_cancel():
    original = torch.zeros(1, 3, 48, 48)
    dots = original + 0.1 * torch.tensor([1.0, -1, -1, 1]).repeat(12) * torch.tensor([1.0, -1]).repeat(24)[:, None]
    dots[:, :, torch.arange(48) % 8 < 4] *= -1
    grain = 0.1 * torch.randn(original.shape, generator=torch.Generator().manual_seed(0)).sign()
    errors = [_measure_dots(torch.nn.functional.pixel_unshuffle(image, 4)) for image in (dots, grain)]
    assert errors[0] > 1.5 * errors[1]


@pytest.mark.slow
def test_all_layers_train_in_fp16_and_the_exported_model_enlarges(weights, tmp_path):
    changed = {"backbone": str(weights), "data": "leaves", "images": "2", "size": "32", "test_size": "32", "lr": "0.01"}
    settings = WORKLOAD.settings("perceptual", changed)
    settings = replace(settings, backbone=frozen.pin(settings, "backbone"))
    task = WORKLOAD.prepare(settings, 0)
    model = task.build_model()
    cores = CoreGroup(model, Chip.load("core20_28nm"), precision=task.precision)
    training = task.start_round(model, 0, 1, 1)
    for batch in training.batches:
        assert cores.train_step(batch.inputs, batch.targets, training.loss, training.optimizer).applied
    scores, arrays = task.evaluate(model), state_arrays(model)
    assert task.precision == "fp16"
    assert all(array.any() for array in arrays.values())
    assert choose_score(RunSpec(), scores) == "texture-db"
    assert scores["texture-db"] != scores["texture-db/pretrained"]

    trained = TrainedModel(WORKLOAD.name, settings, "perceptual", 0, "", arrays, "run", 1)
    trained_model.write(trained, tmp_path / "model.safetensors")
    Image.fromarray(LOW).save(tmp_path / "in.png")
    (result,) = neurofed.upscale(tmp_path / "in.png", model=tmp_path / "model.safetensors")
    with Image.open(result.target) as image:
        np.testing.assert_array_equal(image, to_bytes(model.build_enlarger()(LOW)))


@pytest.mark.slow
def test_a_name_and_a_folder_give_the_mean_of_both_published_files(tmp_path, monkeypatch):
    mirror, sources = tmp_path / "mirror", []
    mirror.mkdir()
    for seed, name in enumerate(source.CHECKPOINTS):
        sources.append(load_file(write_tiny_esrgan(tmp_path / f"{seed}.safetensors", seed)))
        torch.save({"params": sources[-1]}, content := io.BytesIO())
        (mirror / name).write_bytes(content.getvalue())
        monkeypatch.setitem(source.CHECKPOINTS, name, hashlib.sha256(content.getvalue()).hexdigest())
    save_file({key: (x + sources[1][key]) / 2 for key, x in sources[0].items()}, tmp_path / "mean.safetensors")
    with pytest.raises(ConfigError, match=r"cannot download .* give the folder with both .*-wdn-x4v3.pth"):
        load_network("realesrgan")
    monkeypatch.setenv("NEUROFED_REALESRGAN_URL", mirror.as_uri())
    expected = load_network(str(tmp_path / "mean.safetensors")).build_enlarger()(LOW)
    for name in ("realesrgan", str(mirror)):
        np.testing.assert_array_equal(load_network(name).build_enlarger()(LOW), expected)


@needs_safe_torch
@pytest.mark.parametrize("wrap", [dict, lambda tensors: {"params": tensors}, lambda tensors: {"params_ema": tensors}])
def test_a_checkpoint_is_recognised_by_its_tensors(weights, tmp_path, wrap):
    torch.save(wrap(load_file(weights)), tmp_path / "4xComics.pth")
    found = load_network(str(tmp_path / "4xComics.pth")).build_enlarger()(LOW)
    np.testing.assert_array_equal(found, load_network(str(weights)).build_enlarger()(LOW))


class CreatesFile:
    def __init__(self, path):
        self.path = path

    def __reduce__(self):
        return open, (str(self.path), "w")


@needs_safe_torch
def test_a_checkpoint_runs_no_code(tmp_path):
    torch.save({"params": CreatesFile(tmp_path / "created")}, tmp_path / "a.pth")
    with pytest.raises(ConfigError, match="no code is run"):
        load_network(str(tmp_path / "a.pth"))
    assert not (tmp_path / "created").exists()


def test_an_unsafe_torch_opens_no_checkpoint(weights, tmp_path, monkeypatch):
    torch.save(load_file(weights), tmp_path / "a.pth")
    monkeypatch.setattr(torch, "__version__", type(torch.__version__)("2.9.1"))
    with pytest.raises(ConfigError, match="cannot open a checkpoint safely"):
        load_network(str(tmp_path / "a.pth"))


@needs_safe_torch
def test_other_checkpoints_are_refused(tmp_path):
    torch.save({"params_ema": {"conv_first.weight": torch.zeros(4, 3, 3, 3)}}, tmp_path / "realesr-large.pth")
    torch.save({"body.0.weight": torch.zeros(1).expand(1 << 30)}, tmp_path / "view.pth")
    with pytest.raises(ConfigError, match=r"another kind of network, with tensors such as 'conv_first\.weight'"):
        load_network(str(tmp_path / "realesr-large.pth"))
    with pytest.raises(ConfigError, match="expected at most"):
        load_network(str(tmp_path / "view.pth"))


def test_other_sources_are_refused(weights, tmp_path):
    tensors = load_file(weights)
    (tmp_path / "upscayl.bin").write_bytes(bytes(64))
    save_file({**tensors, "body.4.bias": torch.zeros(12)}, tmp_path / "x2.safetensors")
    messages = {
        "upscayl.bin": "neither a safetensors file nor a checkpoint",
        "x2.safetensors": "body.4.bias",
        "": "there is no file",
    }
    for name, message in messages.items():
        with pytest.raises(ConfigError, match=message):
            load_network(str(tmp_path / name))
    with pytest.raises(ConfigError, match="needs --preset perceptual"):
        WORKLOAD.settings("pretrained", {"backbone": "realesrgan"})


def test_a_worker_checks_the_conversion(weights):
    content = frozen.read(WORKLOAD.settings("perceptual", {"backbone": str(weights)}), "backbone")
    changes = [{"conv1.bias": torch.zeros(10**5)}, {"conv2.units": torch.zeros(10)}, {"conv1.slopes": torch.zeros(3)}]
    for wrong in (content[:-1], weights.read_bytes(), *(save(load(content) | change) for change in changes)):
        with pytest.raises(ValueError, match=r"expected|not a converted"):
            load_esrgan(wrong)

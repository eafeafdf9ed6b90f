"""Networks with integer spikes: engines, integer kernel and ONNX agree, and IMDN is found, checked and converted."""

import hashlib
import http.server
import io
import threading
from dataclasses import replace

import numpy as np
import pytest
import torch
from PIL import Image
from safetensors.torch import load, load_file, save, save_file
from support.checkpoints import needs_safe_torch
from support.common import need
from support.imdn_source import SourceImdn, write_tiny_imdn

from neuro_engine.chip import Chip
from neuro_engine.core_group import CoreGroup
from neuro_engine.kernels.integer_check import choose_instructions
from neuro_engine.kernels.native.integer import IntegerNetwork, MapFormat, Step
from neuro_engine.trace import Engine, Trace
from neurofed.errors import ConfigError, DataError
from workloads.pretrained import frozen
from workloads.readers.images import to_bytes
from workloads.super_resolution import WORKLOAD
from workloads.super_resolution.__main__ import main
from workloads.super_resolution.integer import source
from workloads.super_resolution.integer.fast import FastUpscaler, save_fast_network
from workloads.super_resolution.integer.imdn import load_imdn
from workloads.super_resolution.loading import load_network
from workloads.super_resolution.onnx_file import build_graph
from workloads.super_resolution.photos.images import generate_leaves
from workloads.super_resolution.photos.latent import to_pixels
from workloads.super_resolution.photos.resize import enlarge
from workloads.super_resolution.training.revival import revive_channels
from workloads.training.parameters import load_state, state_arrays

LOW = generate_leaves(0, 0, 48)[:37, :42]


@pytest.fixture(scope="module")
def weights(tmp_path_factory):
    return write_tiny_imdn(tmp_path_factory.mktemp("imdn") / "imdn.safetensors")


@pytest.fixture(params=["imdn", 2, 4])
def network(request, weights):
    with torch.random.fork_rng(devices=[]), torch.no_grad():
        torch.manual_seed(0)
        made = load_network(str(weights)) if request.param == "imdn" else FastUpscaler(16, 1, request.param)
        for parameter in made.parameters():
            parameter.add_(0.02 * torch.randn_like(parameter))
    return made


@pytest.fixture
def kernel():
    if choose_instructions() is None:
        pytest.skip("needs the integer kernel")


@pytest.mark.slow
def test_the_kernel_computes_and_counts_what_the_engines_do(network, kernel):
    results, traces = [], [Trace(), Trace()]
    for in_engines, trace in zip((True, False), traces, strict=True):
        with torch.set_grad_enabled(in_engines), network.recording(trace):
            results.append(127.5 * network(to_pixels(LOW)[None]).detach())
    assert 0 < (results[0] - results[1]).abs().mean() < 0.1, "only the rounding of the weights differs"
    for name, _ in network.engine_layers():
        expected, found = (trace.count(name, Engine.FP) for trace in traces)
        assert (found.dense_ops, found.neuron_updates) == (expected.dense_ops, expected.neuron_updates)
        assert found.step_ops == pytest.approx(expected.step_ops, rel=0.01)


def test_a_prediction_follows_new_weights(network):
    before = network.build_enlarger()(LOW)
    arrays = state_arrays(network)
    load_state(network, {**arrays, "layers.graph.exit.bias": arrays["layers.graph.exit.bias"] + 1})
    assert (network.build_enlarger()(LOW) - before).mean() > 1


@pytest.mark.slow
@pytest.mark.parametrize("halve", [False, True])
def test_tiles_have_no_seams(network, halve):
    whole = replace(network.build_enlarger(), halve=halve)
    assert np.quantile(np.abs(replace(whole, tile=16)(LOW) - whole(LOW)), 0.99) < 1e-3
    assert np.quantile(np.abs(replace(whole, tile=16, margin=1)(LOW) - whole(LOW)), 0.99) > 0.1


def test_onnx_agrees(network, kernel):
    runtime = need("onnxruntime", "onnx")
    image = LOW.transpose(2, 0, 1)[None].astype(np.float32) / 255
    (found,) = runtime.InferenceSession(build_graph(network).SerializeToString()).run(None, {"image": image})
    errors = np.abs(255 * found[0].transpose(1, 2, 0) - network.build_enlarger()(LOW).clip(0, 255))
    assert errors.mean() < 0.005


def test_a_ramp_gets_no_grain(network):
    ramp = to_bytes(np.add.outer(np.linspace(60, 80, 40), np.linspace(0, 30, 40)))[..., None].repeat(3, 2)
    added = network.build_enlarger()(ramp) - enlarge(ramp, network.scale)
    assert np.diff(added[20:-20, 20:-20], axis=1).std() < 0.2


def test_gathered_channels_are_those_of_their_maps(kernel):
    x = torch.randint(256, (2, 37, 3, 5), generator=torch.Generator().manual_seed(0))
    steps = [Step.gather([(0, 30, 37)]), Step.gather([(1, 1, 3)]), Step.gather([(2, 0, 2), (0, 1, 36), (1, 0, 1)])]
    found = IntegerNetwork(steps, MapFormat(tuple(x.shape), 255)).run(x, [None] * 3, torch.float32, [3]).maps[3]
    assert torch.equal(found[0], x[:, [31, 32, *range(1, 36), 30]].float())


@pytest.mark.parametrize(
    "parts", [[(0, 0, 5)], [(0, -1, 2)], [(0, 2, 2)], [(2, 0, 1)], [(0, 0, 1), (1, 0, 1)], [(0, 0, 1)] * 9]
)
def test_channels_outside_their_maps_are_refused(parts):
    with pytest.raises(ValueError, match="does not fit"):
        IntegerNetwork([Step(0, 2, 2, 0), Step.gather(parts)], MapFormat((1, 4, 6, 6), 255))


def test_the_conversion_is_close_to_its_source(weights):
    levels = torch.tensor(LOW).movedim(2, 0)[None].float()
    expected = torch.pixel_unshuffle(255 * SourceImdn(weights)(levels / 255), 4)
    added = expected - levels.repeat_interleave(16, 1)
    assert (load_network(str(weights)).run_graph(levels) - expected).std() < 0.05 * added.std()


@pytest.mark.slow
def test_all_layers_train_in_fp16_and_the_start_is_shown(weights):
    changed = {"backbone": str(weights), "data": "leaves", "images": "2", "size": "32", "test_size": "32", "lr": "0.01"}
    task = WORKLOAD.prepare(WORKLOAD.settings("pretrained", changed), 0)
    model = task.build_model()
    before = task.evaluate(model)
    cores = CoreGroup(model, Chip.load("core20_28nm"), precision=task.precision)
    training = task.start_round(model, 0, 1, 1)
    for batch in training.batches:
        assert cores.train_step(batch.inputs, batch.targets, training.loss, training.optimizer).applied
    after = task.evaluate(model)
    assert task.precision == "fp16"
    assert all(array.any() for array in state_arrays(model).values())
    assert after["psnr-db"] - 0.1 > after["psnr-db/pretrained"] == before["psnr-db"]
    assert "pretrained" in task.samples(model)[0].caption


@pytest.fixture
def mirror(weights, monkeypatch, tmp_path):
    """A server on this machine. The checkpoint of the tiny network stands for the published one."""
    checkpoint = io.BytesIO()
    torch.save(load_file(weights), checkpoint)

    class Handler(http.server.BaseHTTPRequestHandler):
        status, content, requests = 200, checkpoint.getvalue(), 0

        def do_GET(self):
            Handler.requests += 1
            self.send_response(self.status)
            self.end_headers()
            self.wfile.write(self.content)

    with http.server.HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        monkeypatch.setenv("NEUROFED_IMDN_URL", f"http://127.0.0.1:{server.server_port}/imdn_baseline.pth")
        monkeypatch.setenv("no_proxy", "127.0.0.1")
        monkeypatch.setenv("NEUROFED_FROZEN_CACHE", str(tmp_path))
        monkeypatch.setattr(source, "SHA256", hashlib.sha256(Handler.content).hexdigest())
        yield Handler
        server.shutdown()


@pytest.mark.slow
def test_the_weights_are_downloaded_once(mirror, weights):
    results = [load_network(name).build_enlarger()(LOW) for name in ("imdn", "imdn", str(weights))]
    assert mirror.requests == 1
    np.testing.assert_array_equal(results[1], results[2])


@pytest.mark.slow
def test_a_folder_stands_for_the_checkpoint_in_it(mirror, weights, tmp_path):
    (tmp_path / "imdn_baseline.pth").write_bytes(mirror.content)
    results = [load_network(str(path)).build_enlarger()(LOW) for path in (tmp_path, weights)]
    np.testing.assert_array_equal(*results)


@pytest.mark.slow
def test_after_its_file_the_name_needs_no_download(mirror, tmp_path):
    (tmp_path / "copy.pth").write_bytes(mirror.content)
    load_network(str(tmp_path / "copy.pth"))
    load_network("imdn")
    assert mirror.requests == 0


@pytest.mark.parametrize(("status", "message"), [(200, "expected the SHA-256"), (404, "cannot download .*Not Found")])
def test_a_failed_download_says_what_to_do(mirror, status, message):
    mirror.status = status
    mirror.content = mirror.content[:100]
    with pytest.raises(ConfigError, match=f"{message}.*give the file's path"):
        load_network("imdn")


@needs_safe_torch
def test_another_checkpoint_is_refused(weights, tmp_path):
    torch.save([load_file(weights)], tmp_path / "other.pth")
    with pytest.raises(ConfigError, match="not a network's state"):
        load_network(str(tmp_path / "other.pth"))


def test_other_files_are_refused(weights, tmp_path):
    tensors = load_file(weights)
    save_file({**tensors, "model.2.bias": torch.zeros(12)}, tmp_path / "x2.safetensors")
    save_file({**tensors, "model.0.bias": torch.full((8,), torch.nan)}, tmp_path / "nan.safetensors")
    messages = {"x2.safetensors": "model.2.bias", "nan.safetensors": "not finite"}
    for name, message in {**messages, "absent.pth": "there is no file"}.items():
        with pytest.raises(ConfigError, match=message):
            load_network(str(tmp_path / name))


def test_a_worker_checks_the_conversion(weights):
    content = frozen.read(WORKLOAD.settings("pretrained", {"backbone": str(weights)}), "backbone")
    changes = [{"tail.base_bias": torch.zeros(3)}, {"entry.base_bias": torch.zeros(10**5)}]
    for wrong in (content[:-1], weights.read_bytes(), *(save(load(content) | change) for change in changes)):
        with pytest.raises(ValueError, match=r"expected|not a converted"):
            load_imdn(wrong)


def test_a_fast_network_with_a_wrong_shape_is_refused(tmp_path):
    network = FastUpscaler(8, 1, 4)
    network.shape["width"] = 10**6
    save_fast_network(tmp_path / "student.safetensors", network, {})
    with pytest.raises(DataError, match="not a fast network"):
        load_network(str(tmp_path / "student.safetensors"))


@pytest.mark.slow
def test_a_trained_network_is_symmetric_and_starts_another_scale(tmp_path, capsys):
    Image.fromarray(generate_leaves(0, 0, 96)).save(tmp_path / "leaves.png")
    options = [
        "--images",
        str(tmp_path),
        *(f"--set={x}" for x in ("width=8", "blocks=1", "steps=20", "size=32", "lr=0.1")),
    ]
    x4, x2 = (tmp_path / name / "student.safetensors" for name in ("x4", "x2"))
    assert main(["train-fast", str(x4.parent), *options]) == 0
    assert main(["train-fast", str(x2.parent), *options, "--student", str(x4), "--set=scale=2"]) == 0
    for file, scale in ((x4, 4), (x2, 2)):
        enlarger = load_network(str(file)).build_enlarger()
        added = np.abs(enlarger(LOW) - enlarge(LOW, scale)).mean()
        assert np.abs(enlarger(np.rot90(LOW)) - np.rot90(enlarger(LOW))).mean() < 0.05 * added
    assert main(["train-fast", str(x4.parent), *options, "--set=seed=1"]) != 0
    assert "began with seed=0" in capsys.readouterr().err


def test_silent_channels_fire_again_and_the_result_stays():
    with torch.random.fork_rng(devices=[]):
        torch.manual_seed(0)
        network = FastUpscaler(8, 1, 4)
    silenced, low = network.graph.convs["block1a"], to_pixels(LOW)
    silenced.bias.detach().fill_(-100)
    network.graph.convs["block1b"].bias.detach().fill_(1)
    before = network(low[None])
    revive_channels(network, low, torch.Generator().manual_seed(0))
    spikes = silenced(network.graph.convs["entry"](network.encode_input(low)[0][None]))
    assert 0.25 < (spikes > 0).float().mean() < 0.75
    torch.testing.assert_close(network(low[None]), before)

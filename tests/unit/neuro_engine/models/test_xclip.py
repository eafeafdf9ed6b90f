"""X-CLIP's video tower: in floats against the publisher's implementation, and in spikes against floats."""

import sys

import pytest
import safetensors.torch
import torch
from support.backbones import write_tiny_resnet
from support.common import need
from support.places import PEERS
from support.tiny_xclip import TINY_LAYOUT, write_tiny_xclip

from neuro_engine.kernels.native.tokens import MAX_COUNT
from neuro_engine.layers import Current, SpikingConv2d
from neuro_engine.models.pretrained.calibration_images import make_calibration_images
from neuro_engine.models.pretrained.header import MAX_FILE_BYTES, MAX_XCLIP_BYTES, read_header
from neuro_engine.models.pretrained.source import XCLIP_BACKBONE, find_source, find_xclip_source
from neuro_engine.models.pretrained.xclip import spiking
from neuro_engine.models.pretrained.xclip.conversion import convert_tower, load_float_tower
from neuro_engine.models.pretrained.xclip.layout import METADATA_KEY, SOURCE_PREFIX
from neuro_engine.models.pretrained.xclip.spiking import SpikingTower, TokenLinear, load_tower
from neuro_engine.network import SpikingNetwork
from neuro_engine.trace import Trace

LAYER = "encoder.layers.0.mlp.fc1"


@pytest.fixture(scope="module")
def source(tmp_path_factory):
    return find_xclip_source(str(write_tiny_xclip(tmp_path_factory.mktemp("tower"))))


@pytest.fixture(scope="module")
def content(source):
    return convert_tower(source)


@pytest.fixture(scope="module")
def clips():
    """Pans over photos that are mirrored, unlike those of the calibration."""
    photos = (255 * make_calibration_images(6, 284)).byte().movedim(1, 3).flip(2)
    return torch.stack([photos[:, :224, left : left + 224] for left in (0, 20, 40, 60)], 1)


def measure_centred_cosine(found, expected):
    centre = expected.mean((0, 1))
    return torch.cosine_similarity(found.mean(1) - centre, expected.mean(1) - centre).mean()


@pytest.mark.slow
@pytest.mark.parametrize("is_real", [False, pytest.param(True, marks=pytest.mark.drill)])
def test_floats_equal_the_publishers_tower_and_spikes_follow_it(is_real, source, clips, monkeypatch):
    monkeypatch.setattr(sys, "path", [*sys.path, str(PEERS)])
    for unused in ("torchvision", "torchaudio"):  # their builds for CUDA do not load beside a torch for CPUs
        monkeypatch.setitem(sys.modules, unused, None)
    transformers = need("transformers", "interop")
    if is_real:
        try:
            source = find_xclip_source()
        except ValueError as error:
            pytest.skip(f"needs the Hugging Face hub: {error}")
    floats = load_float_tower(source)
    width, hidden, blocks = floats.layout
    sizes = {"hidden_size": width, "intermediate_size": hidden, "num_hidden_layers": blocks}
    config = transformers.XCLIPVisionConfig(**sizes, num_attention_heads=width // 64, num_frames=clips.shape[1])
    peer = transformers.XCLIPVisionModel(config).eval()
    stored = safetensors.torch.load_file(source.path)
    for name, parameter in peer.named_parameters():
        if "post_layernorm" not in name:  # ours has no gain and no shift
            parameter.data = stored[SOURCE_PREFIX + name.removeprefix(SOURCE_PREFIX)]
    pixels = (clips / 255 - torch.tensor([0.485, 0.456, 0.406])) / torch.tensor([0.229, 0.224, 0.225])
    with torch.no_grad():
        expected = peer(pixels.flatten(0, 1).movedim(3, 1)).pooler_output.unflatten(0, clips.shape[:2])
    torch.testing.assert_close(floats.encode(clips), expected, rtol=0, atol=2e-4)
    assert measure_centred_cosine(SpikingTower(load_tower(convert_tower(source)))(clips), expected) >= 0.98


def test_spikes_follow_floats_and_need_no_kernel(source, content, clips, monkeypatch):
    tower = SpikingTower(load_tower(content))
    found = tower(clips)
    assert measure_centred_cosine(found, load_float_tower(source).encode(clips)) >= 0.99
    monkeypatch.setattr(spiking, "choose_instructions", lambda: None)
    assert torch.equal(tower(clips), found)


@torch.no_grad()
def test_a_layer_is_counted_as_a_convolution_of_its_spikes(content):
    weights = load_tower(content).layers[LAYER]
    counts = torch.randint(-2, 3, (5, weights.inputs)).float()
    counts[:, 0] = MAX_COUNT
    ours = TokenLinear(weights)
    conv = SpikingConv2d(weights.inputs, weights.outputs, 1, 1, 0, norm="none", analog_input=True)
    conv.name, conv.input_spikes = ours.name, 127
    ours.trace, conv.trace = Trace(), Trace()
    ours(weights.centre + counts / weights.gain)
    Current(conv).eval()(counts.T[None, None, :, :, None])
    assert list(ours.trace) == list(conv.trace)
    assert ours.trace.geometry == conv.trace.geometry


def test_a_trace_has_all_linear_layers(content, clips):
    network = SpikingNetwork({"tower": SpikingTower(load_tower(content))})
    with network.recording(trace := Trace()):
        network.layers(clips[:1])
    assert [shape.input_spikes for shape in trace.geometry.values()] == [1] + 7 * TINY_LAYOUT.blocks * [127]


@pytest.mark.parametrize(
    ("changed", "description", "message"),
    [
        ({f"{LAYER}.gain": torch.ones(63)}, '{"format": 1}', "not those of a converted"),
        ({f"{LAYER}.gain": torch.full((64,), torch.nan)}, '{"format": 1}', "NaN"),
        ({}, '{"format": 2}', "upgrade"),
        ({}, "[]", "no valid description"),
    ],
)
def test_a_wrong_converted_file_is_refused(content, changed, description, message):
    with pytest.raises(ValueError, match=message):
        load_tower(safetensors.torch.save(safetensors.torch.load(content) | changed, {METADATA_KEY: description}))


def test_a_converted_file_is_a_source_too(content, tmp_path):
    (path := tmp_path / "xclip.safetensors").write_bytes(content)
    assert convert_tower(find_xclip_source(str(path))) == content


def test_xclip_and_resnets_are_not_taken_for_each_other(source, tmp_path):
    with pytest.raises(ValueError, match="name the file xclip"):
        find_source(str(source.path))
    with pytest.raises(ValueError, match="--preset kinetics"):
        find_source(XCLIP_BACKBONE)
    with pytest.raises(ValueError, match="no video tower"):
        convert_tower(find_xclip_source(str(write_tiny_resnet(tmp_path / "xclip.safetensors"))))


def test_only_xclip_has_the_higher_size_limit(tmp_path):
    path = write_tiny_xclip(tmp_path)
    with path.open("r+b") as file:
        file.truncate(MAX_FILE_BYTES + 1)
        assert read_header(path, MAX_XCLIP_BYTES).shapes
        with pytest.raises(ValueError, match="at most 512 MiB"):
            read_header(path)
        file.truncate(MAX_XCLIP_BYTES + 1)
    with pytest.raises(ValueError, match="at most 1024 MiB"):
        find_xclip_source(str(path))

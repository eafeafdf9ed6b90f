"""CLIP: its ResNet in spikes, its attention pool and its text tower."""

import json

import pytest
import safetensors.torch
import torch
import torch.nn.functional as F
from support.backbones import tiny_backbone, write_tiny_resnet
from support.tiny_clip import write_tiny_clip

from neuro_engine.kernels import native
from neuro_engine.layers import SpikingConv2d
from neuro_engine.models import prepare_input, pretrained
from neuro_engine.models.pretrained.calibration_images import make_calibration_images
from neuro_engine.models.pretrained.header import read_header
from neuro_engine.models.pretrained.info import METADATA_KEY
from neuro_engine.models.pretrained.text_tower import convert_text_tower, load_text_tower
from neuro_engine.trace import Trace


@pytest.fixture(scope="module")
def source(tmp_path_factory):
    return pretrained.find_source(str(write_tiny_clip(tmp_path_factory.mktemp("clip"))))


@pytest.fixture(scope="module")
def images(source):
    """Some maps have an odd number of rows, and some of columns."""
    return prepare_input(make_calibration_images(4, 75)[..., :50].flip(-1), source.input)


@torch.no_grad()
def _record(network, images):
    with network.recording(trace := Trace()):
        return {stage: maps.tolist() for stage, maps in network.maps(images[None]).items()}, list(trace)


@pytest.mark.slow
@pytest.mark.parametrize(("max_spikes", "most_error"), [(31, 0.2), (255, 0.04)], ids=["summed", "averaged"])
@torch.no_grad()
def test_the_kernel_and_the_layers_give_the_same_spikes_near_the_relu_network(
    source, images, max_spikes, most_error, monkeypatch
):
    backbone = pretrained.load_backbone(pretrained.convert_backbone(source, max_spikes=max_spikes))
    relu, maps = pretrained.load_relu_network(source), backbone.network().maps(images[None])
    for stage, wanted in relu.maps(images).items():
        assert wanted.shape[2:] == tuple(-(-side // backbone.info.stride(stage)) for side in images.shape[2:])
        assert (maps[stage][0] * backbone.units(stage).view(-1, 1, 1) - wanted).norm() < most_error * wanted.norm()
    embeddings = backbone.embed(maps[4][0])
    assert (embeddings - relu.pool(relu(images))).norm(dim=1).max() < most_error
    assert torch.equal(embeddings, torch.cat([backbone.embed(one) for one in maps[4][0].split(1)]))
    by_layers, frozen = _record(backbone.network(trainable=True), images), backbone.network()
    for name in ("forward", "current", "residual") if native.library() else ():
        monkeypatch.delattr(SpikingConv2d.__base__, name)
    assert _record(frozen, images) == by_layers


def test_the_pool_is_the_attention_of_torch(source, monkeypatch):
    monkeypatch.setattr("neuro_engine.models.pretrained.layout._HEAD_CHANNELS", 4)
    pool = pretrained.load_relu_network(source).pool
    w = {name.removeprefix("attnpool."): tensor for name, tensor in pool.tensors.items()}
    maps = 3 * torch.rand(3, 16, 2, 2, generator=torch.Generator().manual_seed(0))
    places = maps.flatten(2).permute(2, 0, 1)
    tokens = torch.cat([places.mean(0, keepdim=True), places]) + w["positional_embedding"][:, None]
    wanted, _ = F.multi_head_attention_forward(
        tokens[:1], tokens, tokens, 16, 4, None, torch.cat([w[f"{name}_proj.bias"] for name in "qkv"]), None, None,
        False, 0.0, w["c_proj.weight"], w["c_proj.bias"], use_separate_proj_weight=True,
        **{f"{name}_proj_weight": w[f"{name}_proj.weight"] for name in "qkv"},
    )  # fmt: skip
    torch.testing.assert_close(pool(maps), F.normalize(wanted[0]))


@pytest.mark.slow
def test_only_clip_has_the_new_format_and_an_embedding(source):
    plain, clip = (
        json.loads(read_header(content).metadata[METADATA_KEY])
        for content in (tiny_backbone(), pretrained.convert_backbone(source))
    )
    assert (plain["format"], clip["format"]) == (1, 2)
    assert set(plain["layout"]) == {"stem_channels", "depths", "widths", "channels", "bottleneck"}
    assert clip["input"]["mean"][0] == pytest.approx(0.4815, abs=1e-4)
    with pytest.raises(ValueError, match="no attention pool"):
        pretrained.load_backbone(tiny_backbone()).embed(torch.zeros(1, 16, 2, 2))


def test_the_tokenizer_merges_in_order_and_cuts_a_long_text(source):
    tokenize = load_text_tower(convert_text_tower(source)).tokenize
    start, end, the, man, a, full_stop = 519, 520, 513, 517, 320, 269
    assert tokenize("The  MAN, a.")[:3] + tokenize("a.")[1:] == (start, the, man, a, full_stop, end)
    assert tokenize("a " * 99) == (start, *[a] * 22, end)
    assert tokenize("") == (start, end)
    assert tokenize("cafe\u0301 \ud800") == tokenize("caf\u00e9 ?")


@torch.no_grad()
def test_texts_with_equal_beginnings_get_what_the_transformer_of_torch_gives_each(source, monkeypatch):
    monkeypatch.setattr("neuro_engine.models.pretrained.layout._HEAD_CHANNELS", 4)
    monkeypatch.setattr("neuro_engine.models.pretrained.text_tower._BATCH_TOKENS", 12)
    content = convert_text_tower(source)
    tower, stored = load_text_tower(content), safetensors.torch.load(content)
    w = {name: tensor * stored.get(f"{name}.scale", 1) for name, tensor in stored.items()}
    for name, original in safetensors.torch.load_file(source.path).items():
        assert name.startswith("visual.") or (w[name] - original).abs().max() <= original.abs().max() / 250
    texts = ["the man is singing", "a cat", "the man", "the man is sitting", "", "a cat"]
    layer = torch.nn.TransformerEncoderLayer(16, 4, 64, 0.0, lambda x: x * (1.702 * x).sigmoid(), norm_first=True)
    names = {"self_attn": "attn", "linear1": "mlp.c_fc", "linear2": "mlp.c_proj", "norm1": "ln_1", "norm2": "ln_2"}
    for text, found in zip(texts, tower.embed(texts), strict=True):
        tokens = list(tower.tokenize(text))
        x = w["token_embedding.weight"][tokens] + w["positional_embedding"][: len(tokens)]
        for n in range(2):
            for key, tensor in layer.state_dict().items():
                module, _, rest = key.partition(".")
                tensor.copy_(w[f"transformer.resblocks.{n}.{names[module]}.{rest}"])
            x = layer(x, torch.nn.Transformer.generate_square_subsequent_mask(len(x)))
        wanted = F.layer_norm(x[-1], (16,), w["ln_final.weight"], w["ln_final.bias"]) @ w["text_projection"]
        torch.testing.assert_close(found, F.normalize(wanted, dim=0))
    assert tower.count_macs(texts[:1] * 2) == tower.count_macs(texts[:1]) < tower.count_macs(texts[:2])


@pytest.mark.slow
def test_a_text_tower_without_its_parts_is_refused(source, tmp_path):
    with pytest.raises(ValueError, match="text tower of a CLIP"):
        convert_text_tower(pretrained.find_source(str(write_tiny_resnet(tmp_path / "plain.safetensors"))))
    copy = pretrained.find_source(str(write_tiny_clip(tmp_path)))
    for merges, message in {"#\nt h\n": "with 7 merges, got 1", "#\nth e\n": "line 2", None: "copy the"}.items():
        (tmp_path / "merges.txt").unlink()
        if merges:
            (tmp_path / "merges.txt").write_text(merges)
        with pytest.raises(ValueError, match=message):
            convert_text_tower(copy)
    content = convert_text_tower(source)
    for changed, message in {
        tiny_backbone(): "no valid description",
        content.replace(b'format\\": 1', b'format\\": 2'): "newer format",
        content.replace(b'layers\\": 2', b'layers\\": 3'): "do not match",
        content[:-9]: "damaged",
    }.items():
        with pytest.raises(ValueError, match=message):
            load_text_tower(changed)

"""A colour backbone with weights, registered by another package, works in every workload that has `model`."""

import hashlib
import json
import os
import runpy

import numpy as np
import pytest
import support.processes
import torch
from PIL import Image
from safetensors.torch import load_file, save_file
from support.common import need

from neuro_engine.models import BackboneSpec, InputSpec, build_backbone, register_backbone, registry
from neuro_engine.models.topology import Conv, Pool
from neurofed.errors import ConfigError
from workloads import registry as workloads

PLUGIN = """
from neuro_engine.layers import SpikingConv2d
from neuro_engine.models import BackboneSpec, InputSpec, Weights
from neuro_engine.models.topology import Conv, Custom, Pool

def build_stem(in_channels, options):
    return {{"stem": SpikingConv2d(in_channels, 6, 3, 2, 1)}}

SPEC = BackboneSpec(
    "colour_net",
    InputSpec(3, 20, mean=(0.5, 0.4, 0.3), std=(0.25, 0.2, 0.1)),
    (Custom(build_stem, channels=6, stride=2), Conv(10), Pool()),
    weights=Weights({path!r}, {sha256!r}, "CC0-1.0"),
)
"""
COLOURS = {"red": (200, 20, 20), "green": (20, 112, 20)}
"""Both have the same luma, so they are equal in grey."""
SCALED_RED = (np.array(COLOURS["red"]) / 255 - (0.5, 0.4, 0.3)) / (0.25, 0.2, 0.1)
PREFIXES = {
    "image-classification": "layers.",
    "tclsta": "layers.backbones.static.",
    "video-captioning": "layers.backbone.",
}


@pytest.fixture
def site(tmp_path, monkeypatch):
    """A folder with an installed package whose entry point is the backbone, and with its weights."""
    folder = tmp_path / "site"
    (info := folder / "colour_net-1.0.dist-info").mkdir(parents=True)
    (info / "METADATA").write_text("Metadata-Version: 2.1\nName: colour-net\nVersion: 1.0\n")
    (info / "entry_points.txt").write_text("[neurofed.backbones]\ncolour_net = colour_net:SPEC\n")
    path, module = folder / "weights.safetensors", folder / "colour_net.py"
    module.write_text(PLUGIN.format(path=str(path), sha256=""))
    monkeypatch.setattr(registry, "_specs", {**registry._specs, "colour_net": runpy.run_path(str(module))["SPEC"]})
    torch.manual_seed(7)
    tensors = build_backbone("colour_net").state_dict()
    save_file({name: 1.5 * tensor for name, tensor in tensors.items()}, path)
    module.write_text(PLUGIN.format(path=str(path), sha256=hashlib.sha256(path.read_bytes()).hexdigest()))
    registry._specs["colour_net"] = runpy.run_path(str(module))["SPEC"]
    return folder


def write_example(path, colour, shade=0):
    """An image, or a video in which a square moves along the lower edge."""
    pixels = np.full((32, 32, 3), colour, np.uint8) + np.uint8(shade)
    path.parent.mkdir(parents=True, exist_ok=True)
    if path.suffix == ".png":
        Image.fromarray(pixels).save(path)
        return
    need("av", "video")
    need("cv2", "video")
    import av

    with av.open(str(path), "w") as container:
        stream = container.add_stream("ffv1", rate=10)
        stream.width, stream.height, stream.pix_fmt = 32, 32, "bgr0"
        for left in range(0, 24, 4):
            frame = pixels.copy()
            frame[24:, left : left + 8] = 255
            container.mux(stream.encode(av.VideoFrame.from_ndarray(frame, format="rgb24")))
        container.mux(stream.encode())


def name_example(workload, stem):
    return f"{stem}.png" if workload == "image-classification" else f"{stem}.mkv"


def prepare(name, **overrides):
    workload = workloads.load(name)
    return workload.prepare(workload.settings("tiny", {"model": "colour_net", **overrides}), 0)


def neurofed(site, *arguments, exit_code=0):
    environment = {**os.environ, "PYTHONPATH": str(site)}
    done = support.processes.run(*map(str, arguments), folder=site.parent, environment=environment)
    assert done.returncode == exit_code, done.stderr
    return done.stdout + done.stderr if exit_code else done.stdout


@pytest.mark.slow
@pytest.mark.parametrize("workload", PREFIXES)
def test_the_initial_model_has_the_weights_and_a_file_arrives_as_the_spec_says(site, workload):
    private = {"data": "own"} | ({} if workload == "video-captioning" else {"classes": "green,red"})
    task = prepare(workload, **private)
    model = task.build_model()
    task.calibrate(model)
    for name, tensor in load_file(site / "weights.safetensors").items():
        assert torch.equal(model.state_dict()[PREFIXES[workload] + name], tensor)

    write_example(file := site / name_example(workload, "red"), COLOURS["red"])
    inputs = []
    model.get_submodule(f"{PREFIXES[workload]}stem").register_forward_pre_hook(lambda _, x: inputs.append(x[0]))
    model.eval()
    if workload == "video-captioning":
        task.file_answer({}).answer(model, file)
    else:
        model(task.file_input().read(file))
    assert inputs[0].shape[2:] == (3, 20, 20)
    np.testing.assert_allclose(inputs[0][0, 0, :, 2, 10], SCALED_RED, atol=0.1)  # 0.1 is up to 2.5 levels of 255


@pytest.mark.slow
@pytest.mark.parametrize("workload", PREFIXES)
def test_a_run_trains_the_backbone_and_predict_uses_it_without_the_file(site, workload):
    folder = site.parent / "parts" / "worker-0"
    stems = [f"{split}/{name}/{shade}" for split in ("train", "test") for name in COLOURS for shade in range(4)]
    for stem in stems:
        split, name, number = stem.split("/")
        shade = 2 * int(number) + (split == "test")  # a copy of a training file would not be scored
        write_example(folder / name_example(workload, stem), COLOURS[name], shade)
    captions = {"red": "a one moves left", "green": "a two moves right"}
    (folder / "captions.csv").write_text("".join(f"{stem}.mkv,{captions[stem.split('/')[1]]}\n" for stem in stems))
    settings = ["model=colour_net", "schedule=together" if workload == "tclsta" else "lr=0.02"]
    run = f"simulate --workload {workload} --preset tiny --data colours=parts --clients 1 --processes 1 --run-id run"
    neurofed(site, *run.split(), "--rounds=2", "--local-steps=20", *(f"--set=workload.{text}" for text in settings))
    neurofed(site, "export", "run", "--model", "model.safetensors")

    trained = load_file(site.parent / "model.safetensors")[f"{PREFIXES[workload]}stem.weight"]
    pretrained = load_file(site / "weights.safetensors")["stem.weight"]
    assert not torch.equal(trained, pretrained)
    (site / "weights.safetensors").unlink()
    files = [str(folder / name_example(workload, f"test/{name}/0")) for name in COLOURS]
    lines = neurofed(site, "predict", *files, "--model", "model.safetensors", "--json").splitlines()
    predictions = [json.loads(line) for line in lines]
    if workload == "video-captioning":
        assert [prediction["caption"] for prediction in predictions] == list(captions.values())
    else:
        assert [prediction["classes"][0]["class"] for prediction in predictions] == list(COLOURS)


@pytest.mark.slow
def test_a_run_does_not_start_from_a_changed_file(site):
    path = site / "weights.safetensors"
    save_file({name: 2 * tensor for name, tensor in load_file(path).items()}, path)
    run = "simulate --workload image-classification --preset tiny --clients 1 --set workload.model=colour_net"
    assert "has the SHA-256" in neurofed(site, *run.split(), exit_code=ConfigError.exit_code)


@pytest.mark.slow
def test_profile_costs_the_backbone_at_its_input(site):
    layers = json.loads(neurofed(site, "profile", "colour_net", "--batch", "1", "--json"))["layers"]
    forward = {row["layer"]: row["dense_ops"] for row in layers if row["engine"] == "fp"}
    assert forward == {"stem": 10 * 10 * 9 * 3 * 6, "conv1": 4 * 10 * 10 * 9 * 6 * 10, "readout": 4 * 10 * 10}


@pytest.mark.slow
@pytest.mark.parametrize("workload", PREFIXES)
def test_generated_grey_data_train_it_too(site, workload):
    task = prepare(workload)
    model, batch = task.build_model(), next(task.train_batches(0, 1, 1, 0))
    task.calibrate(model)
    optimizer = task.optimizer(model)
    for _ in range(2):  # the heads of tclsta begin with zeros, which pass no gradient back
        task.loss(model(batch.inputs), batch.targets).backward()
        optimizer.step()
    assert model.get_parameter(f"{PREFIXES[workload]}stem.weight").grad.abs().sum() > 0


def test_the_users_size_wins_over_the_backbones(site):
    assert [prepare("tclsta", **size).settings.size for size in ({}, {"size": "28"})] == [20, 28]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("workload", "overrides", "message"),
    [
        ("tclsta", {"model": "colour"}, "'model': no network named 'colour'; choose one of conv3, .*colour_net"),
        ("tclsta", {"streams": "motion"}, "'colour_net' takes images, not motion"),
        ("image-classification", {"model": "event_net"}, "'event_net' takes 2 channels"),
        ("image-classification", {"width": "0.5"}, r"'conv1.weight' is \(10, 6, 3, 3\) in the file"),
        ("video-captioning", {"model": "vgg11"}, "'crop': vgg11: expected an input of at least 32"),
        ("video-captioning", {"model": "transformer"}, "'model': the network 'transformer' has no backbone"),
    ],
)
def test_a_network_that_does_not_fit_is_refused(site, workload, overrides, message):
    register_backbone(BackboneSpec("event_net", InputSpec(2, 16), (Conv(4), Pool())))

    def initialize():
        task = prepare(workload, **overrides)
        task.calibrate(task.build_model())

    with pytest.raises(ConfigError, match=message):
        initialize()


@pytest.mark.slow
def test_local_contrast_is_refused_for_a_network_that_scales_its_input_itself(monkeypatch):
    monkeypatch.setitem(registry._specs, "scaled", BackboneSpec("scaled", InputSpec(3, 16), (Conv(4), Pool())))
    images = workloads.load("image-classification")
    settings = images.settings("tiny", {"model": "scaled", "local_contrast": "true"})
    with pytest.raises(ConfigError, match="setting 'local_contrast': the model 'scaled' scales its input itself"):
        images.prepare(settings, 0)

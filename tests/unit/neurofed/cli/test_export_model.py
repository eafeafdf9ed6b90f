"""`neurofed export RUN --model FILE` with the endings of other tools."""

import json
from dataclasses import replace
from pathlib import Path

import nir
import numpy as np
import onnxruntime
import pytest
import torch
from click.testing import CliRunner
from PIL import Image
from support.backbones import write_tiny_resnet
from support.common import need
from support.interoperability import exports
from support.places import PEERS
from support.predict import stored_run
from support.tiny_clip import write_tiny_clip
from torch.utils.data import TensorDataset

import neurofed
from neuro_engine.layers import Readout, SpikingLinear
from neuro_engine.network import SpikingNetwork
from neuro_engine.nir_io import from_nir
from neurofed.api import trained_model
from neurofed.api.predicting import open_predictor
from neurofed.cli import cli
from neurofed.errors import ConfigError, DataError
from neurofed.v1.control_pb2 import RunSpec
from workloads import registry
from workloads.image_classification.task import ImageClassification
from workloads.prediction.model_file import TrainedModel
from workloads.training.parameters import state_arrays

IMAGES, RUNS = "image-classification", Path("runs")
MOTION = {"streams": "motion", "model": "nmnist_conv", "width": "0.03"}


@pytest.fixture(autouse=True)
def in_empty_folder(tmp_path, monkeypatch) -> None:
    monkeypatch.chdir(tmp_path)
    pixels = np.random.default_rng(0).integers(256, size=(16, 16, 3), dtype=np.uint8)
    Image.fromarray(pixels).save("image.png")


def export(file: str, workload: str = IMAGES, **settings: str) -> None:
    stored_run(RUNS, "r", RunSpec(workload=workload, preset="tiny", settings=settings))
    CliRunner().invoke(cli, ["export", "r", "--model", file], catch_exceptions=False)


def predict_image() -> dict[str, float]:
    return dict(open_predictor("r", "", RUNS).predict(Path("image.png")).scores)


@pytest.mark.slow
@pytest.mark.parametrize("settings", [{}, {"local_contrast": "true", "norm": "batch"}])
def test_onnx_takes_the_pixels_of_an_image_and_names_the_classes(settings) -> None:
    export("m.onnx", **settings)
    session = onnxruntime.InferenceSession("m.onnx")
    ports = [(port.name, port.shape) for port in (*session.get_inputs(), *session.get_outputs())]
    assert ports == [("images", ["N", "H", "W", 3]), ("probabilities", ["N", 10])]
    ((probabilities,),) = session.run(None, {"images": np.asarray(Image.open("image.png"))[None]})
    classes = json.loads(session.get_modelmeta().custom_metadata_map["classes"])
    assert dict(zip(classes, probabilities, strict=True)) == pytest.approx(predict_image(), abs=1e-5)
    with pytest.raises(DataError, match="is for other tools"):
        trained_model.read(Path("m.onnx"))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("workload", "settings"), [("video-classification", {}), ("tclsta", {"schedule": "together"}), ("tclsta", MOTION)]
)
def test_onnx_has_the_probabilities_of_clips(workload: str, settings) -> None:
    row = exports.compare_onnx(*exports.train_briefly(exports.Case(workload, "tiny", settings), 8, 21))
    assert row["most_frequent_class"] < 1
    assert row["largest_probability_difference"] < 1e-5


@pytest.mark.slow
@pytest.mark.parametrize(
    ("preset", "changes"),
    [
        ("pretrained", {}),
        pytest.param("pretrained", {"train_stages": "1"}, marks=pytest.mark.drill),
        ("fine-tuned", {}),
        pytest.param("clip", {"size": "80"}, marks=pytest.mark.drill),
    ],
)
def test_a_pretrained_model_has_its_backbone_and_the_unknown_score_in_onnx_but_no_nir(preset, changes) -> None:
    source = write_tiny_clip(Path()) if preset == "clip" else write_tiny_resnet("tiny.safetensors")
    settings = {"backbone": str(source), "size": "32", **changes}
    model, images = exports.train_briefly(exports.Case(IMAGES, preset, settings), 1, 3)
    trained_model.write(model, Path("m.onnx"))
    found = onnxruntime.InferenceSession("m.onnx").run(["probabilities", "unknown_score"], {"images": images})
    predictor = model.predictor()
    for image, probabilities, unknown_score in zip(images, *found, strict=True):
        Image.fromarray(image).save("image.png")
        ours = predictor.predict(Path("image.png"))
        assert probabilities == pytest.approx([confidence for _, confidence in sorted(ours.scores)], abs=1e-5)
        assert unknown_score == pytest.approx(ours.unknown_score, rel=1e-3)
    with pytest.raises(ConfigError, match="NIR has no neuron with several spikes in a step"):
        trained_model.write(model, Path("m.nir"))


@pytest.mark.slow
@pytest.mark.parametrize("read", [None, np.load])
def test_a_workload_of_a_module_is_exported(read) -> None:
    torch.manual_seed(0)
    module = SpikingNetwork({"hidden": SpikingLinear(6, 8), "out": Readout(8, 3)})
    data = TensorDataset(2 * torch.randn(9, 6), torch.arange(9) % 3)
    workload = neurofed.define_workload(module, data, data, read=read, steps=4, name="mine")
    ((preset, settings),) = workload.presets.items()
    network, x = workload.prepare(settings, 0).build_model(), data.tensors[0]
    with registry.provide(workload):
        model = TrainedModel("mine", settings, preset, 0, "", state_arrays(network), "r", 1)
        for file in ("m.onnx", "m.nir"):
            trained_model.write(model, Path(file))
    steps = x.expand(4, 9, 6)
    (found,) = onnxruntime.InferenceSession("m.onnx").run(None, {"inputs": x.numpy()})
    torch.testing.assert_close(torch.tensor(found), module(steps).softmax(1))
    torch.testing.assert_close(from_nir(nir.read("m.nir"))(steps), module(steps))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("leave_torch", "reason"),
    [
        (lambda x: torch.from_numpy(x.numpy()), "its input leaves torch"),
        (lambda x: x if len(x) == 2 else x * 0, "the outputs differ"),
        (lambda x: x.reshape(len(x), 16, 16, 3), "cannot run the graph"),
    ],
)
def test_code_that_a_trace_gets_wrong_is_refused(monkeypatch, leave_torch, reason: str) -> None:
    original = ImageClassification.file_input

    def file_input(task):
        reading = original(task)
        return replace(reading, tensor=replace(reading.tensor, encode=lambda x: task.encode(leave_torch(x))))

    monkeypatch.setattr(ImageClassification, "file_input", file_input)
    with pytest.raises(ConfigError, match=reason):
        export("m.onnx")
    assert not Path("m.onnx").exists()


@pytest.mark.slow
def test_nir_has_the_default_network_and_its_classes(caplog) -> None:
    export("m.nir")
    graph = nir.read("m.nir")
    found = from_nir(graph)(open_predictor("r", "", RUNS).input_spec.read(Path("image.png")))[0].softmax(0).tolist()
    assert dict(zip(json.loads(graph.metadata["classes"]), found, strict=True)) == pytest.approx(predict_image())
    assert (graph.metadata["steps"], "minus its mean" in graph.metadata["input"]) == (2, True)
    assert "has an LI node" in caplog.text
    assert CliRunner().invoke(cli, ["profile", "m.nir"]).exit_code == 0


@pytest.mark.slow
def test_nir_of_the_motion_stream_takes_only_the_events() -> None:
    export("m.nir", "tclsta", **MOTION)
    assert nir.read("m.nir").nodes["input"].input_type["input"].tolist() == [2, 16, 16]


@pytest.mark.slow
def test_snntorch_and_spikingjelly_have_the_probabilities_of_a_nir_file() -> None:
    need("spikingjelly", "interop")
    if not PEERS.is_dir():
        need("nirtorch", "interop")
    case = exports.Case(IMAGES, "tiny", {"model": "vgg9", "width": "0.06"})
    rows = list(exports.compare_nir(*exports.train_briefly(case, 1, 8)))
    assert [row.get("refused") or row["largest_probability_difference"] < 1e-5 for row in rows] == [True, True]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("file", "workload", "settings", "reason"),
    [
        ("m.nir", "tclsta", {}, "the host computes the model's heads"),
        ("m.nir", IMAGES, {"model": "transformer", "width": "0.1"}, "block1.attention.body: .* SpikingSelfAttention"),
        ("m.onnx", "interpolation", {}, "'interpolation' makes captions or images"),
        ("m.pt", IMAGES, {}, r"the format \.pt is not supported"),
    ],
)
def test_a_refusal_has_the_reason(file: str, workload: str, settings, reason: str) -> None:
    with pytest.raises(ConfigError, match=reason):
        export(file, workload, **settings)
    assert not Path(file).exists()

"""The preset that trains a converted backbone, with a tiny one."""

import numpy as np
import pytest
import torch
from PIL import Image
from sklearn.discriminant_analysis import LinearDiscriminantAnalysis
from support.backbones import write_tiny_resnet
from torch.nn import functional

import neurofed
from neuro_engine.models.pretrained import stages
from neuro_engine.models.pretrained.spiking_resnet import round_input
from neuro_engine.models.pretrained.trainable import list_trainable_convs
from neuro_engine.trace import Engine, Trace
from neurofed.compat.presets import find_earlier_preset
from neurofed.errors import ConfigError
from neurofed.options import spec
from neurofed.transport.tensors import MAX_ABS
from worker.trainer import Trainer
from workloads.data.distortion import shift, warp_or_shift
from workloads.image_classification import WORKLOAD
from workloads.own_data import OwnData, list_examples
from workloads.prediction import model_file
from workloads.pretrained import frozen
from workloads.pretrained.statistics import FeatureStatistics
from workloads.training.parameters import load_state, state_arrays

CLASSES = ("across", "down", "dots")


@pytest.fixture(scope="module")
def textures(tmp_path_factory):
    """Faint patterns in noise, which a random backbone hardly tells apart."""
    folder, rng = tmp_path_factory.mktemp("textures"), np.random.default_rng(0)
    for split, count in (("train", 40), ("test", 30)):
        for name in CLASSES:
            (folder / split / name).mkdir(parents=True)
            for number in range(count):
                rows, columns = np.sin(np.indices((24, 24)) + rng.uniform(0, 7, (2, 1, 1)))
                pattern = {"across": rows, "down": columns, "dots": 1.4 * rows * columns}[name]
                pixels = rng.normal(128 + 20 * pattern[..., None], 30, (24, 24, 3)).clip(0, 255)
                Image.fromarray(pixels.astype(np.uint8)).save(folder / split / name / f"{number}.png")
    return folder


@pytest.fixture(scope="module")
def values(tmp_path_factory):
    source = str(write_tiny_resnet(tmp_path_factory.mktemp("backbone") / "tiny.safetensors"))
    pinned = frozen.pin(WORKLOAD.settings("fine-tuned", {"backbone": source}), "backbone")
    return {"backbone": pinned, "size": "24", "data": "own", "classes": ",".join(CLASSES)}


def open_trainer(values, folder, **changes):
    run = spec.default_spec()
    run.workload, run.preset, run.data = "image-classification", "fine-tuned", "camera"
    run.settings.update(values | changes)
    trainer = Trainer(spec.to_run_config(run), "core20_28nm")
    trainer.use_own_data(OwnData(folder, list_examples(folder, trainer.layout)))
    model = trainer.task.build_model()
    trainer.task.calibrate(model)
    return trainer, apply_sums(trainer.task, model)


def apply_sums(task, model):
    for step in range(2):
        task.apply_totals(model.eval(), step, task.compute_sums(model, step, 0, 1, lambda *_: None))
    return model


@pytest.fixture(scope="module")
def trained(values, textures):
    """The task, the model of round 0, and the last one."""
    trainer, first = open_trainer(values, textures, rounds="4", lr="0.01")
    arrays = state_arrays(first)
    for number in range(1, 5):
        arrays = trainer.train(arrays, 0, 1, number, lambda *_: None).arrays
    load_state(last := trainer.task.build_model(), arrays)
    return trainer.task, first, apply_sums(trainer.task, last)


def compute_with_autograd(model, images, dtype):
    """The logits by torch's own operations, with currents that are stored as `dtype`."""

    def store(current):
        return current + (current.to(dtype).float() - current).detach()

    def convolve(conv, x):
        layout = conv.layout
        return functional.conv2d(x, *conv.synapse_weights(), layout.stride, layout.kernel // 2)

    def fire(conv, current):
        """Each threshold has a rectangle as its surrogate gradient."""
        distances = store(current)[..., None] - (torch.arange(conv.neuron.max_spikes) + 0.5)
        passed = current * (distances.abs() < 0.5).any(-1)
        return (distances >= 0).sum(-1) + (passed - passed.detach())

    x, means = round_input(images), []
    for stage in model.layers["stages"].values():
        if "stem" in stage:
            x = functional.max_pool2d(fire(stage["stem"], convolve(stage["stem"], x)), 3, 2, 1)
        outputs = []
        for block in (layer for name, layer in stage.items() if name.startswith("block")):
            inner = fire(block.body["conv1"], convolve(block.body["conv1"], x))
            projection = getattr(block.shortcut, "layer", None)
            skip = convolve(projection, x) if projection else x * block.shortcut.factors
            outputs.append(x := fire(block.output, convolve(block.output, inner) + skip))
        means.append(torch.stack(outputs).mean((0, 3, 4)))
    readout = model.layers["readout"]
    return functional.linear(model.statistics(torch.cat(means, 1)[None])[0], readout.weight, readout.bias)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("precision", "dtype", "tolerance"), [("fp32", torch.float32, 1e-5), ("fp16", torch.float16, 1e-2)]
)
def test_the_engines_have_the_gradients_of_autograd(values, textures, precision, dtype, tolerance):
    trainer, model = open_trainer(values, textures, stages="4")
    model.set_precision(precision)
    batch = trainer.task.collate(trainer.task.data.train.read(range(0, 120, 15)))
    inputs, labels = batch.inputs, batch.targets
    parameters, trace = dict(model.named_parameters()), Trace()
    with model.train().recording(trace):
        found = torch.autograd.grad(256 * functional.cross_entropy(model(inputs), labels), parameters.values())
    logits = compute_with_autograd(model, inputs[0].view(-1, 3, 24, 24), dtype)
    expected = torch.autograd.grad(256 * functional.cross_entropy(logits, labels), parameters.values())
    for name, ours, theirs in zip(parameters, found, expected, strict=True):
        assert (ours - theirs).norm() < tolerance * theirs.norm(), name
    for conv in list_trainable_convs(model):
        assert trace.count(conv.name, Engine.WG).executed_ops, conv.name


@pytest.mark.slow
def test_training_every_layer_beats_round_0(trained):
    task, first, last = trained
    before, after = (task.evaluate(model)["accuracy"] for model in (first, last))
    assert after > max(0.9, before + 0.05)
    for old, new in zip(*map(list_trainable_convs, (first, last)), strict=True):
        assert not torch.equal(old.weight, new.weight), new.name


@pytest.mark.slow
def test_a_model_file_predicts_in_the_integer_kernel_as_the_run_scores(trained, textures, tmp_path, monkeypatch):
    task, _, last = trained
    model = model_file.TrainedModel(
        WORKLOAD.name, task.settings, "fine-tuned", 0, "core20_28nm", state_arrays(last), "r", 1
    )
    model_file.write(model.make_standalone(task.file_input()), tmp_path / "model.safetensors")
    if stages.choose_instructions():
        monkeypatch.setattr(stages, "_average_blocks", lambda *_: pytest.fail("a stage has run in floats"))
    files = sorted(textures.glob("test/*/*"))
    predictions = neurofed.predict(files, model=tmp_path / "model.safetensors")
    correct = [one.label == file.parent.name for one, file in zip(predictions, files, strict=True)]
    assert np.mean(correct) == pytest.approx(task.evaluate(last)["accuracy"])


@pytest.mark.slow
def test_new_weights_replace_the_rounded_copy(values, textures):
    trainer, model = open_trainer(values, textures)
    inputs = trainer.task.collate(trainer.task.data.train.read([0])).inputs
    before = model.compute_features(inputs)
    load_state(model, {name: array / 2 if "stem" in name else array for name, array in state_arrays(model).items()})
    assert not torch.equal(model.compute_features(inputs), before)


@pytest.mark.slow
def test_a_bias_of_a_thousand_spikes_is_within_the_limit_for_updates(values, textures):
    for conv in list_trainable_convs(open_trainer(values, textures)[1]):
        assert conv.bias_unit * MAX_ABS > 1000


def test_the_head_of_the_sums_answers_as_linear_discriminant_analysis():
    generator = torch.Generator().manual_seed(0)
    labels = torch.arange(6000) % 3
    features = 10 + torch.randn(6000, 4, generator=generator) @ torch.rand(4, 4, generator=generator)
    features += torch.randn(6000, 4, generator=generator) + labels[:, None] * torch.tensor([2.0, 0, 1, 0])
    statistics = FeatureStatistics(4, 3, 31)
    head = statistics.apply_totals(0, statistics.compute_sums(0, [(features, labels)]), discriminant=True)
    answers = (statistics(features) @ head.weight.T + head.bias).argmax(1).numpy()
    assert np.mean(answers == LinearDiscriminantAnalysis().fit(features, labels).predict(features)) > 0.995


@pytest.mark.parametrize(
    ("options", "codec"),
    [({}, "int8"), ({"codec": "dense"}, "dense"), ({"privacy": "secure-aggregation"}, "dense")],
)
def test_updates_are_compressed_unless_the_run_rules_that_out(options, codec):
    run = neurofed.run_spec("image-classification", preset="fine-tuned", **options)
    assert run.codec == run.codec_settings.get("down", "dense") == codec


@pytest.mark.parametrize(("name", "value"), [("train_stages", "1"), ("steps", "2"), ("leak", "1"), ("model", "vgg9")])
def test_a_setting_without_effect_is_refused_by_name(name, value):
    with pytest.raises(ConfigError, match=f"setting '{name}'"):
        WORKLOAD.settings("fine-tuned", {name: value})


@pytest.mark.slow
@pytest.mark.parametrize(
    ("version", "number", "rates"), [("0.4.0", 1, [1e-3, 7e-3]), ("0.5.0", 1, [2e-4, 4e-4]), ("0.5.0", 2, [1e-3, 2e-3])]
)
def test_a_stored_run_keeps_its_recipe(values, textures, version, number, rates):
    trainer, model = open_trainer(find_earlier_preset(WORKLOAD.name, "fine-tuned", version, values) | values, textures)
    optimizer = trainer.task.start_round(model.train(), 0, 1, number).optimizer
    assert [group["lr"] for group in optimizer.param_groups] == pytest.approx(rates)


@pytest.mark.parametrize("mirror", [False, True])
def test_shifted_images_keep_their_pixels(mirror):
    images = torch.arange(32.0).expand(200, 3, 32, 32)
    middles = shift(images, np.random.default_rng(0), mirror)[:, 0, 0, 15:17]
    assert set(middles[:, 0].tolist()) == set(range(13, 19 if mirror else 18))
    assert set(middles.diff().flatten().tolist()) == ({-1, 1} if mirror else {1})


def test_half_of_the_varied_images_stay_sharp():
    images = torch.randint(2, (200, 3, 24, 24), generator=torch.Generator().manual_seed(0)).float()
    varied = warp_or_shift(images, np.random.default_rng(0), mirror=True)
    assert 80 < (varied == varied.round()).flatten(1).all(1).sum() < 120
    assert (varied == images).flatten(1).all(1).sum() < 10


@pytest.mark.slow
def test_the_scores_have_the_hosts_work_for_the_optimizer(values, textures):
    trainer, model = open_trainer(values, textures)
    macs = sum(2 * conv.weight.numel() * (1 + conv.weight.shape[1]) for conv in list_trainable_convs(model))
    assert trainer.task.evaluate(model)[f"{neurofed.metrics.HOST_MACS}/optimizer"] == macs

"""Image classification on CLIP, with a tiny one."""

import numpy as np
import pytest
import torch
from PIL import Image
from support.tiny_clip import write_tiny_clip

from neurofed.errors import ConfigError
from neurofed.report.cost_remark import describe_cost
from neurofed.storage import frozen_store
from neurofed.v1.control_pb2 import RunSpec
from server.models.initial import InitialModel, inherit_frozen_files
from workloads import registry
from workloads.image_classification import WORKLOAD
from workloads.own_data import OwnData, list_examples
from workloads.prediction import model_file
from workloads.pretrained import frozen
from workloads.pretrained.settings import CLIP_WARNING
from workloads.training.parameters import state_arrays

COLOURS = {"blue": (40, 60, 200), "red": (200, 50, 40)}


@pytest.fixture(scope="module")
def photos(tmp_path_factory):
    folder, rng = tmp_path_factory.mktemp("photos"), np.random.default_rng(0)
    for split, count in (("train", 8), ("test", 2)):
        for name, colour in COLOURS.items():
            (folder / split / name).mkdir(parents=True)
            for n in range(count):
                pixels = rng.normal(colour + rng.normal(0, 12, 3), 15, (40, 40, 3)).clip(0, 255)
                Image.fromarray(pixels.astype(np.uint8)).save(folder / split / name / f"{n}.png")
    return folder


@pytest.fixture(scope="module")
def values(tmp_path_factory):
    source = write_tiny_clip(tmp_path_factory.mktemp("clip"))
    pinned = frozen.pin(WORKLOAD.settings("clip", {"backbone": str(source)}), "backbone")
    source.unlink()
    return {"backbone": pinned, "size": "40", "data": "own", "classes": ",".join(COLOURS)}


def _start(preset, values, photos):
    task = WORKLOAD.prepare(WORKLOAD.settings(preset, values), 0)
    task.use_own_data(OwnData(photos, list_examples(photos, task.settings.takes)))
    task.calibrate(model := task.build_model())
    for step in range(len(task.sum_sizes(model))):
        task.apply_totals(model, step, task.compute_sums(model, step, 0, 1, lambda *_: None))
    return task, model


@pytest.mark.parametrize("workload", ["image-classification", "tclsta", "video-captioning"])
def test_a_preset_on_clip_passes_on_the_advice_of_its_authors(workload):
    plugin = registry.load(workload)
    for name, settings in plugin.presets.items():
        backbones = settings.backbone + getattr(settings, "frozen_backbone", "")
        assert ("clip" in backbones) == (CLIP_WARNING in plugin.descriptions[name])


@pytest.mark.slow
def test_the_head_reads_the_embedding_and_the_model_file_alone_predicts(values, photos, tmp_path, monkeypatch):
    task, model = _start("clip", values, photos)
    ((features, _),) = task.data.train.read([0])
    assert features.shape == (16 + 16,)
    assert np.linalg.norm(features[16:].astype(float)) == pytest.approx(31, rel=1e-3)
    scores = task.evaluate(model)
    assert (scores["accuracy"], scores["host-macs/inference"]) == (1, 4 * 16 * 16 + 2 * 5 * 16)
    assert "The host's share is not in the energy" in describe_cost(None, scores)

    trained = model_file.TrainedModel(
        WORKLOAD.name, task.settings, "clip", 0, "core20_28nm", state_arrays(model), "r", 1
    )
    model_file.write(trained.make_standalone(task.file_input()), path := tmp_path / "model.safetensors")
    monkeypatch.setattr(frozen_store, "_opened", {})
    monkeypatch.setenv("NEUROFED_FROZEN_CACHE", str(tmp_path / "empty"))
    predictor = model_file.read(path).predictor()
    for name in COLOURS:
        assert max(predictor.predict(photos / "test" / name / "0.png").scores, key=lambda pair: pair[1])[0] == name


def test_an_initial_model_does_not_replace_the_backbone_of_another_preset(values):
    initial = InitialModel("it", {}, (), {}, settings=WORKLOAD.settings("clip", values), preset="clip")
    assert inherit_frozen_files(RunSpec(workload=WORKLOAD.name, preset="clip"), WORKLOAD.presets["clip"], initial) == {
        "backbone": values["backbone"]
    }
    with pytest.raises(ConfigError, match="was trained with backbone=tiny-clip"):
        inherit_frozen_files(
            RunSpec(workload=WORKLOAD.name, preset="pretrained"), WORKLOAD.presets["pretrained"], initial
        )


@pytest.mark.slow
@pytest.mark.parametrize(("preset", "changes"), [("clip", {"train_stages": "1"}), ("fine-tuned", {"stages": "4"})])
def test_stages_that_train_give_their_means_and_get_gradients_through_the_pools(preset, changes, values, photos):
    task, model = _start(preset, values | changes, photos)
    assert model.statistics.features == 8 + 8 + 16 + 16
    assert "host-macs/inference" not in task.evaluate(model)
    batch = task.collate(task.data.train.read([0, 15]))
    torch.nn.functional.cross_entropy(model.train()(batch.inputs), torch.tensor([1, 0])).backward()
    assert all(weight.grad.any() for weight in model.layers["stages"].parameters() if weight.dim() == 4)

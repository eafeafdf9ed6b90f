import os
import shutil
import subprocess
from itertools import pairwise, product
from pathlib import Path

import numpy as np
import pytest
import sklearn
import torch
from PIL import Image

from neuro_engine.layers import SpikingLayer
from neuro_engine.models import backbone_names
from neurofed import metrics
from neurofed.errors import ConfigError
from workloads.base import CountsBatches
from workloads.data.transforms import augment, encode
from workloads.image_classification import WORKLOAD
from workloads.image_classification.datasets import load_digits
from workloads.own_data import OwnData, TakesOwnData, list_examples
from workloads.readers import squares
from workloads.readers.images import open_strips, read_image
from workloads.readers.squares import SquareReader, fit_image
from workloads.samples import ShowsSamples
from workloads.samples import encoded as encoded_picture

COLOURS = {"blue": (30, 60, 220), "green": (40, 200, 60), "red": (230, 40, 30)}


def prepare(seed=0, **overrides):
    return WORKLOAD.prepare(WORKLOAD.settings("tiny", {k: str(v) for k, v in overrides.items()}), seed)


def paint(folder, classes=COLOURS, count=12, side=20):
    """Images of one colour with a white bar, of another place in each, in a folder for each class."""
    for name in classes:
        (folder / name).mkdir(parents=True, exist_ok=True)
        for number in range(count):
            picture = np.full((side, side + 4, 3), COLOURS.get(name, (9, 9, 9)), np.uint8)
            picture[:, number : number + 3] = 255
            picture[-1, -1, 0] = number  # the bar may be outside, and copies are one group
            Image.fromarray(picture).save(folder / name / f"{number:02}.png")
    return folder


def own(folder):
    return OwnData(folder, list_examples(folder, WORKLOAD.presets["tiny"].takes))


def of(folder, **overrides):
    task = prepare(data="own", **{"classes": ",".join(COLOURS), **overrides})
    task.use_own_data(own(folder))
    return task


def equal_batches(first, second):
    return all(
        torch.equal(a.inputs, b.inputs) and torch.equal(a.targets, b.targets)
        for a, b in zip(first, second, strict=True)
    )


def train_round(task, model, partition=0, partitions=2, round_number=1):
    optimizer = task.optimizer(model)
    for epoch in range(task.epochs):
        for batch in task.train_batches(partition, partitions, round_number, epoch):
            optimizer.zero_grad()
            task.loss(model(batch.inputs), batch.targets).backward()
            optimizer.step()


@pytest.mark.slow
def test_the_task_has_what_the_worker_asks_for():
    task = prepare()
    assert isinstance(task, TakesOwnData)
    assert isinstance(task, CountsBatches)
    assert isinstance(task, ShowsSamples)


@pytest.mark.slow
def test_digits_are_dealt_out_and_the_last_writers_held_out():
    task = prepare()
    sizes = task.partition_sizes(5)
    assert sum(sizes) == 1437
    assert [sum(b.size for b in task.train_batches(p, 5, 1, 0)) for p in range(5)] == sizes
    assert [len(list(task.train_batches(p, 5, 1, 0))) for p in range(5)] == [
        task.batches_in_pass(p, 5) for p in range(5)
    ]
    assert sum(b.size for b in task.test_batches()) == 360
    with pytest.raises(ConfigError, match=r"from 1 to 1437 workers, .* got 1438"):
        task.partition_sizes(1438)


@pytest.mark.slow
def test_a_digit_keeps_its_shape_when_it_is_enlarged():
    train = load_digits(32).train
    small = load_digits(8).train
    assert train.arrays.shape == (1437, 32, 32, 3)
    means = train.arrays.reshape(-1, 8, 4, 8, 4, 3).mean((2, 4))
    assert np.corrcoef(means.ravel(), small.arrays.ravel())[0, 1] > 0.95


def test_a_worker_trains_on_all_of_its_own_images(tmp_path):
    folder = paint(tmp_path)
    task, mine = of(folder), own(folder)
    assert len(mine.train) + len(mine.test) == 36
    assert task.partition_sizes(4) == [len(mine.train)] * 4
    classes = sorted(COLOURS)
    for part in (0, 3):
        batches = list(task.train_batches(part, 4, 1, 0))
        assert len(batches) == task.batches_in_pass(part, 4)
        targets = torch.cat([b.targets for b in batches]).tolist()
        assert sorted(targets) == sorted(classes.index(example.label) for example in mine.train)
    assert sum(b.size for b in task.test_batches()) == len(mine.test)


@pytest.mark.slow
def test_later_data_take_the_place_of_earlier(tmp_path):
    task = of(paint(tmp_path / "first"))
    before = task.partition_sizes(1)
    task.use_own_data(own(paint(tmp_path / "second", count=30)))
    assert task.partition_sizes(1)[0] > 2 * before[0]
    assert sum(b.size for b in task.train_batches(0, 1, 1, 0)) == task.partition_sizes(1)[0]


def test_images_of_other_classes_are_left_out_and_counted(tmp_path):
    data = own(paint(tmp_path, [*COLOURS, "strange"]))
    task = prepare(data="own", classes="red,green,blue")
    task.use_own_data(data)
    assert data.other_classes == 12
    assert task.partition_sizes(1) == [len(data.train)]
    assert {example.label for example in data.train} == set(COLOURS)


def test_class_numbers_follow_the_setting(tmp_path):
    task = of(paint(tmp_path, ["red"]), classes="red,green")
    assert {t for b in task.train_batches(0, 1, 1, 0) for t in b.targets.tolist()} == {0}
    task = of(tmp_path, classes="green,red")
    assert {t for b in task.train_batches(0, 1, 1, 0) for t in b.targets.tolist()} == {1}


def test_images_that_cannot_be_read_are_left_out(tmp_path):
    folder = paint(tmp_path)
    whole = own(folder)
    broken = [example.path for example in (*whole.train[:2], *whole.test[:1])]
    for path in broken:
        (folder / path).write_bytes(b"no image")
    data = own(folder)
    task = prepare(data="own", classes="red,green,blue")
    task.use_own_data(data)
    assert sum(b.size for b in task.train_batches(0, 1, 1, 0)) == len(whole.train) - 2
    assert sum(b.size for b in task.test_batches()) == len(whole.test) - 1
    assert data.unreadable == set(broken)


def test_a_folder_with_nothing_to_read_gives_no_batches_and_no_scores(tmp_path):
    folder = paint(tmp_path)
    for path in folder.rglob("*.png"):
        path.write_bytes(b"no image")
    task = of(folder)
    assert list(task.train_batches(0, 1, 1, 0)) == []
    assert task.evaluate(task.build_model()) == {}


@pytest.mark.slow
def test_without_data_there_is_a_model_but_nothing_to_learn():
    task = prepare(data="own", classes="cat,dog,owl")
    model = task.build_model()
    task.calibrate(model)
    assert model(torch.zeros(2, 1, 3, 16, 16)).shape == (1, 3)
    assert task.partition_sizes(3) == [0, 0, 0]
    assert list(task.train_batches(0, 3, 1, 0)) == []
    assert task.evaluate(model) == {}
    assert task.samples(model) == []


@pytest.mark.slow
def test_every_named_model_can_be_chosen():
    for name in backbone_names():
        assert WORKLOAD.prepare(WORKLOAD.settings("small", {"model": name}), 0).settings.model == name
    task = prepare(model="sew_resnet18", norm="batch", data="own", classes="red,blue")
    model = task.build_model()
    task.calibrate(model)
    assert model(torch.zeros(2, 1, 3, 16, 16)).shape == (1, 2)
    with pytest.raises(ConfigError, match="setting 'size': vgg11: expected an input of at least 32"):
        prepare(model="vgg11").build_model()
    with pytest.raises(ConfigError, match="no network named 'vgg'; choose one of conv3, conv3_fc, vgg9"):
        prepare(model="vgg")


@pytest.mark.slow
def test_the_model_depends_on_settings_and_seed_alone(tmp_path):
    models = [
        prepare(data="own", classes="red,green,blue"),
        of(paint(tmp_path)),
        prepare(1, data="own", classes="a,b,c"),
    ]
    states = []
    for task in models:
        model = task.build_model()
        task.calibrate(model)
        states.append(model.state_dict())
    first, second, other = states
    assert all(torch.equal(first[k], second[k]) for k in first)
    assert not all(torch.equal(first[k], other[k]) for k in first)
    assert not [k for k in first if "running" in k]


@pytest.mark.slow
def test_a_common_folder_is_divided_like_digits(tmp_path):
    folder = paint(tmp_path)
    task = prepare(data="folder", folder=folder)
    mine = own(folder)
    sizes = task.partition_sizes(4)
    assert sum(sizes) == len(mine.train)
    assert max(sizes) - min(sizes) <= 1
    assert sum(b.size for p in range(4) for b in task.train_batches(p, 4, 1, 0)) == len(mine.train)
    assert prepare(data="folder", folder=folder, classes="red,blue").partition_sizes(1)[0] < len(mine.train)


@pytest.mark.parametrize(
    ("overrides", "message"),
    [
        ({"data": "own"}, "at least two classes, found none"),
        ({"data": "own", "classes": "cat"}, "at least two classes, found cat"),
        ({"data": "own", "classes": '["cat"'}, "setting 'classes'"),
        ({"data": "digits", "classes": "0,1"}, "digits have fixed classes"),
        ({"data": "folder"}, "setting 'folder'"),
        ({"data": "digits", "folder": "/"}, "setting 'folder'"),
    ],
)
def test_settings_that_do_not_go_together_are_refused(overrides, message):
    with pytest.raises(ConfigError, match=message):
        prepare(**overrides)


@pytest.mark.slow
def test_equal_arguments_give_equal_bits(tmp_path):
    folder = paint(tmp_path)
    assert equal_batches(of(folder).train_batches(1, 3, 2, 0), of(folder).train_batches(1, 3, 2, 0))
    results = []
    for _ in range(2):
        task = of(folder)
        model = task.build_model()
        task.calibrate(model)
        train_round(task, model)
        results.append(model.state_dict())
    assert all(torch.equal(results[0][k], results[1][k]) for k in results[0])


@pytest.mark.slow
def test_the_order_depends_on_seed_part_round_and_epoch():
    def targets(task, *where):
        return torch.cat([b.targets for b in task.train_batches(*where)]).tolist()

    wheres = [(0, 2, 1, 0), (1, 2, 1, 0), (0, 2, 2, 0), (0, 2, 1, 1)]
    orders = [targets(prepare(), *where) for where in wheres]
    assert all(a != b for a, b in pairwise([*orders, targets(prepare(1), *wheres[0])]))


@pytest.mark.slow
def test_layers_fire_on_photos_as_calibrated():
    task = prepare(size=32, channels=16)
    model = task.build_model()
    task.calibrate(model)
    photos = Path(sklearn.__file__).parent / "datasets/images"
    crops = [
        fit_image(read_image(photos / name)[row : row + 128, column : column + 128], 32)
        for name in ("china.jpg", "flower.jpg")
        for row in (40, 200)
        for column in (0, 160, 320, 480)
    ]
    x = encode(np.stack(crops), 4)
    rates = []
    with torch.no_grad():
        for layer in model.layers.values():
            x = layer(x)
            if isinstance(layer, SpikingLayer):
                rates.append(x.float().mean().item())
    assert len(rates) == 3
    assert all(0.05 < rate < 0.2 for rate in rates), rates


def test_a_picture_keeps_its_shape_and_the_mean_of_its_pixels():
    picture = np.zeros((40, 100, 3), np.uint8)
    picture[:, 30:50] = 200  # the middle 40 columns begin at 30
    expected = np.zeros((4, 4, 3), np.uint8)
    expected[:, :2] = 200
    assert np.array_equal(fit_image(picture, 4), expected)
    fine = np.tile(np.array([[0, 100], [100, 200]], np.uint8), (20, 20))[..., None].repeat(3, 2)
    assert np.array_equal(fit_image(fine, 5), np.full((5, 5, 3), 100))


def test_equal_readers_share_what_is_decoded(tmp_path):
    Image.new("RGB", (30, 20), (10, 20, 30)).save(tmp_path / "a.png")
    assert SquareReader(8) == SquareReader(8)
    assert SquareReader(8) != SquareReader(9)
    assert np.array_equal(SquareReader(8)(tmp_path / "a.png"), np.full((8, 8, 3), (10, 20, 30)))


def test_varied_images_are_shifted_and_mirrored():
    image = np.zeros((1, 16, 16, 3), np.uint8)
    image[0, 8, 5] = 255
    rng = np.random.default_rng(0)
    places = {tuple(np.argwhere(augment(image, rng, mirror=False)[0, ..., 0])[0]) for _ in range(400)}
    assert places == {(row, column) for row in range(6, 11) for column in range(3, 8)}
    places = {tuple(np.argwhere(augment(image, rng, mirror=True)[0, ..., 0])[0]) for _ in range(400)}
    assert {column for _, column in places} == {3, 4, 5, 6, 7, 8, 9, 10, 11, 12}


def test_images_are_standardised_and_take_the_memory_of_one_step():
    pixels = np.random.default_rng(0).integers(0, 256, (3, 8, 8, 3), dtype=np.uint8)
    inputs = encode(pixels, 5)
    assert inputs.shape == (5, 3, 3, 8, 8)
    assert inputs.stride(0) == 0
    torch.testing.assert_close(inputs[0].mean((1, 2, 3)), torch.zeros(3), atol=1e-5, rtol=0)
    torch.testing.assert_close(inputs[0].std((1, 2, 3)), torch.ones(3))
    assert torch.equal(encode(np.full((1, 8, 8, 3), 77, np.uint8), 2), torch.zeros(2, 1, 3, 8, 8))


@pytest.mark.slow
def test_the_learning_rate_drops_after_the_given_rounds():
    task = prepare(lr=0.5, lr_drops="2,4", optimizer="sgd", momentum=0.0)
    model = torch.nn.Linear(1, 1, bias=False)
    steps = []
    for number in (1, 2, 3, 5):
        optimizer = task.optimizer(model)
        next(task.train_batches(0, 2, number, 0))
        before = model.weight.item()
        model.weight.grad = torch.ones(1, 1)
        optimizer.step()
        steps.append(before - model.weight.item())
    assert steps == pytest.approx([0.5, 0.5, 0.1, 0.02])
    with pytest.raises(ConfigError, match="setting 'lr_drops': expected rounds such as 40,60, got 'late'"):
        prepare(lr_drops="late")


@pytest.fixture(scope="module")
def cifar10(tmp_path_factory):
    """Every tenth image of CIFAR-10."""
    packed = Path(os.environ.get("NEUROFED_DATA", "../shared/data")) / "cifar10/cifar10.tar.gz"
    if not packed.is_file():
        pytest.skip("needs CIFAR-10 as JPEGs in NEUROFED_DATA")
    folder = tmp_path_factory.mktemp("data")
    subprocess.run(["tar", "-xzf", packed, "-C", folder, "--wildcards", "*0.jpg"], check=True)
    yield folder / "cifar10"
    shutil.rmtree(folder)


@pytest.mark.slow
@pytest.mark.parametrize("scheme", ["iid", "dirichlet"])
def test_the_published_protocol_divides_cifar10_and_reads_only_what_a_batch_needs(cifar10, scheme, monkeypatch):
    read = []
    monkeypatch.setattr(squares, "open_strips", lambda path, **size: read.append(path) or open_strips(path, **size))
    settings = WORKLOAD.settings("fedsnn-cifar10", {"folder": str(cifar10), "partition": scheme})
    task = WORKLOAD.prepare(settings, 0)
    sizes = task.partition_sizes(settings.clients)
    assert sum(sizes) == 5000
    assert (set(sizes) == {500}) == (scheme == "iid")
    batch = next(task.train_batches(0, settings.clients, 1, 0))
    assert batch.inputs.shape == (20, 32, 3, 32, 32)
    assert len(read) == 32


@pytest.mark.slow
def test_samples_name_the_classes(tmp_path):
    task = of(paint(tmp_path, count=40))
    model = task.build_model()
    task.calibrate(model)
    samples = task.samples(model)
    assert 1 <= len(samples) <= 8
    assert all(any(name in sample.caption for name in COLOURS) for sample in samples)
    assert all(encoded_picture(sample.picture)[0] == "png" for sample in samples)


@pytest.mark.slow
def test_training_on_folders_learns(tmp_path):
    task = of(paint(tmp_path, count=40), local_epochs=4, channels=8)
    model = task.build_model()
    task.calibrate(model)
    train_round(task, model)
    assert task.evaluate(model)[metrics.ACCURACY] > 0.9


@pytest.mark.slow
@pytest.mark.parametrize("fit", ["crop", "pad", "stretch"])
def test_the_settings_of_the_input_work_together_and_each_has_an_effect(tmp_path, fit):
    paint(tmp_path, count=6)
    switches = ("distort", "local_contrast", "mirror")
    seen = set()
    for values in product(("false", "true"), repeat=len(switches)):
        task = of(tmp_path, fit=fit, **dict(zip(switches, values, strict=True)))
        inputs = next(task.train_batches(0, 1, 1, 0)).inputs
        assert inputs.shape[2:] == (3, 16, 16)
        assert inputs.isfinite().all()
        seen.add(inputs.numpy().tobytes())
        image, _ = task.data.train.read([0])[0]
        predicted = [task.file_input().read(path) for path in sorted(tmp_path.glob("*/*.png"))]
        assert any(torch.equal(task.encode(image[None]), one) for one in predicted), "predict sees what tests see"
    assert len(seen) == 2 ** len(switches)

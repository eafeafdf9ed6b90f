"""Real examples are compared with their description, and only unseen ones are scored."""

import sys
from pathlib import Path

import numpy as np
import pytest
import torch
import torch.nn.functional as F
from PIL import Image
from torch import nn
from torch.utils.data import ConcatDataset, Subset, TensorDataset

import neurofed
from neuro_engine.chip import Chip
from neuro_engine.layers import Readout, SpikingLinear
from neurofed.errors import ConfigError, ExampleError, PrivateError
from worker.data.own_data import hide_private_errors
from workloads.base import Batch, evaluate_classifier
from workloads.prediction.predictor import Predictor
from workloads.task import RoundContext
from workloads.torch_module.site_check import check_sites
from workloads.training.parameters import state_arrays

X = np.random.default_rng(0).random((40, 3, 4), np.float32)
Y = np.arange(40) % 3


def create_net():
    return nn.Sequential(nn.Flatten(), nn.Linear(12, 3))


def create_task(model=create_net, *data, **options):
    workload = neurofed.define_workload(model, *data, **options)
    return workload.create_task(workload.presets["small"], 0)


def load_site(folder, loaded, model=create_net, **options):
    options = options if "test" in options else {"input_shape": (3, 4)} | options
    task = create_task(model, load=lambda _: loaded, **{"classes": 3} | options)
    task.use_own_data(task.settings.takes.loader.load(folder))
    return task


class Named(list):
    def __init__(self, classes, labels=Y):
        super().__init__(zip(X, labels, strict=True))
        self.classes = classes


@pytest.mark.parametrize(
    ("loaded", "cause", "private"),
    [
        ((X.transpose(0, 2, 1), Y), r"axes of the inputs are swapped.*\(3, 4\)", "(4, 3)"),
        ((X[..., :2], Y), r"differ in shape.*\(3, 4\)", "(3, 2)"),
        ((X, Y + 77), "out of range: number the classes from 0 to 2", "class 7"),
        ((X, Y + 0.5), "no class label", "load(folder)"),
        ((X, np.eye(5)[Y]), "one-hot target does not have 3 values", "(5,)"),
        ((X, ["Meier"] * 40), "text that classes= does not list", "Meier"),
        ((np.where(X > 0.99, np.nan, X), Y), "not finite", "NaN"),
        ((np.where(X > 0.99, np.inf, X), Y), "not finite", "infinity"),
        (Named(["owl", "cat", "dog"]), "numbers may differ at other sites", "owl"),
    ],
)
def test_the_aggregator_gets_the_cause_and_only_the_log_has_the_value(tmp_path, caplog, loaded, cause, private):
    with pytest.raises(PrivateError, match=cause) as raised, hide_private_errors():
        load_site(tmp_path, loaded)
    assert private in caplog.text
    assert private not in str(raised.value)


def test_a_module_may_take_other_shapes_than_described(tmp_path):
    pooling = lambda: nn.Sequential(nn.AdaptiveAvgPool1d(4), create_net())  # noqa: E731
    task = load_site(tmp_path, (X.repeat(2, 2), Y), pooling, layout="batch-first")
    assert "accuracy" in task.evaluate(task.build_model())


def test_a_sites_classes_get_the_order_of_the_test_set(tmp_path):
    site = Named(["owl", "cat", "dog"], Y[:, None])
    task = load_site(tmp_path, site, test=Named(["dog", "owl", "cat"]))
    examples = task.data.train.read(range(len(task.data.train)))
    classes = {x.tobytes(): site.classes[label[0]] for x, label in site}
    assert [["dog", "owl", "cat"][n] for n in task.collate(examples).targets] == [
        classes[x.tobytes()] for x, _ in examples
    ]


def test_sites_on_one_machine_are_compared_with_each_other(tmp_path):
    sites = {"a": Named(["cat", "dog", "fox"]), "b": Named(["dog", "fox", "owl"]), "c": (255 * X, Y)}
    task = create_task(load=lambda folder: sites[folder.name], input_shape=(3, 4), classes=3)
    with pytest.raises(ConfigError, match="the sites' classes differ"):
        check_sites(task, [tmp_path / "a", tmp_path / "b"])
    usual, large = check_sites(task, [tmp_path / "a", tmp_path / "c"], tries_training=True)
    assert not usual.warnings
    assert f"reach {255 * X.max():.3g}" in large.warnings[0]


def test_a_site_has_one_list_of_classes_which_fits_that_of_the_test_set(tmp_path):
    pets, wild = Named(["cat", "dog", "fox"]), Named(["dog", "fox", "owl"])
    with pytest.raises(ExampleError, match="the training set and the test set name different classes"):
        load_site(tmp_path, (pets, wild))
    with pytest.raises(ExampleError, match="numbers may differ at other sites"):
        load_site(tmp_path, wild, test=pets)


@pytest.mark.slow
def test_a_test_folder_and_a_new_site_need_the_classes_of_the_sites(tmp_path):
    def train():
        return neurofed.run(workload, workers=1, data={"site": tmp_path}, out=tmp_path / "runs", progress=False)

    lists = {"worker-0": ["cat", "dog", "fox"], "alike": ["Cat", "Dog", "Fox"], "other": ["dog", "fox", "owl"]}
    for name in lists:
        (tmp_path / name).mkdir()
        (tmp_path / name / "data").write_text(name)
    load = lambda folder: Named(lists.get(folder.name, lists["other"]))  # noqa: E731
    workload = neurofed.define_workload(create_net, load=load, input_shape=(3, 4), classes=3, rounds=1)
    run = train()
    assert neurofed.evaluate(tmp_path / "alike", run=run).scores.examples == len(X)
    with pytest.raises(ConfigError, match="other classes than the sites that trained the model"):
        neurofed.evaluate(tmp_path / "other", run=run)
    (tmp_path / "other").rename(tmp_path / "test")
    with pytest.raises(ConfigError, match="the classes of the aggregator's folder and worker-0 differ"):
        train()


def test_a_site_does_not_score_its_training_examples(tmp_path):
    task = load_site(tmp_path, ((X[:30], Y[:30]), (X[25:].astype(float), Y[25:])))
    assert np.array_equal([x for x, _ in task.data.test.read(range(len(task.data.test)))], X[30:])
    with pytest.raises(ExampleError, match="all test examples are training examples"):
        load_site(tmp_path, ((X, Y), (X[:9].copy(), Y[:9])))


def test_shared_data_do_not_score_training_examples():
    data = TensorDataset(torch.tensor(X), torch.tensor(Y))
    clients = [Subset(ConcatDataset([data, data]), range(35, 50)), (X[10:20].copy(), Y[10:20])]
    task = create_task(create_net, clients, data)
    model = task.build_model()
    loss = F.cross_entropy(model(torch.tensor(X[None, 20:35])), torch.tensor(Y[20:35]))
    assert task.evaluate(model)["loss"] == pytest.approx(loss.item())
    assert "25 of the 40 test examples are training examples" in str(task.list_notes())
    with pytest.raises(ExampleError, match="all test examples are training examples"):
        create_task(create_net, data, (X.copy(), Y)).check(2)


def test_a_score_that_is_not_finite_is_no_answer_and_a_column_is_not_broadcast():
    scores = torch.tensor([[torch.nan, 0], [torch.inf, 0], [1, -torch.inf], [0, 1]])
    batch = Batch(scores, torch.zeros(4, 1, dtype=torch.long))
    evaluation = evaluate_classifier(nn.Identity(), [batch], lambda *_: torch.zeros(()))
    assert evaluation["accuracy"] == evaluation.scores.accuracy == 0.25


def test_a_clients_metric_that_is_not_finite_does_not_erase_the_mean():
    metrics = lambda _, batches: {"auc": 0.75 if len(next(batches)[1]) > 1 else float("nan")}  # noqa: E731
    clients, tests = [(X[:9], Y[:9]), (X[9:20], Y[9:20])], [(X[20:21], Y[20:21]), (X[21:], Y[21:])]
    task = create_task(create_net, clients, tests, metrics=metrics)
    assert task.evaluate(task.build_model())["auc"] == 0.75


@pytest.mark.parametrize("tried_on_spikes", [False, True])
def test_the_first_layer_counts_what_each_site_has(tmp_path, tried_on_spikes):
    sites = {"spikes": (X > 0.5, Y), "values": (X, Y)}
    model = lambda: nn.Sequential(SpikingLinear(4, 8), Readout(8, 3))  # noqa: E731
    test = sites["spikes" if tried_on_spikes else "values"]
    task = create_task(model, load=lambda folder: sites[folder.name], test=test, classes=3)
    network = task.build_model()
    for name in (*sites, *sites):
        task.use_own_data(task.settings.takes.loader.load(tmp_path / name))
        task.begin_round(network, RoundContext(0))
        assert [layer.analog_input for _, layer in network.engine_layers()] == [name == "values", False]


@pytest.mark.parametrize("described", [{"input_shape": (3, 4)}, {"test": (X > 0.5, Y)}], ids=["values", "spikes"])
def test_a_prediction_is_costed_by_its_own_kind_of_input(described):
    def create(**options):
        model = lambda: nn.Sequential(SpikingLinear(4, 8), Readout(8, 3))  # noqa: E731
        task = create_task(model, load=list, classes=3, **options)
        return Predictor(task, task.file_input(), state_arrays(task.build_model()), Chip.load("core20_28nm"))

    examples, name = {"spikes": X > 0.5, "values": X}, Path("example")
    expected = {kind: create(test=(x, Y)).predict_example(x[0], name) for kind, x in examples.items()}
    assert expected["spikes"].energy_j < expected["values"].energy_j
    predictor = create(**described)
    for kind in (*examples, *examples):
        assert predictor.predict_example(examples[kind][0], name) == expected[kind]


def test_sites_and_predictions_divide_images_by_the_same_number(tmp_path):
    images = [(Image.fromarray((4095 * x).astype("uint16")), y) for x, y in zip(X, Y, strict=True)]
    task = load_site(tmp_path, (images[:1], images[1:2]), test=images[2:], read=Image.open)
    images[0][0].save(tmp_path / "new.png")
    trained = task.collate(task.data.train.read([0])).inputs
    assert torch.equal(trained, task.file_input().read(tmp_path / "new.png"))
    assert torch.equal(trained, task.example_spec.encode([images[0][0]]))
    torch.testing.assert_close(trained.flatten(), torch.tensor(X[0]).flatten(), atol=1e-3, rtol=0)


class LastStep(nn.Linear):
    def forward(self, x, lengths=None):
        return super().forward(x[:, -1] if lengths is None else x[torch.arange(len(x)), lengths - 1])


def test_an_optional_argument_gets_the_lengths_of_a_sites_sequences(tmp_path):
    sequences = [x[: 1 + n % 3] for n, x in enumerate(X)]
    loaded, options = (sequences, Y.tolist()), {"model": lambda: LastStep(4, 3), "layout": "batch-first"}
    task = load_site(tmp_path, loaded, **options)
    model = task.build_model()
    expected = model.call.module(torch.tensor(np.stack([x[-1:] for x in sequences])))
    torch.testing.assert_close(model(task.example_spec.encode(sequences)), expected)
    with pytest.raises(ExampleError, match="`lengths` would not get their lengths"):
        load_site(tmp_path, loaded, step=lambda model, x, y, _: F.cross_entropy(model(x), y), **options)


@pytest.mark.parametrize("shared", [False, True])
def test_replay_is_refused_in_advance_if_a_late_sequence_is_shorter(tmp_path, shared):
    sequences, test = ([*X[:29], X[29, :2]], Y[:30]), (X[30:], Y[30:])
    (tmp_path / "worker-0").mkdir()
    data = {"clients": [sequences]} if shared else {"load": lambda _: (sequences, test)}
    workload = neurofed.define_workload(lambda: LastStep(4, 3), test=test, layout="batch-first", classes=3, **data)
    options = {} if shared else {"data": {"site": tmp_path}}
    with pytest.raises(ConfigError, match="replay needs examples of one shape"):
        neurofed.run(workload, workers=1, replay=8, out=tmp_path / "runs", **options)
    assert not (tmp_path / "runs").exists()


def test_a_class_name_may_have_a_comma():
    names = ["stairs, up", "run", "sit"]
    assert list(create_task(load=list, input_shape=(3, 4), classes=names).classes) == names


def test_several_labels_train_beside_named_classes(tmp_path):
    several = X, (X[:, 0, :3] > 0.5).astype("float32")
    task = load_site(tmp_path, several, test=several, classes=list("abc"), loss=F.binary_cross_entropy_with_logits)
    task.try_training()
    assert list(task.evaluate(task.build_model())) == ["loss"]


def test_measurements_stay_as_they_are_without_test_examples(tmp_path):
    model, loss = lambda: nn.Sequential(nn.Flatten(), nn.Linear(12, 1)), lambda y, t: F.mse_loss(y[:, 0], t.float())
    task = load_site(tmp_path, (X, Y / 2), model, loss=loss, classes="")
    assert set(task.collate(task.data.train.read(range(20))).targets.tolist()) == {0, 0.5, 1}


def test_a_loop_that_ends_in_evaluation_mode_gets_no_note():
    def train(model, batches, optimizer, context):
        model.eval()
        return {"loss": 0}

    task = create_task(lambda: LastStep(4, 3), load=list, input_shape=(3, 4), layout="batch-first", train=train)
    assert "changes in training" not in str(task.list_notes())


@pytest.mark.slow
@pytest.mark.parametrize("argument", ["test", "model", "train", "metrics"])
def test_an_exit_in_a_users_function_fails_the_run_with_its_text(tmp_path, argument):
    def leave(*arguments):
        if argument != "train" or arguments[-1].round:
            sys.exit("no licence")
        return {"loss": 0}

    arguments = {"model": create_net, "clients": [(X[:30], Y[:30])], "test": (X[30:], Y[30:]), argument: leave}
    with pytest.raises(neurofed.errors.RunError) as raised:
        neurofed.federate(**arguments, rounds=1, out=tmp_path, progress=False)
    assert "no licence" in str(raised.value)


@pytest.mark.parametrize(
    ("interval_s", "progress", "is_shown"), [(0, True, True), (0, False, False), (1e9, True, False)]
)
def test_a_long_pass_over_the_examples_shows_progress(tmp_path, monkeypatch, capsys, interval_s, progress, is_shown):
    monkeypatch.setattr("workloads.torch_module.survey_progress._LINE_INTERVAL_S", interval_s)
    inputs = X[:30].copy()
    inputs[7] = np.nan
    examples = list(zip(inputs, Y[:30], strict=True))  # arrays are checked at once
    with pytest.raises(ConfigError, match="NaN"):
        neurofed.federate(create_net, [examples], (X[30:], Y[30:]), out=tmp_path, progress=progress)
    assert ("checking the examples: 20 of 30\n" in capsys.readouterr().out) == is_shown


@pytest.mark.slow
def test_a_new_site_is_scored_and_the_model_takes_the_users_batches(tmp_path):
    for name in ("worker-0", "new"):
        (tmp_path / name).mkdir()
        (tmp_path / name / "data").write_text(name)
    model = lambda: nn.Sequential(SpikingLinear(4, 8), Readout(8, 3))  # noqa: E731
    load = lambda folder: (X[::-1, ::-1].copy() if folder.name == "new" else X, Y[:, None])  # noqa: E731
    workload = neurofed.define_workload(model, load=load, input_shape=(3, 4), classes=list("abc"), rounds=1)
    run = neurofed.run(workload, workers=1, data={"site": tmp_path}, out=tmp_path / "runs", progress=False)
    inputs = torch.tensor(load(tmp_path / "new")[0])
    scores = run.load_into(model()).eval()(inputs.transpose(0, 1))
    for batch in (inputs, inputs.numpy(), list(inputs)):
        torch.testing.assert_close(run.model()(batch), scores.float())
    result = neurofed.evaluate(tmp_path / "new", run=run, html=tmp_path / "new.html")
    wrong = np.flatnonzero(scores.argmax(1).numpy() != Y)
    assert {mistake.path for mistake in result.mistakes} == {f"load(folder)[{n}]" for n in wrong}
    assert result.accuracy == pytest.approx(1 - len(wrong) / 40)

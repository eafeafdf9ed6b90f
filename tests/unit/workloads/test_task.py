"""The base task, and the adapter for tasks that only have the methods of `FederatedTask`."""

import ast
import copy
import gc
import re
import weakref
from pathlib import Path

import pytest
import torch

from neuro_engine.layers import Readout
from neuro_engine.network import SpikingNetwork
from neurofed.errors import ConfigError
from workloads import registry
from workloads.base import Batch
from workloads.task import BaseTask, as_task, evaluation_mode
from workloads.tclsta.two_streams.stages import Stage
from workloads.video_classification.task import VideoClassification

ROOT = Path(__file__).resolve().parents[3]


def prepare(name, **settings):
    workload = registry.load(name)
    return workload.prepare(workload.settings("tiny", {key: str(value) for key, value in settings.items()}), 0)


class Plugin:
    """Has only the required methods. It logs when its batches are made."""

    epochs, precision = 2, "fp32"

    def __init__(self):
        self.made = []

    def build_model(self):
        return SpikingNetwork({"out": Readout(2, 3)})

    def train_batches(self, partition, partitions, round_number, epoch):
        for index in range(3):
            self.made.append((epoch, index))
            yield Batch(torch.zeros(1, 1, 2), torch.tensor([10 * epoch + index]))

    def loss(self, outputs, targets):
        return outputs.sum()

    def optimizer(self, model):
        return torch.optim.SGD(model.parameters(), 0.1)


class CountingPlugin(Plugin):
    def batches_in_pass(self, partition, partitions):
        return 3


@pytest.mark.parametrize("kind", [Plugin, CountingPlugin])
@pytest.mark.parametrize(
    ("options", "targets"),
    [
        ({}, [0, 1, 2, 10, 11, 12]),
        ({"work": 0.4}, [0, 1, 2]),
        ({"local_steps": 7}, [0, 1, 2, 10, 11, 12, 20]),
        ({"local_steps": 2, "work": 0.01}, [0]),
    ],
)
def test_a_round_of_a_plugin_has_its_steps(kind, options, targets):
    task = as_task(kind())
    training = task.start_round(task.build_model(), 0, 1, 1, **options)
    assert training.steps == len(targets)
    assert [int(batch.targets) for batch in training.batches] == targets


def test_a_plugin_that_counts_starts_all_epochs_and_makes_other_batches_later():
    plugin = CountingPlugin()
    as_task(plugin).start_round(plugin.build_model(), 0, 1, 1)
    assert plugin.made == [(0, 0), (1, 0)]


def test_a_plugin_gets_defaults_for_what_it_lacks():
    task = as_task(Plugin())
    model = task.build_model()
    assert as_task(task) is task
    assert (task.epochs, task.precision, task.micro_batch) == (2, "fp32", 0)
    assert (task.samples(model), task.file_input(), task.file_answer({}), task.upscaler()) == (None,) * 4
    assert (task.classes, task.personal(model), task.takes_own_data) == ((), (), False)
    assert task.head_names(model) == ["layers.out.weight", "layers.out.bias"]
    with pytest.raises(ConfigError, match="cannot use local data"):
        task.use_own_data(None)


def test_a_subclass_that_replaces_a_released_method_is_not_bypassed():
    class Mine(VideoClassification):
        def optimizer(self, model):
            return torch.optim.RMSprop(model.parameters())

    task = as_task(Mine(prepare("video-classification").settings, 0))
    assert isinstance(task.start_round(task.build_model(), 0, 1, 1).optimizer, torch.optim.RMSprop)


@pytest.mark.parametrize("name", registry.available())
def test_built_in_tasks_need_no_adapter(name):
    task = prepare(name)
    assert as_task(task) is task


@pytest.mark.parametrize("collaboration", ["both", "global", "co-attention", "fixed"])
def test_the_heads_of_tclsta_are_the_tensors_that_depend_on_the_classes(collaboration):
    few, many = (prepare("tclsta", data=data, collaboration=collaboration) for data in ("actions12", "actions24"))
    model, other = few.build_model(), many.build_model().state_dict()
    differing = [name for name, tensor in model.state_dict().items() if tensor.shape != other[name].shape]
    assert few.head_names(model) == differing
    assert {len(other[name]) for name in differing} == {len(many.classes)}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "settings"),
    [
        ("video-classification", {}),
        ("image-classification", {}),
        ("image-classification", {"model": "transformer", "width": 0.1}),
        ("tclsta", {"streams": "motion", "model": "nmnist", "width": 0.1}),
    ],
)
def test_the_head_of_other_classifiers_is_their_readout(name, settings):
    task = prepare(name, **settings)
    model = task.build_model()
    assert [len(model.state_dict()[tensor]) for tensor in task.head_names(model)] == [len(task.classes)] * 2


def test_a_round_of_one_model_does_not_change_another():
    task = prepare("tclsta", joint_lr_factor=0.5)
    first, second = task.build_model(), task.build_model()
    optimizer = task.start_round(first, 0, 1, 1).optimizer
    next(iter(task.start_round(second, 0, 1, 3).batches))
    assert (first.clock.stage, second.clock.stage) == (Stage.SPATIAL, Stage.JOINT)
    assert optimizer.param_groups[0]["lr"] == task.settings.lr


@pytest.mark.slow
def test_models_and_optimizers_of_a_manual_loop_follow_train_batches():
    task = prepare("tclsta", joint_lr_factor=0.5)
    model = task.build_model()
    optimizer = task.optimizer(model)
    next(task.train_batches(0, 1, 3, 0))
    assert model.clock.stage is task.build_model().clock.stage is Stage.JOINT
    assert optimizer.param_groups[0]["lr"] == task.optimizer(model).param_groups[0]["lr"] == task.settings.lr / 2
    assert copy.deepcopy(task).build_model().clock.stage is Stage.TOGETHER
    reference = weakref.ref(model)
    del model, optimizer
    gc.collect()
    gc.collect()  # the first frees the optimizer, the second its model
    assert reference() is None


def test_evaluation_mode_is_left_after_an_error():
    model = torch.nn.Dropout()
    with pytest.raises(ZeroDivisionError), evaluation_mode(model):
        _ = 1 / (model.training + torch.is_grad_enabled())
    assert model.training


def _sources():
    for package in ("neurofed", "server", "worker", "workloads"):
        yield from (ROOT / package).rglob("*.py")


@pytest.mark.slow
def test_only_the_adapter_probes_a_task():
    protocols = "CountsBatches|TakesOwnData|ShowsSamples|HasPersonalParts|ClassifiesFiles|AnswersFiles"
    probe = re.compile(rf"(getattr|hasattr)\((self\.)?_?task\b|type\(task\) is|isinstance\(.*({protocols})")
    assert [path.relative_to(ROOT) for path in _sources() if probe.search(path.read_text())] == []


@pytest.mark.slow
def test_batches_are_made_without_changing_the_task():
    sources = [ast.parse(path.read_text()) for path in (ROOT / "workloads").rglob("*.py")]
    functions = [node for tree in sources for node in ast.walk(tree) if isinstance(node, ast.FunctionDef)]
    makers = [function for function in functions if function.name in ("train_batches", BaseTask.epoch_batches.__name__)]
    assert makers
    for node in (node for function in makers for node in ast.walk(function)):
        assert not (isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Store)), ast.unparse(node)

"""The losses of the settings `balance_classes` and `class_sizes`."""

import numpy as np
import pytest
import torch
from torch.nn.functional import cross_entropy

from neurofed import run_spec
from neurofed.errors import ConfigError
from neurofed.options import spec
from worker.continual.replay import ReplayMemory
from worker.trainer import LocalOptions, Trainer
from workloads.data.dataset import ArrayDataset, Splits
from workloads.image_classification import WORKLOAD
from workloads.image_classification.task import ImageClassification
from workloads.training.balancing import BalancedLoss, adjust_loss
from workloads.training.parameters import state_arrays

BALANCED = {"balance_classes": "true"}


def gradient(labels, logits, targets):
    logits = logits.clone().requires_grad_()
    BalancedLoss(cross_entropy, np.array(labels), logits.shape[1])(logits, torch.tensor(targets)).backward()
    return logits.grad


def start(workload, seed=0, **settings):
    overrides = {f"workload.{key}": value for key, value in settings.items()}
    run = run_spec(workload, preset="tiny", seed=seed, settings=overrides)
    trainer = Trainer(spec.to_run_config(run), spec.DEFAULT_CHIP)
    model = trainer.task.build_model()
    trainer.task.calibrate(model)
    return trainer, state_arrays(model)


def test_classes_of_equal_size_have_the_plain_loss():
    logits, targets = torch.randn(4, 3, generator=torch.Generator().manual_seed(0)), torch.tensor([0, 2, 1, 1])
    loss = BalancedLoss(cross_entropy, np.array([0, 1, 2] * 5), 3)
    assert loss(logits, targets).item() == pytest.approx(cross_entropy(logits, targets).item())


def test_a_model_that_knows_nothing_is_not_pushed_to_the_frequent_class():
    labels = [0] * 19 + [1]
    assert gradient(labels, torch.zeros(20, 2), labels).sum(0).tolist() == pytest.approx([0, 0], abs=1e-6)


def test_with_the_sizes_of_all_workers_their_gradients_cancel_although_each_has_one_class():
    logits = torch.zeros(20, 2, requires_grad=True)
    loss = adjust_loss(cross_entropy, (190, 10))
    (19 * loss(logits[:19], torch.tensor([0] * 19)) + loss(logits[19:], torch.tensor([1]))).backward()
    assert logits.grad.all(), "a worker with one class still learns"
    assert logits.grad.sum(0).tolist() == pytest.approx([0, 0], abs=1e-6)


@pytest.mark.parametrize(
    ("settings", "cause"),
    [
        *(({"class_sizes": text}, "a number above 0") for text in ("a,b", "1,0", "1,nan", "1,", "1,inf")),
        ({"class_sizes": "2,1"}, "each of the 10 classes"),
        ({"class_sizes": "even", **BALANCED}, "remove one of them"),
    ],
)
def test_class_sizes_that_cannot_be_used_are_refused(settings, cause):
    with pytest.raises(ConfigError, match=cause):
        ImageClassification(WORKLOAD.settings("tiny", settings), 0)


def test_a_class_that_the_worker_lacks_gets_no_gradient_unless_it_is_replayed():
    logits = torch.tensor([[0.0, 1.0, 9.0]] * 2)
    assert not gradient([0, 0, 1], logits, [0, 1])[:, 2].any()
    assert not gradient([0, 0], logits, [0, 0]).any()
    assert gradient([0, 0], logits, [0, 2])[:, 2].sign().tolist() == [1, -1]


@pytest.mark.slow
@pytest.mark.parametrize("workload", ["image-classification", "changing-world", "video-classification", "tclsta"])
def test_each_classifier_balances_its_own_partition(workload):
    def train(**settings):
        trainer, initial = start(workload, partition="classes", **settings)
        trainer.run.local_steps = 1
        return trainer.train(initial, 0, 5, 1, lambda *_: None).metrics["loss"]

    assert 0 < train(**BALANCED) < train() - 0.5, "the loss is that of the few classes that the worker has"


def learn_with_replay(**settings):
    """Recalls of a frequent digit, a rare one whose files go, and a rare new one. Single rounds vary: it is a mean."""
    trainer, model = start("image-classification", channels=8, **settings)
    digits, memory, recalls = trainer.task.data, {}, []

    def select(dataset, counts):
        chosen = np.concatenate([np.flatnonzero(dataset.labels == digit)[:n] for digit, n in counts.items()])
        return ArrayDataset(dataset.arrays[chosen], dataset.labels[chosen])

    test = select(digits.test, {0: 30, 1: 30, 4: 30})
    for number, counts in enumerate([{0: 140, 1: 7}] * 3 + [{0: 140, 4: 7}] * 4, 1):
        trainer.task.data = Splits(select(digits.train, counts), test, digits.classes, partitioned=False)
        replay = ReplayMemory(300, memory, (0, 0, number))
        model = trainer.train(model, 0, 1, number, lambda *_: None, options=LocalOptions(replay=replay)).arrays
        memory = replay.arrays
        recalls.append([row.recall for row in trainer.evaluate(model).scores.confusion.by_class if row.examples])
    return np.mean(recalls[3:], 0)


@pytest.mark.slow
def test_rare_classes_are_learnt_also_from_the_replay_memory(monkeypatch):
    monkeypatch.setenv("NEUROFED_CROSSOVER", "2")  # crossovers change the rounding, and so the recalls
    plain, balanced = (
        np.mean([learn_with_replay(seed=seed, **settings) for seed in range(3)], 0) for settings in ({}, BALANCED)
    )
    assert balanced[0] > 0.9
    assert balanced[1] > plain[1] + 0.1
    assert balanced[2] > plain[2] + 0.1


@pytest.mark.slow
def test_a_task_with_a_loss_of_its_own_is_refused():
    class Squared(ImageClassification):
        def loss(self, outputs, targets):
            return outputs.square().mean()

    Squared(WORKLOAD.settings("tiny", {}), 0)
    with pytest.raises(ConfigError, match="'balance_classes': Squared has its own"):
        Squared(WORKLOAD.settings("tiny", BALANCED), 0)

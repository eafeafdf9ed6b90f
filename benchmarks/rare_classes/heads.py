"""Classifiers of fixed features: the candidates for the rule, and what the product does."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping
from functools import partial

import numpy as np
import torch
from torch import Tensor
from torch.nn.functional import cross_entropy

import neurofed
from benchmarks.rare_classes.sets import Examples
from neurofed.privacy.guarantee import SENSITIVITY, Guarantee
from workloads.image_classification import WORKLOAD
from workloads.image_classification.pretrained import PretrainedClassification
from workloads.image_classification.private import load_head, start_head
from workloads.pretrained.private.head import NoisyTotal
from workloads.pretrained.private.sums import PrivateExamples, Query, compute_sums
from workloads.pretrained.statistics import compute_class_factors
from workloads.task import Loss
from workloads.training.balancing import BalancedLoss, adjust_loss

Logits = Iterator[tuple[str, Tensor]]
"""The name of each variant, and its logits for the scored features."""
VARIANTS: Mapping[str, Mapping[str, str]] = {
    "no balancing": {"class_sizes": "even"},
    "default": {},
    "balance_classes": {"balance_classes": "true"},
}
_POWERS = (0.25, 0.5, 0.75, 1.0)
_WORKERS, _ROUNDS, _BATCH = 4, 12, 20
_WEIGHT_LR, _BIAS_LR = 0.01, 1.0
EPSILON = 8


class Heads:
    """Fits heads to one training set, with the model of the preset `pretrained` and these settings."""

    def __init__(self, training: Examples, settings: Mapping[str, str]) -> None:
        self._training = training
        self._sizes = training.labels.bincount()
        classes = ",".join(map(str, range(len(self._sizes))))
        self._settings = {**settings, "data": "own", "classes": classes}
        self._task = self._create_task({})
        self._model = self._task.build_model().eval()
        self._totals = self._model.statistics.compute_sums(0, [training])

    def _create_task(self, changes: Mapping[str, str]) -> PretrainedClassification:
        return PretrainedClassification(WORKLOAD.settings("pretrained", {**self._settings, **changes}), 0)

    def _apply(self, features: Tensor, *, balanced: bool | None, discriminant: bool) -> Tensor:
        statistics = self._model.statistics
        head = statistics.apply_totals(0, self._totals, balanced=balanced, discriminant=discriminant)
        assert head is not None
        scores: Tensor = statistics(features) @ head.weight.T + head.bias
        return scores

    def try_ridge(self, features: Tensor) -> Logits:
        """Scores divided by a power of the class's share, as the spiking layers count them."""
        scores = self._apply(features, balanced=False, discriminant=False)
        factors = compute_class_factors(self._sizes / self._sizes.sum())
        yield "no balancing", self._model.estimate_logits(scores)
        for power in _POWERS:
            yield f"power {power:g}", self._model.estimate_logits(scores * factors ** (2 * power))

    def try_losses(self, features: Tensor, seed: int, *, skewed: bool) -> Logits:
        """A linear layer after FedAvg. Skewed workers have every fourth class."""
        labels = self._training.labels
        generator = torch.Generator().manual_seed(seed)
        owners = labels % _WORKERS if skewed else torch.randint(_WORKERS, labels.shape, generator=generator)
        shares = [self._training.select(owners == worker) for worker in owners.unique()]
        losses: dict[str, list[Loss]] = {
            "no balancing": [cross_entropy] * len(shares),
            "own counts": [BalancedLoss(cross_entropy, share.labels.numpy(), len(self._sizes)) for share in shares],
            **{f"power {p:g}": [adjust_loss(cross_entropy, (self._sizes**p).tolist())] * len(shares) for p in (0.5, 1)},
        }
        standardise = self._model.statistics
        standardise.calibrate(self._training.features.mean(0), self._training.features.std(0))
        for name, of_workers in losses.items():
            weight, bias = torch.zeros(len(self._sizes), features.shape[1]), torch.zeros(len(self._sizes))
            for _ in range(_ROUNDS):
                start, (weight, bias) = (weight, bias), (0 * weight, 0 * bias)
                for share, loss in zip(shares, of_workers, strict=True):
                    own_weight, own_bias = (tensor.clone().requires_grad_() for tensor in start)
                    for batch in torch.randperm(len(share.labels), generator=generator).split(_BATCH):
                        error = loss(standardise(share.features[batch]) @ own_weight.T + own_bias, share.labels[batch])
                        of_weight, of_bias = torch.autograd.grad(error, (own_weight, own_bias))
                        own_weight.data -= _WEIGHT_LR * of_weight
                        own_bias.data -= _BIAS_LR * of_bias
                    weight += own_weight.data * len(share.labels) / len(labels)
                    bias += own_bias.data * len(share.labels) / len(labels)
            yield name, standardise(features) @ weight.T + bias

    @torch.no_grad()
    def fit_ridge(self, features: Tensor) -> Logits:
        """The preset's spiking head."""
        for name, changes in VARIANTS.items():
            self._create_task(changes).apply_totals(self._model, 0, self._totals)
            yield name, self._model(features[None])

    def fit_discriminant(self, features: Tensor) -> Logits:
        """The head of the fine-tuned presets, and of `last_sums`."""
        for name, changes in VARIANTS.items():
            balanced = self._create_task(changes).settings.balances_head
            yield name, self._apply(features, balanced=balanced, discriminant=True)

    @torch.no_grad()
    def fit_private(self, features: Tensor, seed: int) -> Logits:
        """The head of `--privacy dp-examples` on three workers. Both variants get the same noise."""
        labels = self._training.labels.numpy()
        units = np.arange(len(labels))[:, None].tolist()
        examples = PrivateExamples(self._training.features.half().numpy(), labels, units)
        rounds = self._task.settings.rounds
        for name in ("no balancing", "default"):
            release = partial(_Budget(seed).release, examples)
            self._task.calibrate(self._model)
            head = start_head(self._task, self._model, release)
            head.offsets *= name == "default"
            for done in range(rounds):
                head.descend(release, rounds - done, rounds)
            load_head(self._model, head)
            yield name, self._model(features[None])


class _Budget:
    """The privacy that a run has left, and seeded noise."""

    def __init__(self, seed: int) -> None:
        run = neurofed.run_spec(
            WORKLOAD.name,
            preset="pretrained",
            data="own",
            workers=3,
            privacy="dp-examples",
            settings={"privacy.epsilon": EPSILON, "workload.classes": "a,b"},
        )
        self._guarantee, self._workers = Guarantee.from_run(run), run.workers
        self._left = self._guarantee.allowance
        self._rng = np.random.default_rng(seed)

    def release(self, examples: PrivateExamples, query: Query, share: float) -> NoisyTotal:
        """See `Release`."""
        sigma = self._guarantee.choose_sigma(self._left * share)
        self._left -= self._guarantee.compute_spending(sigma)
        noise = sigma * math.sqrt(self._workers) / SENSITIVITY
        return NoisyTotal(self._rng.normal(compute_sums(query, examples) / SENSITIVITY, noise), noise)

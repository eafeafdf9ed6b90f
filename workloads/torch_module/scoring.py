"""Scores a user's module: by accuracy, if its outputs are classes, by its loss, and by the user's metrics."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from statistics import fmean

import torch
from torch import Tensor

from neuro_engine.interop.adapted_module import ScoreNetwork
from neuro_engine.interop.module_copy import preserve_hook_lists
from neuro_engine.network import SpikingNetwork
from neurofed import metrics
from neurofed.scoring.scores import Evaluation, Tally
from workloads.base import Batch, evaluate_classifier
from workloads.notices import warn_once
from workloads.task import evaluation_mode
from workloads.torch_module.prepared import PreparedModule
from workloads.torch_module.targets import fill_with_class, to_class_numbers

CLIENTS = "clients"
"""`clients/N/SCORE`: a score on the test set of the client with the index N."""
_TRIED_CLASSES, _TRIED_OUTPUTS = 3, 100


@torch.no_grad()
def loss_ranks_classes(prepared: PreparedModule, size: int) -> bool | None:
    """Whether the user's loss is lowest where the output with the target's number is the largest.

    It is not for a population code, distances or embeddings. None if the loss does not tell.
    """
    network, batch = prepared.adapted.build_network().eval(), prepared.draw_batch(size)
    with preserve_hook_lists(network):
        like = network(batch.inputs)
    like = network.last_output if isinstance(network, ScoreNetwork) else like
    low, high = (0.0, 1.0) if isinstance(network, ScoreNetwork) and network.readout == "sum" else (0.1, 0.9)
    class_axis = 1 if isinstance(network, ScoreNetwork) and network.time_axis == 2 else -1

    def try_output(target: int, output: int) -> float:
        try:
            outputs = torch.full_like(like, low).index_fill_(class_axis, torch.tensor(output), high)
            return float(prepared.call_loss(network, outputs, fill_with_class(batch.targets, target)))
        except Exception:  # the loss may need several outputs, or what a forward pass has left
            return math.nan

    outputs, ranked = range(min(prepared.adapted.outputs, _TRIED_OUTPUTS)), []
    for target in outputs[:_TRIED_CLASSES]:
        losses = [try_output(target, output) for output in outputs]
        right = losses.pop(target)
        if all(map(math.isfinite, (right, *losses))):
            ranked.append(right < min(losses) and not math.isclose(right, min(losses), rel_tol=1e-6))
    return 2 * sum(ranked) > len(ranked) if ranked else None


def score_module(
    prepared: PreparedModule,
    network: SpikingNetwork,
    test_sets: Sequence[tuple[int, Callable[[], Iterator[Batch]]]],
    *,
    classifies: bool,
    has_loss: bool,
) -> dict[str, float]:
    """The means of the scores of the test sets, weighted by their sizes. With several, also the scores of each.

    Args:
        prepared: the module.
        network: has the weights to score.
        test_sets: the number of examples of each, and a function that returns its batches.
        classifies: whether the largest output is the predicted class.
        has_loss: whether a loss can be computed.
    """
    tally, counts, results = Tally(), None, list[dict[str, float]]()
    loss = partial(prepared.compute_loss, network)
    with evaluation_mode(network), preserve_hook_lists(network):
        for size, read in test_sets:
            results.append(scores := dict[str, float]())
            if not size:
                continue
            if classifies:
                scores |= (evaluation := evaluate_classifier(network, read(), loss, tally, to_class_numbers))
                counts = evaluation.scores
            elif has_loss:
                scores[metrics.LOSS] = _compute_mean_loss(network, read(), loss)
            if prepared.workload.metrics is not None:
                scores |= (own := prepared.call_metrics(network, read()))
                counts = None if metrics.ACCURACY in own else counts
    return Evaluation(results[0] if len(results) == 1 else _combine(results, [size for size, _ in test_sets]), counts)


def _compute_mean_loss(
    network: SpikingNetwork, batches: Iterator[Batch], loss: Callable[[Tensor, Tensor], Tensor]
) -> float:
    return fmean(*zip(*((float(loss(network(b.inputs), b.targets)), b.size) for b in batches), strict=True))


def _combine(results: Sequence[dict[str, float]], sizes: Sequence[int]) -> dict[str, float]:
    combined = {}
    for name in dict.fromkeys(name for scores in results for name in scores):
        known = {client: scores[name] for client, scores in enumerate(results) if name in scores}
        finite = {client: score for client, score in known.items() if math.isfinite(score)} or known
        if len(finite) < len(known):
            warn_once(
                f"{name} is not finite for client {min(known.keys() - finite.keys())}, so its mean leaves that out"
            )
        combined[name] = fmean(finite.values(), [sizes[client] for client in finite])
        combined |= {f"{CLIENTS}/{client}/{name}": score for client, score in known.items()}
    return combined

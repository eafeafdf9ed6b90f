"""How often a run says that training has beaten chance, when the labels that judge it are random."""

from __future__ import annotations

import tempfile
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import numpy as np
import torch

import neurofed
from benchmarks.evaluation.drawn_answers import create_judge, score_answers
from benchmarks.fine_tuning.runs import split
from benchmarks.pretrained.federation import describe_run
from benchmarks.pretrained.photos import WORKERS, PhotoSet
from benchmarks.support.ledger import Row
from neurofed.local_fleet import LocalData
from neurofed.simulation import run as simulation
from neurofed.v1.monitor_pb2 import Event
from server.rounds.evaluation import NodeScores
from workloads.readers.squares import SquareReader
from workloads.task import evaluation_mode
from workloads.training.parameters import load_state

_BATCH_IMAGES = 32


def record_answers(photos: PhotoSet, settings: Mapping[str, str]) -> Row:
    """The `labels` of the test images, and the `answers` of each round of a run of `fine-tuned`, from round 0."""
    spec = describe_run("fine-tuned", 0, settings)
    data = LocalData(spec.data, split(photos, 0))
    options = simulation.SimulationOptions(WORKERS, (spec.chip,))
    models = {}
    with tempfile.TemporaryDirectory() as runs:
        run = simulation.begin(Path(runs) / "run", spec, options, data)

        def keep_models(event: Event) -> None:
            if event.HasField("checkpoint_written"):
                models.update({saved.model_round: saved.model for saved in run.checkpoints.load_all()})

        run.log.subscribe(keep_models)
        simulation.train(run, options, data=data)
        task: Any = neurofed.open_run(run.folder).task()
        network = task.build_model()
    test = photos.list_test()
    batches = test.read(SquareReader.from_settings(task.settings)).movedim(1, 3).split(_BATCH_IMAGES)
    answers = []
    for round_number in sorted(models):
        load_state(network, models[round_number])
        with evaluation_mode(network):
            answers.append(torch.cat([network(task.encode(batch.numpy())).argmax(1) for batch in batches]).tolist())
    return {"answers": answers, "labels": test.labels.tolist()}


def measure_claims(recorded: Row, examples: int, workers: int, draws: int, *, has_random_labels: bool) -> Row:
    """Draw held-out examples, divide them among workers, and apply the run's rule."""
    rng = np.random.default_rng([examples, workers])
    answers = np.array(recorded["answers"])
    labels = np.array(recorded["labels"])
    last = len(answers) - 1
    judge = create_judge(last)
    claims = kept = 0
    for _ in range(draws):
        drawn = rng.integers(len(labels), size=examples)
        truth = rng.integers(labels.max() + 1, size=examples) if has_random_labels else labels[drawn]
        is_correct = answers[:, drawn] == truth
        correct = is_correct.sum(1).tolist()
        scores = [_divide_scores(of_round, workers) for of_round in is_correct]
        compared = judge.compare_rounds(scores.__getitem__, last, int(np.argmax(correct)))
        claims += compared.verdict in ("better", "better-for-one")
        kept += compared.keeps_trained
    return {"beats_chance": claims / draws, "keeps_trained": kept / draws}


def _divide_scores(is_correct: np.ndarray, workers: int) -> NodeScores:
    shares = enumerate(np.array_split(is_correct, workers))
    return {node: score_answers(share.astype(int).tolist()) for node, share in shares}

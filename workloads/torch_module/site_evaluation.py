"""Scores a model on the examples that its workload's `load` makes of a folder, for `neurofed evaluate`."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import cast

import torch

from neurofed.errors import CheckpointError, ConfigError
from neurofed.scoring.evaluation import FolderEvaluation, ScoredFile
from neurofed.scoring.scores import ScoreWarning, Tally
from neurofed.units import format_quantity
from workloads.base import predict_classes
from workloads.notices import collect_warnings
from workloads.own_data import OwnData, parse_class_names
from workloads.prediction.model_file import TrainedModel
from workloads.registry import OWN
from workloads.torch_module.site_data import load_folder
from workloads.torch_module.survey import Examples
from workloads.torch_module.targets import to_class_numbers
from workloads.torch_module.task import ModuleTask
from workloads.training.parameters import load_state
from workloads.training.random_state import preserve_random_state


def evaluate_site(model: TrainedModel, folder: Path) -> FolderEvaluation:
    """Score all examples of a folder, or the test set if `load` returns a pair.

    Raises:
        ConfigError: if the examples do not fit the model, or it is no classifier.
        CheckpointError: if the workload builds another network than it did for the run.
    """
    model.require_complete()
    model = replace(model, settings=replace(model.settings, data=OWN))  # the run may have had shared data
    with model.prepare_task() as prepared, preserve_random_state(model.seed), collect_warnings() as notes:
        task = cast("ModuleTask", prepared)
        if not task.classes:
            raise ConfigError(
                f"a model of {model.workload!r} has no accuracy, because its outputs are no classes: score "
                "run.model() in your own code"
            )
        loaded = load_folder(task.workload, folder, parse_class_names(task.settings.classes), None)
        own = loaded.to_own_data(folder, for_test=True)
        _compare_classes(model, own)
        task.use_own_data(own)
        tally, mistakes = _classify(task, model)
    scores = tally.compute_scores(task.classes)
    assert scores is not None
    examples = format_quantity(scores.examples, "example")
    whole = f"{examples} of the whole folder. If the model was trained on some of them, the scores are too high."
    return FolderEvaluation(
        folder=folder,
        workload=model.workload,
        run=model.run,
        round_number=model.round_number,
        selected=model.selected,
        layout="as the workload's load= reads it",
        scored=f"{examples} of the test set." if loaded.is_divided else whole,
        scores=scores,
        comparison=None,
        mistakes=sorted(mistakes, key=lambda mistake: -mistake.score),
        left_out={},
        warnings=[
            *scores.find_warnings(balances=task.settings.balance_classes),
            *(ScoreWarning("loaded-examples", f"{note}.") for note in notes),
        ],
    )


def _compare_classes(model: TrainedModel, own: OwnData) -> None:
    """Refuse a folder in which a class number means something else than at the sites that trained the model."""
    if own.class_digest and not model.class_digest:
        raise ConfigError(
            f"{own.folder} names its classes, but the model does not record the names, so their numbers may differ: "
            "evaluate the model's run with --run, or train it with the names as classes=[...]"
        )
    if own.class_digest not in ("", model.class_digest):
        raise ConfigError(f"{own.folder} has other classes than the sites that trained the model: rename its classes")


@torch.no_grad()
def _classify(task: ModuleTask, model: TrainedModel) -> tuple[Tally, list[ScoredFile]]:
    network, test = task.build_model().eval(), task.data.test
    try:
        load_state(network, model.weights)
    except RuntimeError as error:
        raise CheckpointError(
            f"the model does not fit the network that {model.workload!r} now builds: {error}"
        ) from None
    assert isinstance(test, Examples)
    facts = test.survey()
    if other := next((one for one in facts if one.label is None), None):
        raise ConfigError(f"{other.name} has no single class, so there is no accuracy: score run.model() yourself")
    task.fit_input_kinds(network, test)
    tally, mistakes, names, classes = Tally(), [], (one.name for one in facts), task.classes
    for batch in task.test_batches():
        outputs, labels = network(batch.inputs).float(), to_class_numbers(batch.targets)
        predicted, confidences = predict_classes(outputs, labels).tolist(), outputs.softmax(1).amax(1).nan_to_num()
        tally.add(labels.tolist(), predicted)
        for label, guess, confidence, name in zip(
            labels.tolist(), predicted, confidences.tolist(), names, strict=False
        ):
            if guess != label:
                mistakes.append(ScoredFile(name, confidence, answer=classes[guess], expected=classes[label]))
    return tally, mistakes

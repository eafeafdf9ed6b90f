"""A run's densities reach `neurofed claims`."""

import json

import pytest
from support.families import create_trainer, train_first_round

from benchmarks.paper_densities import list_densities
from neuro_engine.studies import paper
from neurofed import metrics


@pytest.mark.slow
def test_claims_uses_the_stored_densities_of_a_resnet(tmp_path, monkeypatch):
    counts = metrics.parts(
        train_first_round(create_trainer("image-classification resnet18", tmp_path)).metrics, metrics.STEP
    )
    report = {"run_id": "deep", "step": {"round": 1, "counts": counts}, "final": {"accuracy": 0.5}}
    monkeypatch.setattr(paper, "find_densities", lambda name: tmp_path / f"{name}.json")
    chip = paper.Chip.load(paper.CHIP)
    assumed = list(paper.list_savings_by_sparsity(chip))
    assert all(figure.basis is paper.Basis.ASSUMED and "are assumed" in figure.definition for figure in assumed)

    paper.find_densities("spiking_resnet18").write_text(json.dumps(list_densities(report)))
    stored = paper.load_densities("spiking_resnet18").layers["stage2.block1.shortcut"]
    assert stored.surrogate_density == counts["block3.conv2/surrogate_density"]
    assert stored.input_density == counts["block3.shortcut/input_density"]
    resnet18, *others = paper.list_savings_by_sparsity(chip)
    assert (resnet18.basis, others) == (paper.Basis.PREDICTED, assumed[1:])
    assert "are measured in round 1" in resnet18.definition
    assert resnet18.ours != assumed[0].ours

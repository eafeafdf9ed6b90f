"""The step that a worker describes has the cost of its round, and the densities of its network."""

import json

import pytest
import torch
from support.families import create_trainer

from benchmarks.paper_densities import list_densities
from neuro_engine.cost import cost
from neuro_engine.cost.synthetic import synthetic_trace
from neuro_engine.layers import SpikingLinear
from neuro_engine.network import SpikingNetwork
from neuro_engine.neuron import LIF
from neuro_engine.studies import paper
from neuro_engine.studies.measured_step import MeasuredStep
from neuro_engine.surrogate_density import measure_surrogate_densities
from neurofed import metrics
from neurofed.options import spec
from neurofed.v1.control_pb2 import RunSpec
from worker.measured_step import is_described
from worker.trainer import LocalOptions, Trainer
from workloads.training.parameters import state_arrays


def train(trainer, *, describes_step=True):
    network = trainer.task.build_model()
    trainer.task.calibrate(network)
    options = LocalOptions(describes_step=describes_step)
    return trainer.train(state_arrays(network), 0, 1, 1, lambda *_: None, options=options)


def test_few_rounds_describe_their_step():
    assert [number for number in range(1, 21) if is_described(number, 20)] == [1, 2, 4, 8, 16, 20]


@pytest.mark.parametrize(("norm", "late_layers"), [("weight", 0), ("batch", 0), ("weight", 2)])
def test_the_described_step_costs_what_the_round_has_counted(norm, late_layers):
    run = spec.default_spec()
    run.MergeFrom(RunSpec(workload="image-classification", preset="tiny", settings={"norm": norm}))
    run.MergeFrom(RunSpec(local_steps=2, late_layers=late_layers))
    trainer = Trainer(spec.to_run_config(run), "core20_28nm")
    described, plain = train(trainer), train(trainer, describes_step=False)
    assert {name: array.tobytes() for name, array in described.arrays.items()} == {
        name: array.tobytes() for name, array in plain.arrays.items()
    }
    step = MeasuredStep.read(metrics.parts(described.metrics, metrics.STEP), "run", "measured")
    assert (step.shape.norm, bool(step.shape.frozen)) == (norm, bool(late_layers))
    assert 0 < step.sparsity.layers["conv1"].surrogate_density < 1
    modelled = cost(synthetic_trace(step.shape, step.sparsity, step.batch, step.optimizer_moments), trainer.chip)
    assert 2 * modelled.energy_j == pytest.approx(plain.metrics[metrics.ENERGY_J], rel=0.05)
    assert 2 * step.profile(trainer.chip).seconds == pytest.approx(plain.metrics[metrics.CHIP_S], rel=0.15)


def test_the_surrogate_density_by_hand():
    layer = SpikingLinear(1, 4, norm="none", neuron=LIF(threshold=1.0), analog_input=True)
    with torch.no_grad():
        layer.weight.copy_(torch.tensor([[-0.5], [0.5], [1.5], [2.5]]))  # the triangle spans the membranes 0 to 2
        layer.bias.zero_()
    assert list(measure_surrogate_densities(SpikingNetwork({"fc": layer}), torch.ones(1, 1, 1)).values()) == [0.5]


@pytest.mark.slow
def test_claims_uses_the_stored_densities_of_a_resnet(tmp_path, monkeypatch):
    counts = metrics.parts(train(create_trainer("image-classification resnet18", tmp_path)).metrics, metrics.STEP)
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

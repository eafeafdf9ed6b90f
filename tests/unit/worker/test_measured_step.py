"""The step that a worker describes has the cost of its round, and the densities of its network."""

import pytest
import torch
from support.families import train_first_round

from neuro_engine import surrogate
from neuro_engine.cost import cost
from neuro_engine.cost.synthetic import synthetic_trace
from neuro_engine.layers import SpikingLinear
from neuro_engine.network import SpikingNetwork
from neuro_engine.neuron import LIF
from neuro_engine.studies.measured_step import MeasuredStep
from neuro_engine.surrogate_density import measure_surrogate_densities
from neurofed import metrics
from neurofed.options import spec
from neurofed.v1.control_pb2 import RunSpec
from worker.trainer import Trainer
from worker.training.measured_step import is_described


def test_few_rounds_describe_their_step():
    assert [number for number in range(1, 21) if is_described(number, 20)] == [1, 2, 4, 8, 16, 20]


@pytest.mark.slow
@pytest.mark.parametrize(("norm", "late_layers"), [("weight", 0), ("batch", 0), ("weight", 2)])
def test_the_described_step_costs_what_the_round_has_counted(norm, late_layers):
    run = spec.default_spec()
    run.MergeFrom(RunSpec(workload="image-classification", preset="tiny", settings={"norm": norm}))
    run.MergeFrom(RunSpec(local_steps=2, late_layers=late_layers))
    trainer = Trainer(spec.to_run_config(run), "core20_28nm")
    described, plain = train_first_round(trainer), train_first_round(trainer, describes_step=False)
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


@pytest.mark.parametrize("name", ["sigmoid", "atan", "fast_sigmoid", "erf", "straight_through"])
def test_a_surrogate_without_zeros_needs_no_pass(name):
    smooth = SpikingLinear(2, 2, surrogate=getattr(surrogate, name)())
    assert measure_surrogate_densities(SpikingNetwork({"fc": smooth}), torch.empty(0)) == {"fc": 1.0}
    silent = SpikingLinear(2, 2, norm="none", neuron=LIF(threshold=9.0))
    mixed = SpikingNetwork({"smooth": smooth, "silent": silent})
    assert measure_surrogate_densities(mixed, torch.ones(2, 1, 2)) == {"smooth": 1.0, "silent": 0.0}

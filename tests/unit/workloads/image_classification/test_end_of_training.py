"""What follows the training steps: `measure_norms` and `last_sums`."""

import numpy as np
import pytest
import torch

import neurofed
from neuro_engine.layers import Readout
from neurofed import metrics
from neurofed.options import spec
from neurofed.simulation import run as simulation
from neurofed.transport.tensors import is_statistic
from server.planning import describe_last_sums, find_sums
from worker.trainer import Trainer
from workloads.training.last_sums import weigh_time_steps
from workloads.training.parameters import load_state, state_arrays


def describe_run(rounds=1, **settings):
    run = neurofed.run_spec("image-classification", preset="tiny", rounds=rounds)
    run.settings.update(settings)
    return run


def create_trainer(**settings):
    return Trainer(spec.to_run_config(describe_run(**settings)), spec.DEFAULT_CHIP)


def train(trainer):
    """Four steps."""
    return trainer.train(state_arrays(trainer.task.build_model()), 0, 18, 1, lambda *_: None)


def simulate(folder, run, per_round=0):
    options = simulation.SimulationOptions(per_round or run.workers, (run.chip,))
    simulation.train(simulation.begin(folder, run, options, None), options)
    return neurofed.open_run(folder).report


@pytest.mark.parametrize("micro_batch", ["0", "10"])
def test_measured_norms_fit_the_final_weights_and_cost_only_forward_passes(micro_batch):
    settings = {"norm": "batch", "micro_batch": micro_batch, "precision": "fp32"}
    trainer = create_trainer(**settings, rounds=2, measure_norms="true")
    measured, stale = train(trainer), train(create_trainer(**settings, rounds=2))
    np.testing.assert_equal(train(create_trainer(**settings)).arrays, measured.arrays, "the last round of a short run")
    for name, array in stale.arrays.items():
        assert np.array_equal(array, measured.arrays[name]) != is_statistic(name), name
    for engine, factor in (("fp", 2), ("bp", 1), ("wg", 1)):
        name = f"{metrics.OPS_DENSE}/{engine}"
        assert measured.metrics[name] == factor * stale.metrics[name]
    forward_j = sum(value for name, value in stale.metrics.items() if name.startswith(f"{metrics.ENERGY_J}/fp/"))
    assert 0 < measured.metrics[metrics.ENERGY_J] - stale.metrics[metrics.ENERGY_J] < forward_j, "no membrane is stored"

    load_state(model := trainer.task.build_model(), measured.arrays)
    images = torch.cat([batch.inputs[0] for batch in trainer.task.start_round(model, 0, 18, 1).batches])
    _, first = next(model.engine_layers())
    expected = first.synapse.current(images, first.weight, None).mean((0, 2, 3))
    torch.testing.assert_close(first.norm.running_mean, expected)


@pytest.mark.parametrize("leak", [0.0, 0.5, 1.0])
def test_the_weighted_time_steps_give_the_readouts_output(leak):
    readout = Readout(6, 3, leak=leak)
    torch.nn.init.ones_(readout.bias)
    spikes = torch.rand(4, 5, 6).round()
    currents = spikes @ readout.weight.T + readout.bias
    torch.testing.assert_close(readout(spikes), torch.einsum("t,tbc->bc", weigh_time_steps(readout, 4), currents))


@pytest.mark.slow
def test_last_sums_repair_skewed_classes_and_are_costed(tmp_path):
    plain = simulate(tmp_path / "plain", describe_run(partition="classes"))["final"]
    summed = simulate(tmp_path / "summed", describe_run(partition="classes", last_sums="true"))["final"]
    assert summed["accuracy"] > plain["accuracy"] + 0.2
    assert 0 < summed["backbone_j"] == pytest.approx(summed["energy_j"] - plain["energy_j"])


@pytest.mark.slow
def test_every_client_of_the_last_sums_pays_for_them(tmp_path):
    run = describe_run(last_sums="true")
    run.selection, run.selection_settings["fraction"] = "uniform", "0.4"
    workers = simulate(tmp_path / "run", run, 2)["rounds"][0]["workers"]
    assert sum(bool(worker["steps"] or worker["examples"]) for worker in workers) == 2
    assert [worker["backbone_j"] > 0 for worker in workers] == [True] * run.workers


@pytest.mark.parametrize(
    "options",
    [{}, {"privacy": "dp"}, {"strategy": "median"}, {"buffer": 2}, {"replay": 5}, {"max_drop": 0.1}, {"every_s": 60}],
)
def test_a_run_says_what_its_last_sums_reveal_or_why_it_has_none(options):
    trainer = create_trainer(last_sums="true")
    run, task = trainer.run, trainer.task
    run.MergeFrom(type(run)(**options))
    assert (find_sums(run, task, task.build_model()) is None) == bool(options)
    (note,) = describe_last_sums(run, task, task.build_model())
    assert ("ends without a head refit" if options else "reveal each class's number of examples") in note


def test_a_run_with_too_many_features_says_that_it_has_no_sums():
    trainer = create_trainer(last_sums="true", size="128")
    arguments = trainer.run, trainer.task, trainer.task.build_model()
    assert find_sums(*arguments) is None
    assert not trainer.has_only_last_sums
    assert "too many inputs" in describe_last_sums(*arguments)[0]

"""How steps are timed and compared, and what becomes of numbers that could not be measured."""

from dataclasses import replace
from functools import partial

import pytest
import torch

from benchmarks import inference, train_step
from benchmarks.snn_libraries import __main__ as snn_libraries
from benchmarks.snn_libraries import gradients
from benchmarks.support.common import must
from benchmarks.support.snn import timing
from benchmarks.support.snn.cases import build_case, draw_case
from benchmarks.support.snn.library_neurons import LIBRARY_NEURONS
from benchmarks.support.snn.peers import LIBRARIES, installed_libraries
from benchmarks.support.snn.timing import Timing
from benchmarks.support.snn.twin import PlainNeurons
from neuro_engine.layers import SpikingConv2d
from neuro_engine.neuron import LIF


def test_contestants_take_turns_after_a_warm_up():
    calls = []
    timings = timing.time_in_turns({name: partial(calls.append, name) for name in "ab"}, rounds=3, passes=2)
    assert "".join(calls) == "aabb" + "ab" * 6
    assert [len(t.cpu_s) for t in timings.values()] == [3, 3]


def test_ratio_is_the_median_of_the_rounds():
    assert timing.ratio(Timing([2.0, 9.0, 8.0]), Timing([1.0, 3.0, 1.0])) == 3.0


def test_quartiles_of_one_round_are_that_round():
    assert timing.quartiles([2.0]) == [2.0, 2.0, 2.0]
    assert timing.quartiles([1.0, 2.0, 3.0, 4.0, 5.0]) == [2.0, 3.0, 4.0]


def test_what_could_not_be_measured_is_not_met():
    assert must("a", None, "<=", 1.0) == {"name": "a", "value": None, "op": "<=", "limit": 1.0, "met": False}


def test_the_fastest_form_of_a_peer_counts():
    timings = {"NeuroFed": Timing([1.0]), "twin, eager": Timing([4.0]), "twin, compiled": Timing([3.0])}
    timings["snnTorch, eager"] = Timing([2.0])
    assert train_step.find_lead(timings, "twin") == 3.0
    assert train_step.find_lead(timings, "") == 2.0
    assert train_step.find_lead(timings, "SpikingJelly") is None


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(8))
def test_a_twin_has_the_gradients_of_its_network(seed):
    assert train_step.compare_gradients(draw_case(seed)) <= train_step.MAX_GRADIENT_ERROR


def test_a_twin_with_other_neurons_is_noticed():
    def make_neurons(layer):
        neurons = PlainNeurons(layer)
        neurons.neuron = replace(layer.neuron, leak=0.45)
        return neurons

    assert train_step.compare_gradients(build_case("conv3"), make_neurons) > 100 * train_step.MAX_GRADIENT_ERROR


@pytest.mark.parametrize("library", LIBRARY_NEURONS)
def test_the_neurons_of_a_library_are_ours(library):
    if library not in installed_libraries():
        pytest.skip(f"{library} is not installed")
    error = train_step.compare_gradients(build_case("conv3"), LIBRARY_NEURONS[library])
    assert error <= train_step.MAX_GRADIENT_ERROR


def test_onnx_runtime_predicts_what_the_network_does():
    case = build_case("conv3")
    row = inference.measure_case("conv3", case.network, case.inputs, rounds=1)
    assert row["output_error"] <= 1e-5


def test_memory_is_compared_with_the_leanest():
    rows = [{"net": "a", "contestant": name, "peak_mb": 90.0} for name in LIBRARIES]
    rows[2]["peak_mb"] = 60.0
    assert snn_libraries.memory_must([*rows, {"net": "a", "contestant": str(snn_libraries.WEIGHT), "peak_mb": 15.0}])[
        "met"
    ]
    assert snn_libraries.memory_must(rows[:2])["value"] is None


@pytest.mark.parametrize("norm", ["weight", "batch", "none"])
def test_gradients_of_a_layer_agree_with_float64(norm):
    torch.manual_seed(0)
    layer = SpikingConv2d(3, 8, 3, padding=1, norm=norm)
    errors = gradients.layer_errors(layer, (torch.rand(4, 2, 3, 6, 6) < 0.3).float())
    assert {"input", "weight"} < errors.keys()
    assert max(errors.values()) <= 1e-5


def test_a_wrong_gradient_is_seen():
    torch.manual_seed(0)
    layer = SpikingConv2d(3, 8, 3, padding=1)
    layer.register_full_backward_hook(lambda module, grads, _: (grads[0] * 1.001,))
    errors = gradients.layer_errors(layer, (torch.rand(4, 2, 3, 6, 6) < 0.3).float())
    assert errors["input"] == pytest.approx(1e-3, rel=0.01)


def test_the_reference_refuses_a_neuron_that_it_does_not_know():
    layer = SpikingConv2d(3, 8, 3, padding=1, neuron=LIF(reset="soft"))
    with pytest.raises(AssertionError):
        gradients.layer_errors(layer, torch.rand(2, 1, 3, 6, 6))

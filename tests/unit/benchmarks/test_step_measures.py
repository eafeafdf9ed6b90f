"""How steps are timed and compared, and what becomes of numbers that could not be measured."""

from dataclasses import replace
from functools import partial

import pytest
from support.results import must

from benchmarks import train_step
from benchmarks.inference import networks, runtimes
from benchmarks.support.builds import list_levels
from benchmarks.support.snn import timing
from benchmarks.support.snn.cases import build_case, draw_case
from benchmarks.support.snn.library_neurons import LIBRARY_NEURONS
from benchmarks.support.snn.peers import installed_libraries
from benchmarks.support.snn.timing import Timing
from benchmarks.support.snn.twin import PlainNeurons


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


@pytest.mark.slow
def test_a_twin_with_other_neurons_is_noticed():
    def make_neurons(layer):
        neurons = PlainNeurons(layer)
        neurons.neuron = replace(layer.neuron, leak=0.45)
        return neurons

    assert train_step.compare_gradients(build_case("conv3"), make_neurons) > 100 * train_step.MAX_GRADIENT_ERROR


@pytest.mark.slow
@pytest.mark.parametrize("library", LIBRARY_NEURONS)
def test_the_neurons_of_a_library_are_ours(library):
    if library not in installed_libraries():
        pytest.skip(f"{library} is not installed")
    error = train_step.compare_gradients(build_case("conv3"), LIBRARY_NEURONS[library])
    assert error <= train_step.MAX_GRADIENT_ERROR


@pytest.mark.slow
def test_the_runtimes_predict_what_the_network_does(tmp_path):
    pytest.importorskip("openvino", reason="needs `make .venv/runtimes/installed`")
    case = build_case("conv3")
    rows = networks.measure_twin(list_levels()[0], case.network, case.inputs, tmp_path)
    errors = [row["output_error"] for row in rows if row["contestant"].endswith("float32")]
    assert len(errors) == 2
    assert max(errors) <= 1e-5


def test_the_strongest_peer_is_the_fastest_that_keeps_the_quality():
    seconds = {runtimes.OURS: 1.0, "exact": 3.0, "close": 2.0, "coarse": 0.5}
    timings = {name: Timing([spent_s], [spent_s]) for name, spent_s in seconds.items()}
    qualities = {"exact": {"error": 0}, "close": {"error": 1}, "coarse": {"error": 9}}
    rows = runtimes.compare(timings, qualities, lambda row: row["error"] < 5)
    assert [(row["contestant"], row["our_speed"]) for row in rows if row.get("is_strongest")] == [("close", 2.0)]

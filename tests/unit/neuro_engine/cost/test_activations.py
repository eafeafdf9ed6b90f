"""Which activations stay in the state buffers, computed by hand."""

from pathlib import Path

import pytest

import neuro_engine
from neuro_engine.chip import Chip, available, stream_activations
from neuro_engine.cost import Component, cost, list_loads
from neuro_engine.cost.cycles import describe_step
from neuro_engine.cost.networks.shape import NetworkShape
from neuro_engine.cost.synthetic import synthetic_trace
from neuro_engine.geometry import Geometry
from neuro_engine.mapping import MappingSetup
from neuro_engine.schedule import schedule
from neuro_engine.studies.claims import NetworkCase, dram_points
from neuro_engine.studies.profile import profile
from neuro_engine.trace import Engine, TensorClass

CHIP = Chip.load("single_core").override({"dram.burst_bytes": 1})
LAYERS = {"a": Geometry(64, 256), "b": Geometry(256, 128), "out": Geometry(128, 8)}
A, B, OUT = 8 + 544, 32 + 272, 16 + 17
"""Bytes of a sample: the input's bitmap, and a gradient of 17 bits for each neuron."""
BATCH = 8


def build_shape(norm="weight", frozen=()):
    return NetworkShape("chain", LAYERS, norm, frozenset(), frozenset({"out"}), frozen=frozenset(frozen))


def profile_with(size, shape=None):
    return profile(shape or build_shape(), CHIP.override({"memory.state_buffer_bytes": size}), BATCH)


@pytest.mark.parametrize(
    ("size", "kept"), [(2 * OUT + 544, ("out",)), (2 * (B + OUT) + 544, ("b", "out")), (2 * (A + B + OUT), (*LAYERS,))]
)
def test_a_layer_stays_if_two_samples_fit_beside_the_gradient_of_the_others(size, kept):
    assert profile_with(size).kept_layers == kept
    assert profile_with(size - 1).kept_layers == kept[1:]


def test_with_a_batch_norm_the_whole_batch_and_its_currents_must_fit():
    size = BATCH * (A + B + OUT + 2 * (256 + 128))
    assert profile_with(size, build_shape("batch")).schedule.buffer_peaks == (size,)
    assert profile_with(size - 1, build_shape("batch")).kept_layers == ("b", "out")


def test_without_bp_a_map_must_fit_beside_the_next_one():
    assert profile_with(32 + 16, build_shape(frozen=LAYERS)).kept_layers == ("b", "out")
    assert profile_with(32 + 15, build_shape(frozen=LAYERS)).kept_layers == ("out",)


def test_a_map_from_a_layer_that_is_not_kept_is_written_and_read_once():
    layers = profile_with(2 * (B + OUT) + 544).cost.layers
    assert layers["a", Engine.FP].dram_writes[TensorClass.SPIKES] == BATCH * 32
    assert [layers["b", engine].dram_bytes for engine in (Engine.FP, Engine.BP, Engine.WG)] == [BATCH * 32, 0, 0]


def test_input_output_and_optimizer_still_use_dram_and_the_rest_pays_for_sram():
    trace = synthetic_trace(build_shape(), batch=BATCH)
    kept, streamed = cost(trace, CHIP), cost(trace, stream_activations(CHIP))
    assert kept.dram_bytes == {
        TensorClass.SPIKES: BATCH * 8,
        TensorClass.MEMBRANE: BATCH * 16,
        TensorClass.OPTIMIZER: streamed.dram_bytes[TensorClass.OPTIMIZER],
    }
    added_j = kept.energy_by_component_j[Component.SRAM] - streamed.energy_by_component_j[Component.SRAM]
    bits = 8 * (streamed.dram_total_bytes - kept.dram_total_bytes)
    assert 1e12 * added_j == pytest.approx(bits * CHIP.energy.sram_32kb_pj_per_bit)


def test_the_schedule_counts_the_samples_in_flight_whatever_the_plan_allows():
    size = 2 * (A + B + OUT)
    step = profile_with(size)
    assert size / 2 < max(step.schedule.buffer_peaks) <= size
    whole_batch = describe_step(list_loads(step.cost.layers), step.trace, step.chip)
    assert schedule(whole_batch, step.mapping, MappingSetup.of(step.chip, 1)).buffer_peaks == (BATCH * size // 2,)


def test_the_papers_chips_and_a_whole_file_without_the_key_stream(tmp_path):
    streaming = {name for name in available() if Chip.load(name).policy.activations == "stream"}
    assert streaming == {"core32_28nm", "vcu128", "vcu128_x5"}
    text = (Path(neuro_engine.__file__).parent / "chips/core20_28nm.toml").read_text()
    (tmp_path / "old.toml").write_text(text.replace("\nactivations =", "\n# "))
    assert Chip.load(tmp_path / "old.toml") == stream_activations(Chip.load("core20_28nm"))


def test_the_saving_over_a_gpu_keeps_no_activations():
    case = NetworkCase(build_shape(), BATCH)
    assert dram_points(CHIP, case) == dram_points(stream_activations(CHIP), case)

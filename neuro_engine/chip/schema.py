"""The keys of a chip file: one dataclass per group, one field per key. The field names contain the units.

A number must be positive unless the field's metadata has other limits. A `StrEnum` must be one of its members.
A file may leave out a key whose field has a default.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import StrEnum

from neuro_engine.chip.technology import MAX_NODE_NM, MIN_NODE_NM
from neuro_engine.trace import Engine


class Kind(StrEnum):
    """How the chip is built."""

    ASIC = "asic"
    FPGA = "fpga"


class Engines(StrEnum):
    """Whether FP, BP and WG of a core have arrays of their own."""

    PARALLEL = "parallel"
    """Each has its own array, and they work at the same time."""
    SHARED = "shared"
    """They take turns on one array. Give its size for each of them."""


class Dataflow(StrEnum):
    """Which operand of a matrix product (m x k) by (k x n) stays in the lanes. The other one moves through them."""

    OUTPUT_STATIONARY = "output_stationary"
    """The sums stay: currents in FP, errors in BP, weight gradients in WG."""
    WEIGHT_STATIONARY = "weight_stationary"
    """The k x n operand stays: weights in FP and BP, inputs in WG."""
    INPUT_STATIONARY = "input_stationary"
    """The m x k operand stays: inputs in FP, gradients of the current in BP and WG."""


class Feed(StrEnum):
    """How operands reach the lanes."""

    BROADCAST = "broadcast"
    """To all lanes of a row or column at once."""
    SYSTOLIC = "systolic"
    """From lane to lane, one cycle each. Every tile therefore needs cycles to fill and to drain."""


class Convolution(StrEnum):
    """How an array computes a convolution."""

    IM2COL = "im2col"
    """As one matrix product, in which channels and kernel positions share the lanes."""
    DIRECT = "direct"
    """One kernel position after the other, with only channels in the lanes. A layer with few channels leaves lanes
    idle. BP of a strided layer also passes over the zeros between its gradients."""


class Mode(StrEnum):
    """What an array does with an operand that is zero."""

    DENSE = "dense"
    """It computes as with any other value."""
    GATE = "gate"
    """It saves the energy of the arithmetic, but neither the cycle nor the read of the operand."""
    SKIP = "skip"
    """It saves the energy of the arithmetic and the cycle."""


class Arithmetic(StrEnum):
    """What the lanes of the FP or WG array can do."""

    MULTIPLY = "multiply"
    """They multiply and add, so they take any input in one pass."""
    ADD = "add"
    """They only select and add. Numbers of spikes take one pass for each bit (`neuro_engine.cost.bit_planes`)."""


class Grouping(StrEnum):
    """When the lanes of an array that skips zeros continue with their next operands."""

    IDEAL = "ideal"
    """Each lane continues at once. No lane is idle while operations are left."""
    LOCKSTEP = "lockstep"
    """All lanes continue together after each word. The slowest lane sets the time."""


class MembranePolicy(StrEnum):
    """What FP stores of a spiking layer's membrane for BP."""

    STORE16 = "store16"
    """The membrane, 16 bits."""
    MASK8 = "mask8"
    """The surrogate gradient and the spike as one 8-bit code."""
    MASK1 = "mask1"
    """1 bit: whether the surrogate gradient is zero. For rectangular surrogates only. BP also reads the spikes."""
    RECOMPUTE = "recompute"
    """Nothing. FP runs a second time before BP."""


class WeightPolicy(StrEnum):
    """Where weights and their gradients are stored while a batch runs."""

    STREAM = "stream"
    """In DRAM. Each engine reads or writes those of a layer once per batch."""
    RESIDENT = "resident"
    """In the buffers of the cores if those of the whole network fit there, else as with `stream`."""


class ActivationPolicy(StrEnum):
    """Where inputs, spikes, membranes, currents and their gradients are stored while a batch runs."""

    STREAM = "stream"
    """In DRAM. Only the feature maps of a prediction stay on the chip, each if it alone fits the input buffers."""
    RESIDENT = "resident"
    """In the state buffers, for as many layers as fit (`neuro_engine.cost.activations`)."""


@dataclass(frozen=True, slots=True)
class Technology:
    """The chip's technology. All energies, except that of DRAM, are for this node and voltage."""

    kind: Kind
    node_nm: float = field(metadata={"at_least": MIN_NODE_NM, "at_most": MAX_NODE_NM})
    voltage_v: float = field(metadata={"at_least": 0.5, "at_most": 1.2})


@dataclass(frozen=True, slots=True)
class Clock:
    """The clock of all cores."""

    frequency_hz: float


@dataclass(frozen=True, slots=True)
class Cores:
    """Number of cores, and whether their engines share an array."""

    count: int
    engines: Engines


@dataclass(frozen=True, slots=True)
class Lanes:
    """Operations that a core starts in one cycle: rows x columns of each array, neurons, and weights of the optimizer.

    `accumulators` is the number of sums that a lane of an output-stationary array holds: one per time step that uses
    the same weight.
    """

    fp_rows: int
    fp_columns: int
    bp_rows: int
    bp_columns: int
    wg_rows: int
    wg_columns: int
    accumulators: int
    neuron: int
    update: int
    fp_arithmetic: Arithmetic = Arithmetic.MULTIPLY
    wg_arithmetic: Arithmetic = Arithmetic.MULTIPLY

    def only_adds(self, engine: Engine) -> bool:
        """Whether the engine's array has no multipliers."""
        return {Engine.FP: self.fp_arithmetic, Engine.WG: self.wg_arithmetic}.get(engine) is Arithmetic.ADD

    def array(self, engine: Engine) -> tuple[int, int]:
        """Rows and columns of the array of FP, BP or WG.

        Raises:
            KeyError: for UPDATE, which has no array.
        """
        return {
            Engine.FP: (self.fp_rows, self.fp_columns),
            Engine.BP: (self.bp_rows, self.bp_columns),
            Engine.WG: (self.wg_rows, self.wg_columns),
        }[engine]


@dataclass(frozen=True, slots=True)
class Dataflows:
    """The dataflow of each array, and how its operands arrive."""

    fp: Dataflow
    bp: Dataflow
    wg: Dataflow
    feed: Feed
    convolution: Convolution = Convolution.IM2COL

    def of(self, engine: Engine) -> Dataflow:
        """The dataflow of FP, BP or WG.

        Raises:
            KeyError: for UPDATE, which has no array.
        """
        return {Engine.FP: self.fp, Engine.BP: self.bp, Engine.WG: self.wg}[engine]


@dataclass(frozen=True, slots=True)
class Skipping:
    """What each array does with zeros. `neuro_engine.cost.rows` explains words, queue and empty words."""

    fp: Mode
    bp: Mode
    wg: Mode
    lanes: Grouping
    word_bits: int = field(metadata={"at_least": 1, "at_most": 512})
    queue_depth: int = field(metadata={"at_least": 0})
    empty_word_cycles: int = field(metadata={"at_least": 1, "at_most": 2})

    def of(self, engine: Engine) -> Mode:
        """The mode of FP, BP or WG.

        Raises:
            KeyError: for UPDATE, which has no array.
        """
        return {Engine.FP: self.fp, Engine.BP: self.bp, Engine.WG: self.wg}[engine]


@dataclass(frozen=True, slots=True)
class Memory:
    """Word sizes, and the sizes of the buffers of one core. The buffers are built of banks."""

    word_bits: int
    accumulator_bits: int
    weight_buffer_bytes: int
    weight_gradient_buffer_bytes: int
    spike_in_buffer_bytes: int
    state_buffer_bytes: int
    bank_bytes: int


@dataclass(frozen=True, slots=True)
class Noc:
    """The network on chip: a mesh between the cores. If it has fewer nodes than cores, several cores share a node.

    Its cycles are those of the routers' clock, `frequency_hz`. With 0 the routers use the clock of the cores.
    """

    rows: int
    columns: int
    flit_bits: int
    flits_per_cycle: float
    hop_cycles: float
    frequency_hz: float = field(default=0.0, metadata={"at_least": 0})

    def speed(self, cores: Clock) -> float:
        """Cycles of the routers in one cycle of the cores."""
        return self.frequency_hz / cores.frequency_hz if self.frequency_hz else 1.0


@dataclass(frozen=True, slots=True)
class Dram:
    """The DRAM that all cores share. `efficiency` is the fraction of the peak bandwidth that is reached."""

    bandwidth_bytes_per_s: float
    efficiency: float = field(metadata={"at_most": 1})
    burst_bytes: int


@dataclass(frozen=True, slots=True)
class Link:
    """The link between the board and the aggregator, in each direction. It is not part of the cost of a trace."""

    bandwidth_bytes_per_s: float
    energy_pj_per_bit: float


@dataclass(frozen=True, slots=True)
class Policy:
    """What is stored in DRAM."""

    membrane: MembranePolicy
    weights: WeightPolicy
    activations: ActivationPolicy = ActivationPolicy.STREAM


@dataclass(frozen=True, slots=True)
class Energy:
    """Energy of one operation, or of moving one bit. The energy of SRAM depends on the size of the array."""

    fp16_add_pj: float
    fp16_multiply_pj: float
    fp32_add_pj: float
    fp32_multiply_pj: float
    register_pj_per_bit: float
    sram_8kb_pj_per_bit: float
    sram_32kb_pj_per_bit: float
    sram_1mb_pj_per_bit: float
    noc_pj_per_bit_hop: float
    dram_pj_per_bit: float


@dataclass(frozen=True, slots=True)
class Neuron:
    """Work for one neuron in one time step, in FP and in BP: FP16 operations, and state bits to and from SRAM."""

    fp_multiplies: int
    fp_adds: int
    fp_state_bits: int
    bp_multiplies: int
    bp_adds: int
    bp_state_bits: int


@dataclass(frozen=True, slots=True)
class Update:
    """FP32 operations for one weight in one optimizer step."""

    multiplies: int
    adds: int


@dataclass(frozen=True, slots=True)
class Overhead:
    """Control as a fraction of the core's dynamic energy, and leakage as a fraction of both together."""

    control_fraction: float = field(metadata={"at_least": 0})
    leakage_fraction: float = field(metadata={"at_least": 0})

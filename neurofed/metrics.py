"""Names of the metrics that workers and the aggregator report, and how to read structured ones.

A worker's reply is a flat table of numbers (one Flower `MetricRecord`), so that any Flower runtime can carry it.
Structured metrics have the names of their parts in their own name, separated by `/`.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

NUM_EXAMPLES = "num-examples"
"""Examples trained on: the update's weight (Flower's own name)."""
STEPS = "steps"
"""Training steps done."""
REPEATED_STEPS, SKIPPED_STEPS = "repeated-steps", "skipped-steps"
"""Of these, the steps that were repeated with a smaller loss scale, and those that changed no weight because their
gradients stayed not finite. Zeros are left out. Counted."""
LOSS = "loss"
"""Mean training or test loss."""
TRAIN_LOSS = "train_loss"
"""The mean training loss for Flower's strategies, under their name for it."""
ACCURACY = "accuracy"
"""Fraction of examples that are classified correctly."""
BALANCED_ACCURACY = "balanced-accuracy"
"""Mean recall of the classes that have test examples."""
REFERENCES = BICUBIC, SHIPPED, PRETRAINED = "bicubic", "shipped", "pretrained"
"""`SCORE/REFERENCE`: the score of a method that needs no run, on the same examples. It is shown beside the score."""
SUMS = "sums"
"""`sums/NAME`: counts from which the accuracy's interval follows, see `neurofed.scoring.scores.GroupSums`."""
CONFUSION = "confusion"
"""`confusion/TRUE/PREDICTED`: number of test examples, by the indices of two classes. `all` in place of an index gives
the sum of a row or column. Zeros are left out."""
PAIRED = "paired"
"""`paired/SCORE/MODEL`: four sums that compare two models example by example, see `neurofed.scoring.paired`."""
KNOWN_GROUPS = "compared/known-groups"
"""1 if the examples of a comparison are of groups that also train, such as a worker's only person."""
CIDER = "cider"
"""CIDEr-D of captions, from 0 to 10. Measured."""
CONSTANT_CIDER, DIFFERENT_CAPTIONS = "detail/constant-cider", "detail/different-captions"
"""CIDEr-D if all test videos get the same caption, and the number of different captions that the model writes."""
TEXTURE = "texture-db"
"""How well an enlarged image has the strength of the original's fine detail, in dB. Higher is better. Measured."""
CLIP_S = "video/clip-s"
"""Median length of the held-out videos in seconds, which is the window of a timeline. Measured."""
SPIKE_RATE = "spike-rate"
"""Fraction of neuron-steps that fired, over all layers; `spike-rate/LAYER` for one. Measured."""
GRADIENT_DENSITY = "gradient-density"
"""`gradient-density/LAYER`: fraction of current gradients that are not zero. Measured."""
STEP = "step"
"""`step/NAME`: the network's shape and densities in some rounds, see `neuro_engine.studies.measured_step`."""
OPS_DENSE = "ops-dense"
"""`ops-dense/ENGINE`: synaptic operations without skipping zeros. Counted."""
OPS_EXECUTED = "ops-executed"
"""`ops-executed/ENGINE`: synaptic operations whose spike, input or gradient is not 0. Counted."""
ENERGY_J = "energy-j"
"""Energy of the emulated chip and its DRAM in joules; `energy-j/ENGINE/COMPONENT` for a part. Modelled."""
DRAM_BYTES = "dram-bytes"
"""DRAM traffic in bytes; `dram-bytes/TENSOR_CLASS` for a part. Modelled."""
CYCLES = "cycles"
"""Clock cycles of the emulated chip; `cycles/ENGINE` for one engine's busy cycles. Modelled."""
CHIP_S = "chip-s"
"""Time the emulated chip would take, in seconds. Modelled."""
CORE_BUSY = "core-busy"
"""`core-busy/NN`: fraction of `cycles` in which core NN's busiest engine had work, from `core-busy/00`. Modelled."""
ENGINES = ("fp", "bp", "wg", "update")
"""The engines of a core, as they are named in structured numbers."""
BACKBONE = "backbone"
"""Stands in place of an engine for the passes of a frozen backbone, which the FP engine does."""
COST_PARTS = (*ENGINES, BACKBONE)
"""The first parts of the structured costs."""
BACKBONE_EXAMPLES = "backbone-examples"
"""Examples whose pass through a frozen backbone is in the cost of this round. Counted."""
BACKBONE_J, BACKBONE_S = "backbone-j", "backbone-s"
BACKBONE_SHARES = {ENERGY_J: BACKBONE_J, CHIP_S: BACKBONE_S}
"""The names of those passes' shares, by the name of the total. Modelled."""
HOST_MACS = "host-macs"
"""`host-macs/PASS`: multiply-accumulates on the host for one example, which the chip's cost does not have. Counted."""
HOST_FLOW_PIXELS = "host-flow-pixels"
"""Pixels of one video whose optical flow the host computes. Counted."""
LINK_BYTES_PER_S = "link-bytes-per-s"
"""Bandwidth of the emulated board's link to the aggregator. From the chip's description."""
LINK_PJ_PER_BIT = "link-pj-per-bit"
"""Energy of the emulated board's link per bit sent or received, in pJ. From the chip's description."""
TRAIN_S = "train-s"
"""Time the host took to train, in seconds. Measured."""
STALENESS = "staleness"
"""How many rounds late the updates of a round were, on average."""
STRATEGY = "strategy"
"""`strategy/NAME`: a metric that one of Flower's strategies has aggregated."""

OWN = "own"
"""Private data of a worker. `own/examples` and `own/held-out`: number of examples. `own/unreadable` and
`own/other-classes`: number of examples left out. `own/list`: identifies the list of files of a round."""
OWN_LIST = f"{OWN}/list"
SET_EXAMPLES = "set-examples"
"""Number of examples in the whole training set, of which each worker has a part."""
OUTDATED_WORKERS = "outdated-workers"
"""Number of a relay's workers whose version cannot honour an option of the run."""
MISSING_WORKERS = "missing-workers"
"""Number of a relay's workers that have had a partition, but have no update in this round. Zero is left out."""
BURST = "burst"
"""A worker's score on the old and the new examples of a burst: `burst/old`, `burst/old/examples`, and so on."""
VALIDATION = "validation"
"""`validation/METRIC`: measured on the aggregator's validation data."""
WORKERS = "workers"
"""`workers/METRIC`: mean over the workers, each measured on its held-out examples. `workers/METRIC/least` and
`workers/METRIC/most`: the lowest and the highest value."""

PRIVACY = "privacy"
EPSILON = f"{PRIVACY}/epsilon"
"""Epsilon of all rounds so far of a private run, at `privacy/delta`. Computed from the noise."""
DELTA = f"{PRIVACY}/delta"
"""Probability that epsilon does not hold, in a private run."""
GROUPS = f"{PRIVACY}/groups"
"""1 if `--privacy dp-examples` protects groups of examples, because a folder has them; else 0."""
CLIP = f"{PRIVACY}/clip"
"""Norm to which the next round of a private run clips its updates. If adaptive, this value is noisy, too."""


def complete_for_flower(metrics: Mapping[str, Any], loss_key: str = TRAIN_LOSS) -> dict[str, Any]:
    """The metrics of an update for Flower's strategies, which need the same names from all clients."""
    return {loss_key: metrics[LOSS], REPEATED_STEPS: 0, SKIPPED_STEPS: 0, **metrics}


def subtract_backbone(metrics: Mapping[str, Any]) -> dict[str, Any]:
    """The metrics with the energy and time that a next round would need again. Values that are no numbers stay."""
    rest = dict(metrics)
    for total, share in BACKBONE_SHARES.items():
        if isinstance(rest.get(total), float) and isinstance(rest.get(share), float):
            rest[total] -= rest.pop(share)
    return rest


def parts(metrics: Mapping[str, float], name: str) -> dict[str, float]:
    """The parts of a structured metric: `parts({'a/x': 1, 'a/y/z': 2}, 'a') == {'x': 1, 'y/z': 2}`."""
    prefix = name + "/"
    return {k[len(prefix) :]: v for k, v in metrics.items() if k.startswith(prefix)}


def omit_burst_scores(scores: Mapping[str, float]) -> dict[str, float]:
    """A worker's scores without those by group, which only the comparison of a burst uses."""
    return {name: score for name, score in scores.items() if not name.startswith(f"{BURST}/")}

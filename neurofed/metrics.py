"""Names of the metrics that workers and the aggregator report, and how to read structured ones.

A worker's reply is a flat table of numbers (one Flower `MetricRecord`), so that any Flower runtime can carry it.
Structured metrics have the names of their parts in their own name, separated by `/`.

`make docs` lists each name whose docstring ends with its provenance: "Measured.", "Counted." or "Modelled.".
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

NUM_EXAMPLES = "num-examples"
"""Examples trained on: the update's weight (Flower's own name). Counted."""
STEPS = "steps"
"""Training steps done. Counted."""
REPEATED_STEPS, SKIPPED_STEPS = "repeated-steps", "skipped-steps"
"""Steps that overflowed float16 and were repeated with a smaller loss scale, and steps that changed no weight because
their gradients stayed not finite. The cost includes every attempt. Zeros are left out. Counted."""
ESTIMATED_STEPS = "estimated-steps"
"""Steps that the meter did not watch, and that have the counts of a step near them. Zero is left out. Counted."""
LOSS = "loss"
"""Mean loss of a worker's training, or of the global model on the test set. Measured."""
TRAIN_LOSS = "train_loss"
"""The mean training loss for Flower's strategies, under their name for it. Measured."""
ACCURACY = "accuracy"
"""Fraction of correct predictions of the global model, on the test set or the workers' held-out examples. Measured."""
BALANCED_ACCURACY = "balanced-accuracy"
"""Mean recall of the classes that have test examples. Measured."""
REFERENCES = BICUBIC, SHIPPED, PRETRAINED = "bicubic", "shipped", "pretrained"
"""`SCORE/REFERENCE`: the score of a method that needs no run, on the same examples. It is shown beside the score."""
SUMS = "sums"
"""`sums/NAME`: counts from which the accuracy's interval follows, see `neurofed.scoring.scores.GroupSums`. Measured."""
CONFUSION = "confusion"
"""`confusion/TRUE/PREDICTED`: number of test examples, by the indices of two classes. `all` in place of an index gives
the sum of a row or column. Zeros are left out. Measured."""
PAIRED = "paired"
"""`paired/SCORE/MODEL`: four sums that compare two models example by example, see `neurofed.scoring.paired`.
Measured."""
KNOWN_GROUPS = "compared/known-groups"
"""1 if the examples of a comparison are of groups that also train, such as a worker's only person. Counted."""
CIDER = "cider"
"""CIDEr-D of captions, from 0 to 10. Measured."""
CONSTANT_CIDER, DIFFERENT_CAPTIONS = "detail/constant-cider", "detail/different-captions"
"""CIDEr-D if all test videos get the same caption, and the number of different captions that the model writes.
Measured."""
UNKNOWN_WORDS = "detail/unknown-words"
"""Fraction of the words in the workers' private captions that are not in the federation's vocabulary. Counted."""
CAPTIONED_CLIPS = "detail/captioned-clips"
"""Number of the workers' training clips in the feature statistics of a captioning model. Counted."""
TEXTURE = "texture-db"
"""How well an enlarged image has the strength of the original's fine detail, in dB. Higher is better. Measured."""
SIMULATED_INPUTS = "detail/simulated-inputs"
"""Share of a user's test images whose small version the run has made itself. Zero is left out. Counted."""
CLIP_S = "video/clip-s"
"""Median length of the held-out videos in seconds, which is the window of a timeline. Measured."""
SPIKE_RATE = "spike-rate"
"""Fraction of neuron-steps that fired, over all layers; `spike-rate/LAYER` for one. Measured."""
GRADIENT_DENSITY = "gradient-density"
"""`gradient-density/LAYER`: fraction of current gradients that are not zero. Measured."""
STEP = "step"
"""`step/NAME`: the shape and densities of the mean training step in some rounds, see
`neuro_engine.studies.measured_step`. The log has only the mean over the workers. Measured."""
OPS_DENSE = "ops-dense"
"""`ops-dense/ENGINE`: synaptic operations without skipping zeros. Counted."""
OPS_EXECUTED = "ops-executed"
"""`ops-executed/ENGINE`: synaptic operations whose spike, input or gradient is not 0. The chip does not skip
weights that are 0. Counted."""
ENERGY_J = "energy-j"
"""Energy of the emulated chip and its DRAM in joules; `energy-j/ENGINE/COMPONENT` for a part. Modelled."""
DRAM_BYTES = "dram-bytes"
"""DRAM traffic in bytes; `dram-bytes/TENSOR_CLASS` for a part. Modelled."""
CYCLES = "cycles"
"""Clock cycles of the whole chip. `cycles/ENGINE` has one engine's busy cycles, summed over the cores, so these parts
do not add up to `cycles`. Modelled."""
CHIP_S = "chip-s"
"""Time the emulated chip would take, in seconds: `cycles` at its clock. Modelled."""
CORE_BUSY = "core-busy"
"""`core-busy/NN`: fraction of `cycles` in which core NN's busiest engine or the update had work, from `core-busy/00`.
Modelled."""
ENGINES = ("fp", "bp", "wg", "update")
"""The engines of a core, as they are named in structured numbers."""
BACKBONE = "backbone"
"""Stands in place of an engine for the passes of a frozen backbone, which the FP engine does."""
COST_PARTS = (*ENGINES, BACKBONE)
"""The first parts of the structured costs."""
BACKBONE_EXAMPLES = "backbone-examples"
"""Examples whose pass through a frozen backbone is in the cost of this round. Counted."""
BACKBONE_J, BACKBONE_S = "backbone-j", "backbone-s"
"""The shares of a frozen backbone in `energy-j` and `chip-s`. Modelled."""
BACKBONE_SHARES = {ENERGY_J: BACKBONE_J, CHIP_S: BACKBONE_S}
"""The names of those shares, by the name of the total."""
HOST_MACS = "host-macs"
"""`host-macs/PASS`: multiply-accumulates on the host for one example, which the chip's cost does not have. Counted."""
HOST_FLOW_PIXELS = "host-flow-pixels"
"""Pixels of one video whose optical flow the host computes. Counted."""
LINK_BYTES_PER_S = "link-bytes-per-s"
"""Speed of the link to the aggregator, in each direction: the chip's `link.bandwidth_bytes_per_s`. Modelled."""
LINK_PJ_PER_BIT = "link-pj-per-bit"
"""Energy of that link for a bit in either direction: the chip's `link.energy_pj_per_bit`. Modelled."""
TRAIN_S = "train-s"
"""Time the host took to train, in seconds. Measured."""
STALENESS = "staleness"
"""How many rounds late the updates of a round were, on average. It is missing if none was late. Counted."""
STRATEGY = "strategy"
"""`strategy/NAME`: a metric that one of Flower's strategies has aggregated. Measured."""

OWN = "own"
"""`own/examples` and `own/held-out`: a worker's local examples for training and for evaluation. `own/unreadable`
and `own/other-classes`: those left out, because they cannot be read or the run lacks their class. Counted."""
OWN_LIST = f"{OWN}/list"
"""A number that changes when the worker's list of files changes. It reveals nothing else. Counted."""
SET_EXAMPLES = "set-examples"
"""Number of examples in the whole training set, of which each worker has a part. Counted."""
OUTDATED_WORKERS = "outdated-workers"
"""Number of a relay's workers whose version cannot honour an option of the run. Counted."""
CHANGED_ROUND = "examples-changed-round"
"""The round from which an upgraded worker has other examples in a stored run. Zero is left out. Counted."""
MISSING_STATES = "missing-states"
"""1 if a worker has lost its state of the run. A relay reports the sum. Zero is left out. Counted."""
MISSING_WORKERS = "missing-workers"
"""Number of a relay's workers that have had a partition, but no update in this round. Zero is left out. Counted."""
BURST = "burst"
"""`burst/old`, `burst/old/examples`, and so on: a worker's score on the old and the new examples of a training cycle.
Measured."""
VALIDATION = "validation"
"""`validation/METRIC`: a metric on the aggregator's validation data. Measured."""
WORKERS = "workers"
"""`workers/METRIC`: mean over the workers' held-out examples, weighted by their number. `workers/METRIC/least` and
`workers/METRIC/most`: the lowest and the highest value among the workers. Measured."""

PRIVACY = "privacy"
EPSILON = f"{PRIVACY}/epsilon"
"""Epsilon of all rounds so far of a private run, at `privacy/delta`. It is computed from the noise. Modelled."""
DELTA = f"{PRIVACY}/delta"
"""Probability that epsilon does not hold, in a private run. Modelled."""
GROUPS = f"{PRIVACY}/groups"
"""1 if `--privacy dp-examples` protects groups of examples, because a folder has them; else 0. Counted."""
CLIP = f"{PRIVACY}/clip"
"""Norm to which the next round of a private run clips its updates. If adaptive, this value is noisy, too. Counted."""


def complete_for_flower(metrics: Mapping[str, Any], loss_key: str = TRAIN_LOSS) -> dict[str, Any]:
    """The metrics of an update for Flower's strategies, which need the same names from all clients."""
    return {loss_key: metrics[LOSS], REPEATED_STEPS: 0, SKIPPED_STEPS: 0, ESTIMATED_STEPS: 0, **metrics}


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

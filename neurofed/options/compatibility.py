"""Which options of a run work together. Any two do, unless `CONFLICTS` has a row for them.

A row either refuses the run, or adds a note to it. A note is for options that give a right result, but not the one that
their user is likely to expect. `tests/property/test_option_pairs.py` trains with all other pairs.
A workload has its own rows in `Plugin.conflicts`.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final, Literal

from neurofed.errors import ConfigError
from neurofed.options.standing import is_standing
from neurofed.v1.control_pb2 import RunSpec

MEAN_RULES: Final = ("fedavg", "fedprox", "fedavgm", "fedadam", "fedyogi", "fedadagrad")
"""Aggregation rules that use only the mean of the updates."""
_COMPARING_RULES: Final = ("median", "trimmed-mean", "geometric-median", "krum", "multi-krum", "bulyan")
ADAPTIVE_RULES: Final = ("fedadam", "fedyogi", "fedadagrad")
OBJECT_PREFIXES = OWN_PREFIX, FLOWER_PREFIX = "own:", "flower:"
"""A strategy that is an object has one of these before the name of its class."""
DEFAULT_MAX_STALENESS: Final = 20
EXAMPLE_PRIVACY, EXAMPLE_PRIVACY_ROUNDS = "dp-examples", 40
"""The value of `--privacy` that protects single examples, and its default number of rounds."""
_UNUSED_SETTINGS: Final = (
    "optimizer",
    "lr",
    "momentum",
    "weight_decay",
    "batch_size",
    "local_epochs",
    "precision",
    "start",
)
"""With the settings that begin with `lr_`, those of a workload that this privacy does not use."""


@dataclass(frozen=True, slots=True)
class RunSetup:
    """What decides on conflicts besides the options. The defaults cause none, for callers that do not know yet.

    Attributes:
        engine: what carries out the run: NeuroFed's aggregator, `neurofed simulate`, or one of Flower's engines.
        test_data: whether the aggregator has test data for the run.
        takes_turns: whether the codec lets each worker send other elements.
        threshold: the fewest workers that secure aggregation needs.
        baselines: whether each worker is also trained alone, and one model on all data.
        has_classes: whether the workload takes its classes from the workers' folders.
        learns_classes: whether the run would get names of classes from the workers.
        has_strategy_object: whether this process has the object that the run's strategy names.
    """

    engine: Literal["fleet", "simulation", "flower"] = "fleet"
    test_data: bool = True
    takes_turns: bool = False
    threshold: int = 0
    baselines: bool = False
    has_classes: bool = True
    learns_classes: bool = False
    has_strategy_object: bool = False


@dataclass(frozen=True, slots=True)
class Conflict:
    """Options that do not work together.

    Attributes:
        applies: whether a run has the conflict.
        text: the message, as a format string with the fields `run` and `setup`.
        refused: whether the run is refused. Otherwise the text is a note in the run.
    """

    applies: Callable[[RunSpec, RunSetup], object]
    text: str
    refused: bool = True


def _is_private(run: RunSpec) -> bool:
    return run.privacy not in ("", "none")


def is_masked(run: RunSpec) -> bool:
    """Whether a run uses secure aggregation."""
    return run.privacy == "secure-aggregation"


def adds_noise(run: RunSpec) -> bool:
    """Whether a run has differential privacy, for workers or for examples."""
    return _is_private(run) and not is_masked(run)


def protects_examples(run: RunSpec) -> bool:
    """Whether a run has differential privacy for single examples."""
    return run.privacy == EXAMPLE_PRIVACY


def _sets_training(run: RunSpec) -> bool:
    return any(key.replace("-", "_") in _UNUSED_SETTINGS or key.startswith(("lr_", "lr-")) for key in run.settings)


def is_strategy_object(run: RunSpec) -> bool:
    """Whether the strategy of a run is an object in the user's script or package."""
    return run.strategy.startswith(OBJECT_PREFIXES)


def _selects(run: RunSpec) -> bool:
    return run.selection not in ("", "all")


def _compresses(run: RunSpec) -> bool:
    return run.codec not in ("", "dense")


# fmt: off
CONFLICTS: Final = (
    # -- a strategy that is an object
    Conflict(lambda run, _: is_strategy_object(run) and _is_private(run),
             "the strategy {run.strategy} sees each update, which --privacy {run.privacy} rules out: leave it out, or "
             f"choose one of {', '.join(MEAN_RULES)}"),
    Conflict(lambda run, _: is_strategy_object(run) and (run.buffer or is_standing(run)),
             "the strategy {run.strategy} is an object, but --buffer, --new-examples and --every-s need real "
             "workers and a rule with a name: leave them out"),
    Conflict(lambda run, _: is_strategy_object(run) and run.strategy_settings,
             "the strategy {run.strategy} has no settings: pass the values to its constructor"),
    Conflict(lambda run, _: is_strategy_object(run) and run.max_drop,
             "--max-drop cannot take back what the strategy {run.strategy} has learned in a round: leave it out"),
    Conflict(lambda run, _: is_strategy_object(run) and run.late_layers and run.warm_up,
             "with --late-layers, the strategy {run.strategy} would get other tensors after --warm-up: train a first "
             "run, and use --initial instead"),
    Conflict(lambda run, setup: is_strategy_object(run) and setup.takes_turns,
             "the strategy {run.strategy} gets single updates, but with --codec {run.codec} each client sends other "
             "elements: --set codec.turns=false"),
    Conflict(lambda run, _: run.strategy.startswith(FLOWER_PREFIX) and _selects(run),
             "the strategy {run.strategy} chooses the clients itself: use its fraction_train, not --selection"),

    # -- differential privacy for examples, which has a training of its own
    Conflict(lambda run, _: protects_examples(run) and not run.data,
             "--privacy {run.privacy} protects the examples in the workers' local folders: add --data"),
    Conflict(lambda run, _: protects_examples(run) and not run.settings.get("classes"),
             "--privacy {run.privacy} needs the names of the classes, because a worker's names could reveal an "
             "example: add --set workload.classes=A,B"),
    Conflict(lambda run, _: protects_examples(run) and (run.strategy not in ("", "fedavg") or run.local_steps
             or run.equal_weights or run.scale_work or run.late_layers or run.replay),
             "--privacy {run.privacy} does one step of the head on all examples in each round: leave out --strategy, "
             "--local-steps, --equal-weights, --scale-work, --late-layers and --replay"),
    Conflict(lambda run, _: protects_examples(run) and (_selects(run) or run.updates or run.buffer),
             "--privacy {run.privacy} needs the noise of all workers in each sum: leave out --selection, --updates and "
             "--buffer"),
    Conflict(lambda run, _: protects_examples(run) and (_compresses(run) or run.codec_settings),
             "--privacy {run.privacy} sends masked sums, which cannot be compressed: leave out --codec and its "
             "settings"),
    Conflict(lambda run, _: protects_examples(run) and run.initial,
             "--privacy {run.privacy} cannot cover what the model of --initial has learned: leave that out"),
    Conflict(lambda run, _: protects_examples(run) and is_standing(run),
             "--privacy {run.privacy} divides epsilon among the rounds of one training: leave out --new-examples and "
             "--every-s, and start another run for new examples"),
    Conflict(lambda run, setup: protects_examples(run) and (run.max_drop or setup.baselines),
             "--privacy {run.privacy} withholds exact scores of the workers' examples: leave out --max-drop and "
             "--baselines"),
    Conflict(lambda run, setup: protects_examples(run) and setup.engine == "simulation",
             "--privacy {run.privacy} needs secure aggregation, which cannot be simulated: use `neurofed run`"),
    Conflict(lambda run, _: protects_examples(run),
             "the workers withhold scores and counts: an accuracy needs test data on the aggregator, and the cost is "
             "that of public images, for the noisy number of examples", refused=False),
    Conflict(lambda run, _: protects_examples(run) and _sets_training(run),
             "--privacy {run.privacy} chooses its own steps, so the workload's settings of the optimizer, batches, "
             "epochs, precision and start have no effect", refused=False),

    # -- the end of a round
    Conflict(lambda run, _: run.buffer and run.updates,
             "--buffer and --updates both say when a round ends: use one of them"),
    Conflict(lambda run, _: run.min_workers > (run.updates or run.buffer or run.workers),
             "--min-workers {run.min_workers} is more than the updates that end a round: lower it, or raise --updates "
             "or --buffer"),
    Conflict(lambda run, _: run.buffer and _selects(run),
             "--buffer gives tasks to all free workers, so it cannot be used with --selection {run.selection}"),
    Conflict(lambda run, _: run.buffer and run.max_drop,
             "--max-drop cannot be used with --buffer: the other workers train on while a model is scored"),
    Conflict(lambda run, setup: run.buffer and run.data and not setup.test_data,
             "--buffer needs test data on the aggregator, because workers have no time to evaluate: start it with "
             "`neurofed server --data {run.data}=FOLDER`, put a folder `test` beside the workers' folders of "
             "--data, or under Compose set NEUROFED_TEST_DATA"),
    Conflict(lambda run, _: not run.buffer and run.max_staleness not in (0, DEFAULT_MAX_STALENESS),
             "--max-staleness has no effect without --buffer", refused=False),
    Conflict(lambda run, _: run.score_every > 1 and run.max_drop and not is_standing(run),
             "--score-every saves little with --max-drop, which scores each round's model", refused=False),

    # -- the modelled cost
    Conflict(lambda run, _: run.selection in ("energy", "utility") and not run.trace,
             "--selection {run.selection} needs the modelled cost: leave out --no-trace"),
    Conflict(lambda run, _: run.scale_work and not run.trace,
             "--scale-work needs the modelled cost: leave out --no-trace"),

    # -- continual learning
    Conflict(lambda run, _: run.new_examples and not run.data,
             "--new-examples counts the workers' local examples: add --data"),
    Conflict(lambda run, _: run.max_drop and not run.data,
             "--max-drop guards a model that learns from local data: add --data"),
    Conflict(lambda run, _: run.max_drop_metric and not run.max_drop,
             "--max-drop-metric chooses what --max-drop compares: add --max-drop, such as 0.02"),
    Conflict(lambda run, _: run.burst and not is_standing(run),
             "--burst is the number of rounds in a training cycle: add --new-examples or --every-s"),
    Conflict(lambda run, _: run.new_classes and not (run.data and is_standing(run)),
             "--new-classes adds the workers' classes between two training cycles: add --data, and --new-examples or "
             "--every-s"),
    Conflict(lambda run, setup: run.new_classes and not setup.has_classes,
             "--new-classes needs a workload whose examples are in folders of classes, not {run.workload}: leave it "
             "out"),
    Conflict(lambda run, _: run.warm_up and not (run.late_layers or run.replay or is_standing(run)),
             "--warm-up has no effect without --late-layers, --replay, --new-examples or --every-s", refused=False),
    Conflict(lambda run, _: run.late_layers and not (run.initial or run.warm_up),
             "--late-layers leaves the early layers at their random weights: add --initial or --warm-up",
             refused=False),
    Conflict(lambda run, _: run.late_layers and 0 < run.rounds <= run.warm_up,
             "--late-layers has no effect, because all rounds belong to --warm-up", refused=False),
    Conflict(lambda run, _: run.replay and 0 < run.rounds <= max(1, run.warm_up),
             "--replay has no effect: it begins after the first round, and after --warm-up", refused=False),

    # -- aggregation rules and codecs
    Conflict(lambda run, setup: run.strategy in _COMPARING_RULES and setup.takes_turns,
             "--strategy {run.strategy} compares updates, but with --codec {run.codec} each worker sends other "
             "elements: choose a strategy that averages, or --set codec.turns=false"),
    Conflict(lambda run, _: run.strategy == "tree" and _compresses(run),
             "--strategy tree sends exact sums, so it cannot be used with --codec {run.codec}"),
    Conflict(lambda run, _: run.strategy == "tree" and run.buffer,
             "--strategy tree sends the sum of one round, so it cannot be used with --buffer"),

    # -- privacy
    Conflict(lambda run, setup: adds_noise(run) and setup.learns_classes,
             "--privacy {run.privacy} cannot take the names of classes from the workers, because a name could reveal "
             "one of them: add --set workload.classes=A,B, and leave out --new-classes"),
    Conflict(lambda run, setup: adds_noise(run) and run.max_drop and not setup.test_data,
             "--privacy {run.privacy} does not cover the workers' scores, by which --max-drop would choose the model: "
             "give the aggregator test data, or leave out --max-drop"),
    Conflict(lambda run, _: _is_private(run) and run.buffer,
             "--privacy {run.privacy} cannot be used with --buffer, because a worker could be in one sum twice"),
    Conflict(lambda run, _: _is_private(run) and run.strategy not in ("", *MEAN_RULES),
             "--privacy {run.privacy} protects only the mean, but --strategy {run.strategy} needs single updates: "
             f"choose one of {', '.join(MEAN_RULES)}"),
    Conflict(lambda run, _: is_masked(run) and _selects(run),
             "secure aggregation needs all workers in each round, so it cannot be used with --selection "
             "{run.selection}"),
    Conflict(lambda run, _: _is_private(run) and _selects(run) and run.selection != "uniform",
             "--selection {run.selection} would reveal the workers' metrics: with --privacy {run.privacy}, choose all "
             "or uniform"),
    Conflict(lambda run, _: is_masked(run) and (_compresses(run) or run.codec_settings),
             "secure aggregation cannot be used with a codec, because masked numbers look random: leave out --codec "
             "and its settings"),
    Conflict(lambda run, setup: 0 < run.updates < setup.threshold,
             "secure aggregation needs --updates of at least {setup.threshold}, its threshold, not {run.updates}"),
    Conflict(lambda run, _: is_masked(run) and run.data and run.scale_work,
             "with --scale-work, workers report their exact time on the chip, which shows their number of examples",
             refused=False),
    Conflict(lambda run, _: is_masked(run) and run.data and run.trace and run.local_steps and not run.scale_work,
             "the run has no modelled cost, because it would show each worker's number of examples", refused=False),
    Conflict(lambda run, _: is_masked(run) and run.data and not run.local_steps,
             "steps and cost allow an estimate of each worker's number of examples: --local-steps hides it",
             refused=False),

    # -- baselines
    Conflict(lambda run, setup: setup.baselines and is_standing(run),
             "--baselines needs data that stay the same: leave out --new-examples and --every-s"),

    # -- engines
    Conflict(lambda run, setup: run.buffer and setup.engine != "fleet",
             "--buffer needs NeuroFed's own aggregator, because other engines' rounds do not overlap: use "
             "`neurofed run`"),
    Conflict(lambda run, setup: run.new_examples and setup.engine != "fleet",
             "--new-examples needs workers that report new files: use `neurofed run`"),
    Conflict(lambda run, setup: run.every_s and setup.engine != "fleet",
             "--every-s needs an aggregator that can wait: use `neurofed run`"),
    Conflict(lambda run, setup: is_masked(run) and setup.engine == "simulation",
             "secure aggregation cannot be simulated, because the clients share one process: use `neurofed run`"),
)
# fmt: on


def find_conflicts(run: RunSpec, setup: RunSetup, *, refused: bool) -> list[str]:
    """The messages of the conflicts that refuse a run, or of those that only add a note to it."""
    rows = (row for row in CONFLICTS if row.refused == refused and row.applies(run, setup))
    return [row.text.format(run=run, setup=setup) for row in rows]


def trusts_all_workers(run: RunSpec) -> bool:
    """Whether the run's aggregation rule is known to take a mean, which does not limit one worker's influence."""
    return run.strategy in ("", *MEAN_RULES, "scaffold", "tree")


def find_sums_obstacle(run: RunSpec) -> str:
    """Why the options of a run allow no round of sums (`server.sums.collection`); empty if they do."""
    if adds_noise(run):
        return f"exact feature statistics would break the guarantee of --privacy {run.privacy}"
    if not trusts_all_workers(run):
        return f"--strategy {run.strategy} could not limit what one worker adds to the masked feature statistics"
    return "with --buffer, no round waits for all workers" if run.buffer else ""


def find_last_sums_obstacle(run: RunSpec) -> str:
    """Why a run leaves out the optional sums of the setting `last_sums`; empty if it has them."""
    if is_standing(run):
        return "a continual run keeps training its last layer"
    if run.replay:
        return "the feature statistics would lack deleted examples, which --replay keeps"
    if run.max_drop:
        return "--max-drop checks the model of each round"
    return find_sums_obstacle(run)


def require_compatible(run: RunSpec, setup: RunSetup = RunSetup()) -> None:
    """Check that the options of a run work together.

    Raises:
        ConfigError: for the first conflict.
    """
    if refusals := find_conflicts(run, setup, refused=True):
        raise ConfigError(refusals[0])

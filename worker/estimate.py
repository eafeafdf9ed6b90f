"""Estimates what a run will cost before it starts, from one training step on this machine.

`python -m worker.estimate` reads a run's configuration as JSON, see `neurofed.options.spec.to_run_config`, and writes
the estimate as JSON. So the aggregator can do this in a process of its own.
"""

from __future__ import annotations

import contextlib
import json
import os
import sys
from collections.abc import Mapping
from dataclasses import asdict, dataclass
from pathlib import Path

from neuro_engine.core_group import CoreGroup
from neuro_engine.nesting import parse_json
from neuro_engine.network import SpikingNetwork
from neurofed.codecs import choose
from neurofed.codecs.base import Context, Model
from neurofed.errors import ConfigError, NeuroFedError
from neurofed.options import spec
from neurofed.transport.tensors import Array
from neurofed.v1.control_pb2 import RunSpec
from worker.trainer import compute_trace_metrics, load_chip, train_batch
from worker.training.update_codec import UpdateEncoder, estimate_activity
from workloads import registry
from workloads.prediction.chip_cost import prediction_cost
from workloads.task import AnyTask, as_task
from workloads.training.footprint import describe_shortage
from workloads.training.optimizers import spare_compiler
from workloads.training.parameters import state_arrays
from workloads.training.personal import personal_names

_ENVELOPE_BYTES = 2000
"""Size of a message besides the model or update: configuration and metrics. Measured."""


@dataclass(frozen=True, slots=True)
class Estimate:
    """The modelled cost of a run, without interrupted rounds.

    Attributes:
        rounds: number of rounds.
        workers: number of workers in each round.
        model_bytes: size of the model.
        traffic_bytes: all models and updates that are sent.
        energy_j: energy of all chips and their DRAM.
        emulated_s: time that the chips need, with their links. The emulation takes longer.
        link_s: the part of that time that the links need.
    """

    rounds: int
    workers: int
    model_bytes: int
    traffic_bytes: int
    energy_j: float
    emulated_s: float
    link_s: float


@dataclass(frozen=True, slots=True)
class LinkRates:
    """The link between a worker and the aggregator.

    Attributes:
        up_bytes_per_s: its rate to the aggregator; None for that of the chip's link.
        down_bytes_per_s: the same for the other direction.
        is_shared: True if all workers share one such link.
    """

    up_bytes_per_s: float | None = None
    down_bytes_per_s: float | None = None
    is_shared: bool = False


def estimate(run: RunSpec, rates: LinkRates = LinkRates()) -> Estimate:
    """Estimate the cost of a run. All workers take part in each round, with a chip of the same kind.

    Raises:
        ConfigError: if the run has a wrong name or setting, or its cost cannot be modelled.
    """
    if run.data:
        raise ConfigError("cannot estimate a run with --data, because local data are only on the workers")
    settings = registry.resolve_settings(run)
    if shortage := describe_shortage(settings, 1, calibrates=True):
        raise ConfigError(shortage)
    task = as_task(registry.load(run.workload).prepare(settings, run.seed))
    network = task.build_model()
    if not isinstance(network, SpikingNetwork):
        raise ConfigError(f"workload {run.workload!r}: expected a SpikingNetwork, got {type(network).__name__}")
    task.calibrate(network)
    group = CoreGroup(network, load_chip(run.chip or spec.DEFAULT_CHIP), precision=task.precision)
    before = _shared_arrays(task, network)
    training = task.start_round(network, 0, run.workers, 1, local_steps=run.local_steps)
    steps = training.steps
    batch = next(iter(training.batches))
    trace = train_batch(group, training, batch).last_trace
    if trace is None:
        raise ConfigError(f"cannot estimate workload {run.workload!r}: its model does not count operations")
    cost = group.compute_cost(trace)
    down_bytes, up_bytes = _sent_bytes(
        run, before, _shared_arrays(task, network), estimate_activity(compute_trace_metrics(trace), before)
    )
    sizes = task.partition_sizes(run.workers)
    relative = [1.0 if run.local_steps else size / sizes[0] for size in sizes]  # steps, compared with the first worker
    rounds = run.rounds or settings.rounds
    chip_rate = group.chip.link.bandwidth_bytes_per_s
    transfers_s = down_bytes / (rates.down_bytes_per_s or chip_rate) + up_bytes / (rates.up_bytes_per_s or chip_rate)
    link_s = rounds * transfers_s * (run.workers if rates.is_shared else 1)
    backbone_j = backbone_s = 0.0
    if (passes := task.trace_backbone(0, run.workers)) and passes.samples:
        once = prediction_cost(passes, group.chip)
        backbone_j = once.energy_j * sum(sizes) / passes.samples
        backbone_s = once.seconds(group.chip) * max(sizes) / passes.samples
    return Estimate(
        rounds,
        run.workers,
        sum(array.nbytes for array in before.values()),
        rounds * run.workers * (down_bytes + up_bytes),
        rounds * steps * sum(relative) * cost.energy_j + backbone_j,
        rounds * steps * max(relative) * cost.seconds(group.chip) + link_s + backbone_s,
        link_s,
    )


class _EmptyCodecState:
    """What a codec remembers before the first round."""

    def load(self, _: str) -> Mapping[str, Array]:
        return {}

    def save(self, _: str, arrays: Mapping[str, Array]) -> None:
        pass


def _shared_arrays(task: AnyTask, network: SpikingNetwork) -> Model:
    personal = personal_names(task, network)
    return {name: array for name, array in state_arrays(network).items() if name not in personal}


def _sent_bytes(run: RunSpec, before: Model, after: Model, rates: Mapping[str, float]) -> tuple[int, int]:
    """The bytes of a model and of an update, with the run's codecs."""
    whole = sum(array.nbytes for array in before.values())
    codecs = choose(run.codec, spec.settings_of(run, "codec"), run.workers)
    if codecs.plain:
        return whole + _ENVELOPE_BYTES, whole + _ENVELOPE_BYTES
    context = Context(key=(run.seed, 1, 0), activity=rates)
    up = UpdateEncoder(codecs.up, 0.0, _EmptyCodecState()).encode(after, before, 1, context).nbytes
    down = (
        UpdateEncoder(codecs.down, 0.0, _EmptyCodecState()).encode(after, before, 1, context).nbytes
        if codecs.down
        else whole
    )
    return down + _ENVELOPE_BYTES, up + _ENVELOPE_BYTES


def main() -> None:
    """Read a run's configuration, and write the estimate or an error."""
    os.nice(5)
    spare_compiler()
    with contextlib.suppress(OSError):  # if memory runs out, Linux ends this process, and not the aggregator
        Path("/proc/self/oom_score_adj").write_text("1000")
    try:
        answer = asdict(estimate(spec.from_run_config(parse_json(sys.stdin.read()))))
    except NeuroFedError as error:
        answer = {"error": str(error)}
    json.dump(answer, sys.stdout)


if __name__ == "__main__":
    main()

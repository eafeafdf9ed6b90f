"""The Flower ServerApp: makes the initial model, runs the rounds, evaluates each new model, and saves checkpoints.

The same app runs on the fleet service and on Flower's own engines (`server.flower_runtime.app`).
"""

from __future__ import annotations

from collections.abc import Callable, Container, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING

from flwr.app import ArrayRecord, ConfigRecord, Context, MetricRecord, RecordDict
from flwr.serverapp import Grid, ServerApp
from google.protobuf.message import Message as Payload

from neurofed import flower, spec
from neurofed.compatibility import RunSetup, find_conflicts
from neurofed.standing import ends_burst
from neurofed.transport.record_names import BEGUN
from neurofed.v1 import monitor_pb2
from neurofed.v1.control_pb2 import RunSpec
from server.aggregation import rule
from server.aggregation.base import Model
from server.fleet.quarantine import Quarantine
from server.own_data import tests_in
from server.privacy import protected, protection_of
from server.rounds.beside import Beside
from server.rounds.checkpoint import MODEL_OF, Checkpoint, CheckpointStore
from server.rounds.evaluation import Gate
from server.rounds.grid import FleetGrid
from server.rounds.model_exchange import Wire
from server.rounds.pretrained import started_from, weights_of
from server.rounds.samples import publish_samples
from server.rounds.secagg_strategy import strategy_for
from server.rounds.selection import Selector, selection
from server.rounds.strategy import AfterRound, RuleStrategy
from server.standing.trials import Trials
from workloads import device, registry
from workloads.parameters import on_loan, release, state_arrays
from workloads.personal import personal_names
from workloads.task import as_task

if TYPE_CHECKING:
    from neuro_engine.network import SpikingNetwork
    from workloads.base import FederatedTask


@dataclass(frozen=True, slots=True)
class Services:
    """The services that the app needs from its process.

    Attributes:
        emit: writes an event to the run's log.
        checkpoints: the checkpoints of the run.
        between_rounds: called after each checkpoint except the last. It raises an error if the run must stop or pause.
        tests: the aggregator's folder of test data in a run on private data. With None, only the workers evaluate.
        offered: the number of examples of each worker in a run on private data, by worker name.
        evaluated: the newest round whose model was evaluated before a restart; -1 if there is none.
        beside: does the evaluation beside the next round. Wait for it before the run pauses.
        begun_unix_s: when the run was submitted. It distinguishes the run from an earlier one with the same name.
    """

    emit: Callable[[Payload], object]
    checkpoints: CheckpointStore
    between_rounds: Callable[[], None] = lambda: None
    tests: Path | None = None
    offered: Mapping[str, int] = field(default_factory=dict)
    begun_unix_s: float = 0.0
    evaluated: int = -1
    beside: Beside = field(default_factory=Beside)


def build_app(services: Services) -> ServerApp:
    """Create the ServerApp for one run."""
    app = ServerApp()

    @app.main()
    def main(grid: Grid, context: Context) -> None:
        _run(grid, spec.from_run_config(context.run_config), services)

    return app


def run_app(services: Services, grid: Grid, run: RunSpec, run_number: int) -> None:
    """Run the app in this process, without one of Flower's engines."""
    flower.set_identity(run_number, flower.SERVER_NODE_ID)
    context = Context(
        run_id=run_number,
        node_id=flower.SERVER_NODE_ID,
        node_config={},
        state=RecordDict(),
        run_config=dict(spec.to_run_config(run)),
    )
    build_app(services)(grid, context)


def _run(grid: Grid, run: RunSpec, services: Services) -> None:
    settings = registry.settings_of(run)
    task = as_task(registry.load(run.workload).prepare(settings, run.seed))
    if run.data and services.tests and task.takes_own_data:
        task.use_own_data(tests_in(services.tests, run))
    tests_here = not run.data or services.tests is not None
    rounds = run.rounds or settings.rounds
    strategy = _strategy(
        grid,
        run,
        task,
        rounds,
        services,
        lambda number, model, state: _save(
            services, Checkpoint(number, {**model, **personal}, state, strategy.kept), run, rounds
        ),
    )
    model = task.build_model()
    whole, first_round = _first_model(run, task, model, strategy, services)
    personal: Model = {name: whole[name] for name in sorted(personal_names(task, model))}
    arrays = flower.to_record({name: array for name, array in whole.items() if name not in personal})
    services.emit(_started_event(grid, arrays, first_round))

    def evaluate(number: int, current: ArrayRecord) -> MetricRecord:
        with on_loan(model, {**flower.to_numpy(current), **personal}):
            scores = MetricRecord(dict(task.evaluate(model)))
            if number:
                publish_samples(task, model, number, services.checkpoints.folder.parent, services.emit)
        return scores

    release(model)
    device.place(model)
    initial = [arrays]
    del arrays, whole  # else the first model stays in memory until the run ends
    config = ConfigRecord({**spec.to_task_config(run), "num-server-rounds": rounds, BEGUN: services.begun_unix_s})
    strategy.start(
        grid,
        initial.pop(),
        num_rounds=rounds,
        timeout=run.round_timeout_s,
        train_config=config,
        evaluate_fn=evaluate if tests_here else None,
        first_round=first_round,
        evaluated=services.evaluated,
        beside=services.beside,
    )


def _first_model(
    run: RunSpec, task: FederatedTask, model: SpikingNetwork, strategy: RuleStrategy, services: Services
) -> tuple[Model, int]:
    """The first model and the number of the first round.

    They come from the newest valid checkpoint. Without a checkpoint, the first model is calibrated, or it has the
    weights of another run.
    """
    checkpoint = services.checkpoints.newest(
        lambda path, reason: services.emit(monitor_pb2.CheckpointSkipped(file=_within_run(path), reason=reason))
    )
    if checkpoint:
        strategy.restore(checkpoint.state, checkpoint.memory)
        return checkpoint.model, checkpoint.round_number + 1
    for text in find_conflicts(run, RunSetup(), refused=False):
        services.emit(monitor_pb2.RunNoted(text=text))
    task.calibrate(model)
    own = state_arrays(model)
    return (_pretrained(run, own, personal_names(task, model), strategy, services) if run.initial else own), 1


def _pretrained(
    run: RunSpec, own: Model, personal: Container[str], strategy: RuleStrategy, services: Services
) -> Model:
    """The first model with the weights of another run. It is stored, so that a restart does not need that run."""
    source = weights_of(services.checkpoints.folder.parents[1], run.initial)
    model, new_layer = started_from(own, source.model)
    strategy.start_from({name: array for name, array in model.items() if name not in personal}, source.state)
    services.checkpoints.save(Checkpoint(0, model, strategy.state, strategy.kept))
    text = f"starts with the weights of {run.initial} after round {source.model_round}"
    services.emit(monitor_pb2.RunNoted(text=f"{text}; {new_layer} is new, as its shape differs" if new_layer else text))
    return model


def _strategy(
    grid: Grid, run: RunSpec, task: FederatedTask, rounds: int, services: Services, after_round: AfterRound
) -> RuleStrategy:
    """Create the strategy with the run's aggregation rule, privacy, selection and codec."""
    chosen = protection_of(run, rounds)
    wire = Wire(run.codec, spec.settings_of(run, "codec"), run.seed, run.workers, lambda: _initial_parameters(task))
    return strategy_for(chosen, run.workers)(
        protected(rule(run.strategy, spec.settings_of(run, "strategy")), chosen, services.checkpoints.folder),
        partitions=run.workers,
        own_data=bool(run.data),
        fixed=wire.fixed or chosen is not None,
        equal_weights=run.equal_weights,
        quorum=spec.quorum(run),
        enough=run.updates or run.buffer,
        max_staleness=run.max_staleness if run.buffer else None,
        scale_work=run.scale_work,
        selector=_selector(run, task, services.offered),
        wire=wire,
        gate=Gate(run.max_drop) if run.max_drop else None,
        trials=Trials(run, gated=bool(run.max_drop) and not services.tests) if run.data and not run.buffer else None,
        quarantine=grid.quarantine if isinstance(grid, FleetGrid) else Quarantine("", services.emit),
        emit=services.emit,
        after_round=after_round,
    )


def _selector(run: RunSpec, task: FederatedTask, offered: Mapping[str, int]) -> Selector | None:
    chosen = selection(run.selection, spec.settings_of(run, "selection"))
    if chosen is None:
        return None
    return Selector(chosen, run.seed, offered if run.data else task.partition_sizes(run.workers), run.min_workers)


def _initial_parameters(task: FederatedTask) -> Model:
    """The network's initial parameters, before calibration and without personal parts."""
    model = task.build_model()
    personal = personal_names(task, model)
    return {name: array for name, array in state_arrays(model).items() if name not in personal}


def _save(services: Services, checkpoint: Checkpoint, run: RunSpec, rounds: int) -> None:
    path = services.checkpoints.save(checkpoint)
    if ends_burst(run, checkpoint.round_number):
        services.checkpoints.keep(checkpoint)
    older = checkpoint.state.get(MODEL_OF)
    services.emit(
        monitor_pb2.CheckpointWritten(round=checkpoint.round_number, file=_within_run(path), model_round=older)
    )
    if checkpoint.round_number < rounds:
        services.between_rounds()


def _within_run(path: Path) -> str:
    """The path of a checkpoint within the run's folder."""
    return f"{path.parent.name}/{path.name}"


def _started_event(grid: Grid, arrays: ArrayRecord, first_round: int) -> monitor_pb2.RunStarted:
    model: Model = flower.to_numpy(arrays)
    return monitor_pb2.RunStarted(
        first_round=first_round,
        model_bytes=sum(array.nbytes for array in model.values()),
        parameters=sum(array.size for array in model.values()),
        workers=sorted(node.name or f"node-{node.node_id}" for node in grid.get_nodes()),
    )

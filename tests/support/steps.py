"""A run that has stored its training step, as events."""

from neuro_engine.cost.networks import network
from neuro_engine.cost.synthetic import synthetic_trace
from neuro_engine.studies.measured_step import MeasuredStep
from neurofed.v1 import monitor_pb2 as m
from support.web import COMPLETED, new_run


def list_step_metrics(name="conv3", batch=8):
    step = MeasuredStep.of_trace(synthetic_trace(network(name), batch=batch), {})
    return {f"step/{key}": value for key, value in step.table().items()}


def write_run_with_step(runs, run_id, metrics, chip="core20_28nm"):
    """Returns the run's folder."""
    runs.mkdir(exist_ok=True)
    run = new_run(runs, run_id, ("a",))
    run.log.emit(m.WorkerJoined(name="a", chip=chip, cores=20, version="1"))
    run.log.emit(m.RoundStarted(round=1, workers=["a"]))
    run.log.emit(m.ResultReceived(worker="a", round=1, examples=1, metrics={"core-busy/00": 0.5}))
    run.log.emit(m.RoundAggregated(round=1, updates=1, train_metrics=metrics))
    run.log.emit(m.ModelEvaluated(round=1, metrics={"accuracy": 0.5, "loss": 1.0}, wall_s=1.0))
    run.log.emit(COMPLETED)
    run.log.close()
    return run.folder

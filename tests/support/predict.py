"""Films and stored runs for tests of trained models."""

from __future__ import annotations

from pathlib import Path

import numpy as np
from numpy.typing import NDArray

from neurofed.events.log import EventLog
from neurofed.v1.control_pb2 import RunSpec
from neurofed.v1.monitor_pb2 import RoundStarted, RunSubmitted
from server.rounds.checkpoint import Checkpoint, CheckpointStore
from workloads import registry
from workloads.training.parameters import state_arrays


def film(path: Path, frames: NDArray[np.uint8]) -> Path:
    """Write grey frames (N, H, W) without loss."""
    import av

    with av.open(str(path), "w") as container:
        stream = container.add_stream("ffv1", rate=10, options={"level": "3"})
        stream.height, stream.width = frames.shape[1:]
        stream.pix_fmt = "gray"
        for picture in frames:
            for packet in stream.encode(av.VideoFrame.from_ndarray(picture, format="gray")):
                container.mux(packet)
        for packet in stream.encode():
            container.mux(packet)
    return path


def stored_run(out: Path, run_id: str, spec: RunSpec, *, rounds: int = 1) -> Path:
    """The folder of a run whose model is the calibrated initial one."""
    folder = out / run_id
    folder.mkdir(parents=True)
    log = EventLog(folder / "events.jsonl")
    log.emit(RunSubmitted(run_id=run_id, spec=spec))
    log.emit(RoundStarted(round=1))
    log.close()
    if rounds:
        task = registry.load(spec.workload).prepare(registry.read_settings(spec), spec.seed)
        model = task.build_model()
        task.calibrate(model)
        CheckpointStore(folder / "checkpoints").save(Checkpoint(rounds, state_arrays(model), {}))
    return folder

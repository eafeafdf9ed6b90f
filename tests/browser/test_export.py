"""An operator downloads an export from the dashboard, and it predicts without NeuroFed."""

import shutil
from pathlib import Path

import numpy as np
import pytest
from support.browser import OPERATOR, Look, guarded, log_in
from support.common import need
from support.exported import predict_alone
from support.folders import write_image
from support.predict import stored_run

import neurofed
from neurofed.events.log import EventLog
from neurofed.v1 import monitor_pb2 as m
from neurofed.v1.control_pb2 import RUN_STATE_COMPLETED, RunSpec

pytestmark = [pytest.mark.e2e, pytest.mark.slow]


def test_the_downloaded_folder_gives_the_answers_of_predict(look: Look, tmp_path: Path) -> None:
    need("onnxruntime", "onnx")
    run = RunSpec(workload="image-classification", preset="tiny", rounds=1)
    log = EventLog(stored_run(tmp_path / "runs", "birds", run) / "events.jsonl")
    for event in (m.CheckpointWritten(round=1), m.RunFinished(state=RUN_STATE_COMPLETED)):
        log.emit(event)
    log.close()
    with guarded(tmp_path) as url:
        page = log_in(look.at(f"{url}#birds"), OPERATOR)
        with page.expect_download() as download:
            page.get_by_role("link", name="Export to ONNX").click()
        assert download.value.suggested_filename == "birds-onnx.zip"
        shutil.unpack_archive(download.value.path(), tmp_path / "downloads", "zip")
        page.close()
    look.complaints = [heard for heard in look.complaints if "401" not in heard]  # from before the login

    write_image(tmp_path / "photo", "left", np.random.default_rng(0))
    (answer,) = predict_alone(tmp_path / "downloads/birds-onnx", tmp_path / "photo.png")
    (expected,) = neurofed.predict(tmp_path / "photo.png", run="birds", out=tmp_path / "runs")
    found = {one["class"]: one["confidence"] for one in answer["classes"]}
    assert found == pytest.approx(dict(expected.scores), abs=1e-4)

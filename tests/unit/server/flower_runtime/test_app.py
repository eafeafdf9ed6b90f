"""The ServerApp for Flower's engines trains the run that its log describes."""

import json

import pytest
from flwr.app import Context, RecordDict
from support.apps import AppGrid

import neurofed
from neurofed import flower
from server.flower_runtime.app import RUNS_VARIABLE, run_alone
from worker.client_app import build_app
from worker.mods.version import check_version


@pytest.mark.slow
def test_workers_get_the_settings_that_the_submission_has_added(tmp_path, monkeypatch):
    monkeypatch.setenv(RUNS_VARIABLE, str(tmp_path))
    worker, tasks = build_app(), []

    def node(task, context):
        tasks.append(task.content["config"])
        return check_version(task, context, worker)

    config = {"preset": "tiny", "workers": 1, "num-server-rounds": 1, "local-steps": 1}
    config["settings"] = json.dumps({"partition": "dirichlet"})
    run_alone(AppGrid({2: node}), Context(1, flower.SERVER_NODE_ID, {}, RecordDict(), config))
    assert neurofed.open_run(tmp_path / "flower-1").settings().min_partition_size == 2
    assert json.loads(tasks[0]["resolved-settings"])["min_partition_size"] == "2"

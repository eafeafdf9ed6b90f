"""The mods of the worker's app wrap a handler that knows nothing of them."""

import pytest
from flwr.app import ConfigRecord, Context, RecordDict

from neurofed import flower
from neurofed.errors import PrivateError
from worker.client_app import build_app

IMAGES = {"workload": "image-classification"}


def ask_new_handler(config, node_config):
    app = build_app()

    @app.query("list_files")
    def list_files(_message, _context):
        raise FileNotFoundError("patients/ada.png")

    flower.set_identity(1, 2)
    records = RecordDict({"config": ConfigRecord(config)} if config else {})
    task = flower.task_message(records, task_id="t", run_number=1, node_id=2, kind="query.list_files", group="1")
    app(task, Context(1, 2, node_config, RecordDict(), {}))


@pytest.mark.parametrize(
    ("config", "node_config", "says"),
    [
        ({"privacy": "dp-examples"}, {}, "only noisy sums leave this worker"),
        ({"data": "own"}, {"privacy-budget": 1.0}, "has a privacy budget"),
        ({**IMAGES, "data": "own"}, {}, "see its log"),
        ({"chip": "mine.toml"}, {}, "has not allowed"),
    ],
)
def test_a_new_handler_is_guarded(config, node_config, says):
    with pytest.raises(PrivateError, match=says) as raised:
        ask_new_handler(config, node_config)
    assert "ada" not in str(raised.value)


def test_a_new_handler_runs_if_nothing_needs_a_guard():
    with pytest.raises(FileNotFoundError, match="ada"):
        ask_new_handler({"privacy": "none"}, {"privacy-budget": 1.0})

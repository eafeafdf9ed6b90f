import logging
import subprocess
import sys

import pytest

from neurofed.report.lines import select_terminal_notes
from neurofed.system import log
from neurofed.system.commands import adapt_commands, explain_missing_file, format_command
from neurofed.v1.control_pb2 import RunState
from neurofed.v1.monitor_pb2 import Snapshot
from server.web.attention import find_alerts
from server.web.json_views import run_view


@pytest.mark.parametrize(
    ("deployment", "arguments", "command"),
    [
        ("", "runs", "neurofed runs"),
        ("compose", "resume a", "docker compose run --rm cli resume a"),
        ("compose", "provision renew", "docker compose run --rm provision provision renew"),
        ("compose", "provision issue pki server", "docker compose run --rm provision provision issue server"),
        ("compose", "run", "docker compose run --rm cli submit"),
        ("compose", "worker join HOST", "neurofed worker join HOST"),
        ("board", "data check FOLDER", "sudo /opt/neurofed/bin/neurofed data check FOLDER"),
        ("board", "invite NAME", "neurofed invite NAME"),
    ],
)
def test_a_command_is_worded_for_its_place(monkeypatch, deployment, arguments, command):
    monkeypatch.setenv("NEUROFED_DEPLOYMENT", deployment)
    once = adapt_commands(f"see `neurofed {arguments}`, or `ls`")
    assert once == adapt_commands(once) == f"see `{command}`, or `ls`"


@pytest.mark.slow
def test_the_command_of_a_checkout_runs_without_the_path(monkeypatch, tmp_path):
    monkeypatch.setenv("PATH", str(tmp_path))
    assert b"Usage: neurofed" in subprocess.check_output(["/bin/sh", "-c", format_command("--help")], cwd=tmp_path)


def test_the_shell_of_a_board_needs_no_variable(monkeypatch, tmp_path):
    (tmp_path / "extras.txt").touch()
    monkeypatch.setattr(sys, "prefix", str(tmp_path))
    assert format_command("doctor").startswith("sudo /opt/")


def test_only_compose_explains_where_files_must_be(monkeypatch):
    error = "a.mp4: No such file or directory"
    assert explain_missing_file(error) == error
    monkeypatch.setenv("NEUROFED_DEPLOYMENT", "compose")
    assert "NEUROFED_FILES" in explain_missing_file(error)
    assert explain_missing_file("a.mp4: it is empty") == "a.mp4: it is empty"


@pytest.mark.parametrize(
    ("deployment", "command"),
    [
        ("", "neurofed predict FILE_OR_FOLDER --run r --out {out}"),
        ("compose", "docker compose run --rm cli predict FILE_OR_FOLDER --run r"),
        ("kubernetes", "neurofed predict FILE_OR_FOLDER --model r.safetensors"),
    ],
)
def test_the_dashboards_command_finds_the_model(monkeypatch, tmp_path, deployment, command):
    monkeypatch.setenv("NEUROFED_DEPLOYMENT", deployment)
    snapshot = Snapshot(run_id="r", state=RunState.RUN_STATE_COMPLETED, spec={"workload": "tclsta"})
    snapshot.rounds.add(round=1, checkpointed=True)
    snapshot.model_round = 1
    assert run_view(snapshot, {}, tmp_path)["summary"]["next_step"]["command"] == command.format(out=tmp_path)


def test_alerts_and_logs_have_the_commands_of_compose(monkeypatch, tmp_path, capsys):
    monkeypatch.setenv("NEUROFED_DEPLOYMENT", "compose")
    alerts = find_alerts([], Snapshot(run_id="r", state=RunState.RUN_STATE_FAILED), tmp_path)
    assert "`docker compose run --rm cli resume RUN`" in " ".join(alert["action"] for alert in alerts)
    monkeypatch.setattr(logging.root, "handlers", [])
    monkeypatch.setattr(logging.root, "level", logging.root.level)
    log.configure("WARNING")
    logging.getLogger("test").warning("see `neurofed use`")
    assert "`docker compose run --rm cli use`" in capsys.readouterr().err


def test_a_note_during_a_run_has_the_commands_of_compose(monkeypatch):
    monkeypatch.setenv("NEUROFED_DEPLOYMENT", "compose")
    notes = select_terminal_notes(Snapshot(), ["paste the output of `neurofed invite --upgrade`"])
    assert notes == ["paste the output of `docker compose run --rm cli invite --upgrade`"]

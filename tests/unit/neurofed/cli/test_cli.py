"""The command line itself."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import click
import pytest
from click.testing import CliRunner

from neurofed.cli import _COMMANDS, cli
from neurofed.cli.relay import relay
from neurofed.cli.serve import join, server
from neurofed.errors import ConfigError, NeuroFedError, RunNotFoundError, RunStateError, StorageError
from neurofed.local_fleet import LocalFleet
from neurofed.options.spec import default_spec
from neurofed.v1.monitor_pb2 import RunSubmitted
from server.runs.run import Run

_PROBE = """
import sys
from neurofed.cli import main
for arguments in {each!r}:
    sys.argv = ["neurofed", *arguments]
    try:
        main()
    except SystemExit:
        pass
    print("HEAVY:", *sorted({{"torch", "flwr", "grpc", "numpy", "cryptography"}} & set(sys.modules)))
"""


def _run(*each: tuple[str, ...]) -> subprocess.CompletedProcess[str]:
    """Call the command line in a new process, which says after each call what it has imported."""
    command = [sys.executable, "-c", _PROBE.format(each=each)]
    return subprocess.run(command, capture_output=True, text=True, check=True, timeout=60)


@pytest.mark.slow
def test_starting_imports_nothing_heavy() -> None:
    lines = _run(("--help",), ("--version",), ()).stdout.splitlines()
    assert [line.split()[1:] for line in lines if line.startswith("HEAVY:")] == [[], [], []]


@pytest.mark.slow
def test_every_command_explains_itself_without_torch_flwr_or_cryptography() -> None:
    told = _run(*((command, "--help") for command in _COMMANDS)).stdout
    calls = re.findall(r"^Usage: neurofed (\w+) .*?^HEAVY:(.*?)$", told, re.MULTILINE | re.DOTALL)
    assert [command for command, _ in calls] == list(_COMMANDS)
    assert {command: heavy for command, heavy in calls if {"torch", "flwr", "cryptography"} & {*heavy.split()}} == {}


@pytest.mark.slow
def test_an_unknown_command_suggests_the_nearest() -> None:
    assert "did you mean 'monitor'?" in _run(("moniter",)).stderr


def _given(command: click.Command, monkeypatch: pytest.MonkeyPatch, *arguments: str) -> dict[str, object]:
    """The parameters that a command is called with."""
    found: dict[str, object] = {}
    monkeypatch.setattr(command, "callback", lambda **options: found.update(options))
    result = CliRunner().invoke(cli, arguments, auto_envvar_prefix="NEUROFED", catch_exceptions=False)
    assert result.exit_code == 0, result.output
    return found


def test_a_config_file_names_options_as_the_command_line_does(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    file = tmp_path / "neurofed.toml"
    file.write_bytes(
        b"\xef\xbb\xbf[server]\r\nlog-level = 'error'\r\nthreads = 3\r\n[worker.join]\r\nmax_temperature_c = 60"
    )
    served = _given(server, monkeypatch, "--config", str(file), "server")
    assert (served["log_level"], served["threads"]) == ("ERROR", 3)
    joined = _given(join, monkeypatch, "--config", str(file), "worker", "join", "127.0.0.1:1")
    assert joined["max_temperature_c"] == 60
    monkeypatch.setenv("NEUROFED_SERVER_THREADS", "4")
    assert _given(server, monkeypatch, "--config", str(file), "server")["threads"] == 4


@pytest.mark.parametrize(
    ("text", "told"),
    [
        (b"[server]\nthreds = 3", r"\[server\]: unknown option 'threds': did you mean 'threads'"),
        (b"[worker.join]\nnme = 'a'", r"\[worker\]: \[join\]: unknown option 'nme': did you mean 'name'"),
        (b"[sever]", "did you mean 'server'"),
        (b"server = 3", r"options in a table \[server\]"),
        (b"[server]\nthreads = 2.5", r"\[server\]: threads: expected a whole number, got 2.5"),
        (b"\xff", "cannot read a TOML file"),
    ],
)
def test_what_is_wrong_with_a_config_file_is_told(tmp_path: Path, text: bytes, told: str) -> None:
    (tmp_path / "neurofed.toml").write_bytes(text)
    result = CliRunner().invoke(cli, ["--config", str(tmp_path / "neurofed.toml"), "workloads"])
    assert isinstance(result.exception, NeuroFedError)
    with pytest.raises(NeuroFedError, match=told):
        raise result.exception


def test_an_unknown_level_of_logging_is_refused() -> None:
    result = CliRunner().invoke(cli, ["server", "--log-level", "loud"])
    assert (result.exit_code, "'loud' is not one of" in result.output) == (2, True)


def test_a_relay_that_listens_to_others_asks_for_its_own_folder() -> None:
    options = ("--name", "r", "--workers", "1", "--listen", "0.0.0.0:0", "--tls-dir", "worker-1")
    result = CliRunner().invoke(relay, ["127.0.0.1:1", *options])
    assert isinstance(result.exception, ConfigError)
    assert "use --listen-tls-dir" in str(result.exception)


@pytest.mark.slow
def test_the_users_own_files_do_not_stand_in_for_ours(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    for name in ("server.py", "worker.py"):
        Path(name).write_text("raise SystemExit('not me')")
    with LocalFleet("127.0.0.1:0", tmp_path / "runs", tmp_path / "logs", ()) as fleet:
        assert fleet.address
    with pytest.raises(StorageError), LocalFleet("127.0.0.1:0", tmp_path, tmp_path / "server.py" / "logs", ()):
        pass


@pytest.mark.slow
def test_who_takes_up_a_run_that_goes_on_is_told_so(tmp_path: Path) -> None:
    """Both write to one log."""
    run = Run(tmp_path / "r")
    run.log.emit(RunSubmitted(run_id="r", spec=default_spec()))
    (tmp_path / "logs").mkdir()
    (tmp_path / "logs" / "aggregator.log").write_text("neurofed: an older reason\n")
    with pytest.raises(RunStateError, match="another process is writing"):
        LocalFleet("127.0.0.1:0", tmp_path, tmp_path / "logs", (), resume="r").__enter__()
    run.log.close()


@pytest.fixture
def lab(tmp_path: Path) -> Path:
    """A folder of somebody who calls files as we call packages."""
    for name in ("server", "worker", "workloads"):
        (tmp_path / f"{name}.py").write_text("MINE = True")
    return tmp_path


def _python(folder: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run([sys.executable, *arguments], cwd=folder, capture_output=True, text=True, check=False)


@pytest.mark.slow
def test_commands_run_in_a_folder_with_files_named_as_our_packages(lab: Path) -> None:
    done = _python(lab, "-m", "neurofed", "workloads")
    assert (done.returncode, "video-classification" in done.stdout) == (0, True), done.stderr
    done = _python(lab, "-m", "neurofed", "simulate", "--clients", "2", "--per-round", "3")
    assert (done.returncode, "expected 1 to 2, the number of clients" in done.stderr) == (10, True), done.stderr


@pytest.mark.slow
def test_a_script_beside_such_files_works_or_is_told_which_is_in_the_way(lab: Path) -> None:
    script = lab / "train.py"
    script.write_text("from neurofed.simulation import run; import server.runs.run; print('ours')")
    assert _python(lab, str(script)).stdout == "ours\n"
    script.write_text(
        "import worker; assert worker.MINE; from neurofed import client; import server; print(server.MINE)"
    )
    assert _python(lab, str(script)).stdout == "True\n", "they stay the user's where ours are not needed"
    script.write_text("import worker; from neurofed.simulation import run")
    done = _python(lab, str(script))
    told = f"{lab / 'worker.py'} shadows NeuroFed's package 'worker': rename that file"
    assert told in done.stderr.splitlines()[-1]


@pytest.mark.parametrize(
    ("command", "more"),
    [
        ("run", ("--rounds", "9")),
        ("run", ("run.toml",)),
        ("simulate", ("--clients", "9")),
        ("simulate", ("--run-id", "s")),
    ],
)
def test_a_run_that_goes_on_takes_no_other_options(tmp_path: Path, command: str, more: tuple[str, ...]) -> None:
    (tmp_path / "run.toml").touch()
    more = tuple(str(tmp_path / word) if word == "run.toml" else word for word in more)
    arguments = (command, "--out", str(tmp_path), "--json", "--resume", "r")
    assert isinstance(CliRunner().invoke(cli, arguments).exception, RunNotFoundError)
    with pytest.raises(ConfigError, match="cannot be used with --resume"):
        CliRunner().invoke(cli, [*arguments, *more], catch_exceptions=False)


def test_a_chip_file_that_only_the_submitter_has_is_refused() -> None:
    with pytest.raises(ConfigError, match="chip files are not sent"):
        CliRunner().invoke(cli, ["submit", "--chip", "my_chip.toml"], catch_exceptions=False)

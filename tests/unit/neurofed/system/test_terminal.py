"""Names reach a terminal as text, in any locale."""

import io
import json
import os
import subprocess
import sys

import click
import pytest
from rich.table import Table
from rich.text import Text

from neurofed.cli.console import TextConsole
from neurofed.events.summary import one_line
from neurofed.system.progress import show_progress
from neurofed.system.terminal import protect_streams

NAME = "猫 é \x1b[2J\x9b\r\u202e caf\udce9"


@pytest.fixture
def printed(monkeypatch):
    def printed(encoding, write):
        stream = io.TextIOWrapper(io.BytesIO(), encoding)
        monkeypatch.setattr(sys, "stdout", stream)
        monkeypatch.setattr(sys, "stderr", stream)
        protect_streams()
        protect_streams()
        write()
        stream.flush()
        return stream.buffer.getvalue().decode(stream.encoding)

    return printed


@pytest.mark.parametrize(("encoding", "cat"), [("utf-8", "猫"), ("ascii", "猫"), ("latin-1", "\\u732b")])
def test_a_line_shows_every_character(printed, encoding, cat):
    assert printed(encoding, lambda: click.echo(NAME, color=True)) == f"{cat} é \\x1b[2J\\x9b\\r\\u202e caf\\xe9\n"


def test_a_name_cannot_pass_for_a_progress_bar(printed):
    assert printed("utf-8", lambda: click.echo("\r\x1b[?25l", color=True)) == "\\r\\x1b[?25l\n"


def test_a_name_that_the_locale_c_did_not_decode_is_shown(printed):
    assert printed("ascii", lambda: click.echo("caf\udcc3\udca9")) == "café\n"


@pytest.mark.parametrize("encoding", ["utf-8", "latin-1"])
def test_json_stays_valid(printed, encoding):
    value = [{"file": NAME, "🐈": 'a\\udce9"💀\x7f'}]
    assert json.loads(printed(encoding, lambda: click.echo(json.dumps(value, indent=1)))) == value


def test_a_table_has_its_own_colours_but_none_of_a_name(printed):
    table = Table("[/x] :cat:", "…", header_style="bold")
    table.add_row("[red]\x1b[2J猫", Text("\x1b]0;title\x07"))
    text = printed("latin-1", lambda: TextConsole(force_terminal=True, color_system="standard").print(table))
    assert "\x1b[1m" in text
    lines = text.replace("\x1b[1m", "").replace("\x1b[0m", "").splitlines()
    assert lines[1].split() == ["|", "[/x]", ":cat:", "|", "\\u2026", "|"]
    assert lines[3].split() == ["|", "[red]\\x1b[2J\\u732b", "|", "]0;title", "|"]
    assert len(set(map(len, lines))) == 1


def test_a_progress_bar_moves_the_cursor_but_its_label_does_not(printed, monkeypatch):
    def show():
        monkeypatch.setattr(sys.stderr.below, "isatty", lambda: True)
        with show_progress(1, "\x1b[2J") as step:
            step()

    text = printed("utf-8", show)
    assert text.startswith("\r\x1b[?25l\\x1b[2J")
    assert text.endswith("\x1b[?25h\n")


@pytest.mark.parametrize(("pause_s", "expected"), [(0.0, "opening files: 50 %\n"), (1e9, "")])
def test_slow_work_writes_its_progress_into_a_pipe(capsys, monkeypatch, pause_s, expected):
    monkeypatch.setattr("neurofed.system.progress._LINE_INTERVAL_S", pause_s)
    with show_progress(2, "opening files") as step:
        step()
        step()
    assert capsys.readouterr() == ("", expected)


def test_one_line_keeps_the_spaces_and_joiners_of_other_scripts():
    assert one_line(" 柴\u3000犬 \n می\u200cرود\x1b") == "柴\u3000犬 می\u200cرود\ufffd"


@pytest.mark.slow
def test_a_command_names_an_odd_file_in_one_line(tmp_path):
    command = [sys.executable, "-m", "neurofed", "--config", os.fsencode(tmp_path / NAME), "chips"]
    done = subprocess.run(command, check=False, capture_output=True, env={**os.environ, "PYTHONIOENCODING": "latin-1"})
    assert done.returncode == 10
    assert "\\u732b é \\x1b[2J\\x9b\\r\\u202e caf\\xe9: cannot read" in done.stderr.decode("latin-1")


@pytest.mark.slow
def test_a_setting_that_is_not_text_is_refused_in_one_line(tmp_path):
    command = [sys.executable, "-m", "neurofed", "run", "--set", b"workload.folder=caf\xe9"]
    done = subprocess.run(
        command, check=False, capture_output=True, cwd=tmp_path, env={**os.environ, "PYTHONUTF8": "1"}
    )
    assert (done.returncode, done.stderr) == (10, b"neurofed: caf\\xe9 is not UTF-8 text: use another name\n")


@pytest.mark.slow
@pytest.mark.parametrize("unbuffered", ["", "1"])
@pytest.mark.parametrize(
    ("before", "closed", "expected"),
    [("", "stdout", (7, "log\n")), ("", "stderr", (7, "table\nline\n")), ("exit_with_reader(3)", "stdout", (3, ""))],
)
def test_a_closed_pipe_ends_only_a_command_that_asks_for_it(before, closed, expected, unbuffered):
    program = f"""
import sys, click
from neurofed.cli.console import TextConsole
from neurofed.system.terminal import exit_with_reader, protect_streams
protect_streams()
{before}
TextConsole().print("table")
click.echo("log", err=True)
print("line")
sys.exit(7)
"""
    reader, writer = os.pipe()
    os.close(reader)
    streams = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, closed: writer}
    environment = {**os.environ, "PYTHONUNBUFFERED": unbuffered}
    done = subprocess.run([sys.executable, "-c", program], env=environment, text=True, check=False, **streams)
    os.close(writer)
    assert (done.returncode, done.stdout or done.stderr or "") == expected

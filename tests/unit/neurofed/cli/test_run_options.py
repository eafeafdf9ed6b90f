"""An option of a run is declared once, in `spec.OPTIONS`."""

import re
import runpy
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest
from click.testing import CliRunner

from neurofed.cli import cli
from neurofed.options import spec
from neurofed.v1.control_pb2 import RunSpec

ROOT = Path(__file__).resolve().parents[4]


def test_the_table_has_each_field_with_its_type():
    fields = {field.name: type(field.default_value) for field in RunSpec.DESCRIPTOR.fields if not field.is_repeated}
    assert {name: type(option.default) for name, option in spec.OPTIONS.items()} == fields


def test_the_generated_lists_are_up_to_date():
    for path, text in runpy.run_path(str(ROOT / "proto/write_option_lists.py"))["render_files"]().items():
        assert path.read_text() == text, "run `make protos`"


@pytest.mark.parametrize("command", ["run", "submit", "simulate", "estimate"])
def test_help_has_each_option_once_and_the_common_ones_first(command):
    text = CliRunner().invoke(cli, [command, "--help"]).output
    titles = re.findall(r"^([A-Z][a-z ]+):$", text, re.MULTILINE)
    assert titles == [section for section in spec.HelpSection if section in titles]
    assert len(titles) >= 5
    # click keeps a command's first help option, which lacks -h if another test called the command without its group
    flags = re.findall(r"^  (?!--help )(--[a-z-]+)", text, re.MULTILINE)
    assert flags[:4] == ["--workload", "--preset", "--workers", "--rounds"]
    assert sorted(flags) == sorted(
        one.opts[0] for one in cli.get_command(None, command).params if one.opts[0][0] == "-"
    )


USES_OF_THE_NEW_OPTION = """
import pathlib, pytest, neurofed
from click.testing import CliRunner
from neurofed.options import spec
from neurofed.api.options import MoreOptions
from neurofed.cli.aggregator import submit
from neurofed.client import AggregatorClient
from neurofed.v1.control_pb2 import SubmitRunResponse

AggregatorClient.queue_run = lambda _, run, run_id: SubmitRunResponse(run_id=str(run.patience_s))
pathlib.Path("run.toml").write_text("patience-s = 7")
assert CliRunner().invoke(submit, ["--patience-s", "3"]).output == "3\\n"
assert CliRunner().invoke(submit, ["run.toml"]).output == "7\\n"
assert "Patience." in CliRunner().invoke(submit, ["--help"]).output.partition(spec.HelpSection.ROUNDS)[2]
assert spec.from_run_config(spec.to_task_config(neurofed.run_spec(patience_s=4))).patience_s == 4
assert "patience_s" in MoreOptions.__annotations__
with pytest.raises(neurofed.errors.ConfigError, match="patience-s: expected 0 to 9, got 10"):
    neurofed.run_spec(patience_s=10)
"""


@pytest.mark.slow
def test_a_new_option_takes_two_edits(tmp_path, monkeypatch):
    monkeypatch.delenv("PYTHONSAFEPATH", raising=False)  # an earlier simulation sets it, and it would hide the copy
    for folder in ("neurofed", "proto", "deploy/flower"):
        shutil.copytree(ROOT / folder, tmp_path / folder)

    def append(file, after, line):
        text = (tmp_path / file).read_text()
        assert text.count(after) == 1
        (tmp_path / file).write_text(text.replace(after, f"{after}\n{line}"))

    def python(*arguments):
        done = subprocess.run([sys.executable, *arguments], cwd=tmp_path, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stderr

    proto = "proto/neurofed/v1/control.proto"
    append(proto, "message RunSpec {", "int32 patience_s = 999;")
    row = 'RunOption("patience_s", 0, HelpSection.ROUNDS, "Patience.", _limit_range(0, 9)),'
    append("neurofed/options/spec.py", "{option.name: option for option in (", row)
    python("-m", "grpc_tools.protoc", "-I", "proto", "--python_out=.", proto)  # as `make protos`
    python("-m", "proto.write_option_lists")
    python("-c", USES_OF_THE_NEW_OPTION)
    app = tomllib.loads((tmp_path / "deploy/flower/pyproject.toml").read_text())
    assert app["tool"]["flwr"]["app"]["config"]["patience-s"] == 0

"""What `import neurofed` gives: its names, how the options of a run are read, and stored runs."""

from __future__ import annotations

import inspect
import subprocess
import sys
from pathlib import Path
from typing import Any

import numpy as np
import pytest

import neurofed
from neurofed.api.options import MoreOptions
from neurofed.cli.options import to_spec
from neurofed.cli.run import run as command
from neurofed.errors import ConfigError, NeuroFedError, RunNotFoundError, UnknownNameError, UnknownSettingError
from neurofed.v1.control_pb2 import RunSpec


def test_importing_neurofed_loads_nothing_heavy() -> None:
    code = "import sys, neurofed; dir(neurofed); print({'torch', 'grpc', 'numpy', 'click'} & {*sys.modules})"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert done.stdout == "set()\n"


def test_every_public_name_is_there_and_listed() -> None:
    for name in neurofed.__all__:
        assert getattr(neurofed, name)
        assert name in dir(neurofed)
    assert neurofed.errors.ConfigError is ConfigError
    with pytest.raises(AttributeError, match="no attribute 'runs'"):
        _ = neurofed.runs


def test_arguments_are_the_options_of_the_command_with_its_defaults() -> None:
    options = command.make_context("run", []).params
    arguments = {*inspect.signature(neurofed.run).parameters, *MoreOptions.__annotations__}
    of_simulator = {"per_round", "client_dropout", "deadline_s", "population", "ray"}
    assert options.keys() - {"run_file", "listen", "as_json"} == arguments - {"options", "progress"} - of_simulator
    asked = {field.name: options[field.name] for field in RunSpec.DESCRIPTOR.fields if field.name in options}
    asked = {name: x[0] if isinstance(x, tuple) and x else x for name, x in asked.items()}  # the command takes lists
    assert neurofed.run_spec() == to_spec(asked)


def test_values_of_python_and_numpy_are_taken() -> None:
    run = neurofed.run_spec(
        "tclsta",
        rounds=np.int64(3),
        seed=None,
        chip=Path("/srv/my.toml"),
        scale_work=True,
        join_timeout_s=5,
        settings={"workload.lr": np.float32(0.5), "workload.carry_state": False, "strategy.lr": 1},
    )
    assert (run.workload, run.rounds, run.seed, run.chip) == ("tclsta", 3, 0, "/srv/my.toml")
    assert (run.scale_work, run.join_timeout_s) == (True, 5.0)
    assert dict(run.settings) == {"lr": "0.5", "carry_state": "false"}
    assert dict(run.strategy_settings) == {"lr": "1"}


@pytest.mark.parametrize(
    ("wrong", "kind", "text"),
    [
        ({"workload": "video-clasification"}, UnknownNameError, "did you mean 'video-classification'"),
        ({"preset": "tny"}, UnknownNameError, "did you mean 'tiny'"),
        ({"round": 3}, UnknownNameError, "did you mean 'rounds'"),
        ({"rounds": 2.5}, ConfigError, "'rounds': expected a whole number, got 2.5"),
        ({"rounds": True}, ConfigError, "'rounds': expected a whole number"),
        ({"workers": 10**12}, ConfigError, "workers: expected 1 to"),
        ({"chip": []}, ConfigError, "expected a chip or a list of chips"),
        ({"chip": ["core20_28nm", "nochip"]}, NeuroFedError, "nochip"),
        ({"settings": {"frames": 8}}, ConfigError, "such as 'workload.frames'"),
        ({"settings": {"workload.frame": 8}}, UnknownSettingError, "did you mean 'frames'"),
        ({"settings": "workload.frames=8"}, ConfigError, "expected a dict"),
        ({"data": "camera"}, ConfigError, "one name and its folder"),
        ({"progress": "yes"}, ConfigError, "expected True, False or a function"),
        ({"initial": "gone"}, ConfigError, "'gone' is neither a model file nor a run"),
        ({"initial": "../gone"}, ConfigError, "initial: invalid name"),
        ({"resume": "gone"}, RunNotFoundError, "'gone'"),
        ({"resume": "gone", "rounds": 3}, ConfigError, "rounds: cannot be used with resume"),
        ({"resume": "gone", "run_id": "new"}, ConfigError, "run_id: cannot be used with resume"),
    ],
)
def test_a_wrong_option_is_named_and_nothing_is_written(
    wrong: dict[str, Any], kind: type[NeuroFedError], text: str, tmp_path: Path
) -> None:
    with pytest.raises(kind, match=text):
        neurofed.run(**wrong, out=tmp_path / "runs")
    assert not (tmp_path / "runs").exists()


def test_a_chip_file_of_this_machine_is_not_submitted() -> None:
    with pytest.raises(ConfigError, match="an absolute path"):
        neurofed.run_spec(chip="my.toml")


def test_a_folder_without_a_run_is_told_of(tmp_path: Path) -> None:
    with pytest.raises(RunNotFoundError, match="no run named"):
        neurofed.open_run(tmp_path)

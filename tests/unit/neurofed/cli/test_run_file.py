"""Run files: options of a run and the settings of what it chooses."""

import click
import pytest

from neurofed.cli.data.choice import choose_workload_of_preset
from neurofed.cli.options import run_options, to_spec
from neurofed.cli.run import run
from neurofed.cli.run_file import load_run_file, merge_settings
from neurofed.errors import ConfigError, UnknownNameError
from neurofed.options.spec import OPTIONS


def _load(tmp_path, text):
    file = tmp_path / "run.toml"
    file.write_text(text)
    context = click.Context(run_options(click.command("submit")(lambda: None)))
    return load_run_file(context, click.Option(["--x"]), file), context.default_map


def test_each_choice_has_a_table_and_flags_win(tmp_path):
    text = """
        strategy = "fedadam"
        selection = "uniform"
        [settings]
        carry_state = false
        [strategy-settings]
        lr = 0.5
        tau = 1e-3
        [selection-settings]
        fraction = 0.25
    """
    settings, options = _load(tmp_path, text)
    assert options == {"strategy": "fedadam", "selection": "uniform"}
    assert settings == {
        "workload.carry_state": "false",
        "strategy.lr": "0.5",
        "strategy.tau": "0.001",
        "selection.fraction": "0.25",
    }
    assert merge_settings(settings, ("strategy.lr=2", "codec.k=1"))[1:] == (
        "strategy.lr=2",
        "strategy.tau=0.001",
        "selection.fraction=0.25",
        "codec.k=1",
    )


@pytest.mark.parametrize(
    "text", ["strategy-settings = 3", "[privacy-settings]\na = [1]", "[settings.strategy]\nlr = 1"]
)
def test_a_table_that_is_none_is_named(tmp_path, text):
    with pytest.raises(ConfigError, match=r"expected a table \[(strategy-|privacy-|)settings\] of KEY = VALUE"):
        _load(tmp_path, text)


def test_an_unknown_table_is_told_with_the_nearest(tmp_path):
    with pytest.raises(UnknownNameError, match="did you mean 'strategy-settings'"):
        _load(tmp_path, "[stratgy-settings]\nlr = 1")


def test_a_flag_replaces_a_setting_that_the_file_writes_with_dashes():
    assert merge_settings({"codec.down-rank": "3"}, ("codec.down_rank=4",)) == ("codec.down-rank=4",)


@pytest.mark.parametrize(
    ("line", "told"),
    [
        ("rounds = 3.7", "rounds: expected a whole number, got 3.7"),
        ("workers = true", "workers: expected a whole number, got true"),
        ("min-workers = 'two'", "min-workers: expected a whole number, got two"),
        ("rounds = [3]", r"rounds: expected a whole number, got \[3\]"),
        ("seed = 2026-01-01", "seed: expected a whole number, got 2026-01-01"),
        ("join_timeout_s = 00:10:00", "join-timeout-s: expected a number, got 00:10:00"),
        ("trace = 'maybe'", "trace: expected true or false, got maybe"),
        ("strategy = ['fedavg']", "strategy: expected a string, got"),
        ("codec.name = 'top-k'", "codec: expected a string, got"),
    ],
)
def test_a_value_of_another_kind_is_refused_by_its_key(tmp_path, line, told):
    with pytest.raises(ConfigError, match=rf"run\.toml: {told}"):
        _load(tmp_path, line)


def test_values_are_taken_as_on_the_command_line(tmp_path):
    _, options = _load(tmp_path, "rounds = 3.0\nseed = '7'\ntrace = false\njoin-timeout-s = 5\nscale-work = 'yes'")
    command = run_options(click.command("submit")(lambda **given: given))
    given = command.main([], default_map=options, standalone_mode=False)
    assert (given["rounds"], given["seed"], given["join_timeout_s"]) == (3, 7, 5.0)
    assert (given["trace"], given["scale_work"]) == (False, True)


@pytest.mark.parametrize("option", ["rounds", "workers", "min-workers", "seed", "updates", "buffer", "max-staleness"])
@pytest.mark.parametrize("value", ["99999999999", "-99999999999999999999"])
def test_a_number_that_no_run_can_have_is_refused_with_its_bounds(option, value):
    command = run_options(click.command("submit")(lambda **given: to_spec({**given, "chip": ""})))
    with pytest.raises(ConfigError, match=rf"^{option}: expected .*\d, got {value}$"):
        command.main([f"--{option}", value], standalone_mode=False)


def test_a_run_file_takes_every_option_of_run(tmp_path):
    flags = {option.opts[0].removeprefix("--") for option in run.params if isinstance(option, click.Option)}
    values = {"out": '"elsewhere"', "device": '"cpu"', "http": '"off"', "listen": '"127.0.0.1:1"', "resume": '"r"'}
    values |= {"json": "true", "baselines": "true", "set": '["workload.lr=0.5"]', "run-id": '"r"'}
    assert flags - {option.key for option in OPTIONS.values()} == values.keys()
    (tmp_path / "run.toml").write_text("".join(f"{key} = {value}\n" for key, value in values.items()))
    given = run.make_context("run", [str(tmp_path / "run.toml")]).params
    assert (given["out"].name, given["http"], given["as_json"]) == ("elsewhere", "off", True)
    assert given["run_file"] == {"workload.lr": "0.5"}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("arguments", "chosen"),
    [
        ("--preset resnet18", {"workload": "image-classification"}),
        ("--preset fine-tuned", {}),
        ("--preset tiny", {}),
        ("--preset resnet18 --workload videos", {}),
    ],
)
def test_a_preset_that_only_one_workload_has_chooses_it(arguments, chosen):
    with run.make_context("run", arguments.split()) as context:
        options = {name: context.params[name][0] for name in ("workload", "preset")}  # the command takes lists
        assert choose_workload_of_preset(options) == chosen

"""Advice works if it is followed, no argument is ignored silently, and help and completion know the names."""

import json
import re
import shlex
from pathlib import Path

import click
import pytest
from click.shell_completion import ShellComplete
from click.testing import CliRunner
from PIL import Image
from support.common import need
from support.predict import stored_run

import neurofed
from neurofed.api.local_run import LocalRun
from neurofed.cli import cli
from neurofed.cli.examples import EXAMPLES
from neurofed.cli.serve import join
from neurofed.errors import NeuroFedError, UnreachableError, nearest
from neurofed.v1.control_pb2 import RunSpec
from workloads import registry

IMAGES = "--workload image-classification"


class Started(Exception):  # noqa: N818
    """All checks have passed, and the command would begin its work."""


@pytest.fixture(autouse=True)
def _stop_before_the_work(tmp_path, monkeypatch):
    def start(*arguments, **_):
        raise Started(*arguments)

    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(LocalRun, "processes", start)
    monkeypatch.setattr(LocalRun, "open_simulation", start)
    for name in (
        *("server.app.main", "worker.app.main", "worker.estimate.estimate", "neurofed.cluster.containers.connect"),
        *("neurofed.cli.aggregator.AggregatorClient", "neurofed.client.AggregatorClient"),
        *("neurofed.cli.doctor._run_checks", "neurofed.cli.predict.upscale.load_scaled_model"),
        *("neurofed.api.evaluating.evaluate", "neurofed.cli.predict.command._make_local_source"),
    ):
        monkeypatch.setattr(name, start)
    monkeypatch.setattr("neurofed.system.log.configure", lambda *_: None)
    for module in ("aggregator", "predict.command"):
        monkeypatch.setattr(f"neurofed.cli.{module}.exit_with_reader", lambda _: None)


def call(line):
    return CliRunner().invoke(cli, shlex.split(line))


def refusal(line):
    result = call(line)
    assert result.exit_code == 2 or isinstance(result.exception, NeuroFedError), result.exception
    return result.stderr if result.exit_code == 2 else str(result.exception)


def started(line):
    result = call(line)
    assert isinstance(result.exception, Started), (result.exception, result.output)
    return result.exception.args[0]


def write_files(folder, workers, ending="png", classes=("cat", "dog")):
    for worker in workers:
        for name in classes:
            (place := Path(folder, f"worker-{worker}", name)).mkdir(parents=True)
            for number in range(4):
                Image.new("RGB", (8, 8), (worker, number, ord((name or " ")[0]))).save(
                    place / f"{number}.{ending}", "PNG"
                )


@pytest.mark.parametrize("mistake", ["--lr 0.01", "--learning-rate=0.01", "--set lr=0.01"])
def test_a_setting_in_the_wrong_place(mistake):
    advice = re.search(r"--set workload\.\S+", refusal(f"run {mistake}"))[0].replace("VALUE", "0.01")
    assert registry.resolve_settings(started(f"run {advice}").spec).lr == 0.01


def test_only_similar_names_are_suggested():
    assert "did you mean 'lr'" in refusal("run --set workload.learning_rate=1")
    assert "did you mean" not in nearest("pretrained", ["full", "small", "tiny"])
    assert "--set" not in refusal("run --roundz 3")


def test_the_preset_of_another_workload():
    names = refusal("run --preset pretrained").partition("--workload ")[2].split(" or ")
    assert "image-classification" in names
    for name in names:
        assert started(f"run --preset pretrained --workload {name}").spec.workload == name


@pytest.mark.slow
def test_each_workload_that_is_offered_for_private_data_takes_them():
    offered = refusal("run --workload changing-world --data camera=parts").partition("one of: ")[2].split(", ")
    assert "video-classification --preset full" in offered
    for choice in offered:
        assert started(f"submit --data camera --workload {choice}")
        name, _, preset = choice.partition(" --preset ")
        assert registry.resolve_settings(neurofed.run_spec(name, preset=preset or "small", data="camera"))


@pytest.mark.slow
def test_too_few_folders_and_a_folder_that_is_not_split():
    write_files("my parts", range(3))
    advice = re.search(r"use (--workers \d+)", refusal(f"run {IMAGES} --data 'a=my parts' --workers 5"))[1]
    assert started(f"run {IMAGES} --data 'a=my parts' {advice}").spec.workers == 3
    split = re.search(r"`neurofed (.*)`", refusal(f"run {IMAGES} --data 'a=my parts/worker-0' --workers 2"))[1]
    assert split.replace("--workers 2", "--workers 5") in refusal("run --data 'my parts/worker-0'")
    assert started(call(split).stdout.splitlines()[-1].partition("neurofed ")[2]).spec.workers == 2
    assert "is not a folder" in refusal(f"run {IMAGES} --data a=nowhere")


@pytest.mark.parametrize(
    ("ending", "classes", "workload", "preset"),
    [
        ("png", ("cat", "dog"), "image-classification", "pretrained"),
        ("png", ("",), "super-resolution", "fast"),
        ("mp4", ("walk", "run"), "tclsta", "fused"),
        ("mp4", ("",), "video-captioning", "pretrained"),
        ("aedat4", ("left", "right"), "tclsta", "events"),
    ],
)
def test_a_folder_alone_is_enough(ending, classes, workload, preset):
    if ending == "mp4":
        need("av", "video")
    write_files("my parts", (1, 2, 3), ending, classes)
    for folder in Path("my parts").iterdir() if workload == "video-captioning" else ():
        (folder / "captions.csv").write_text("".join(f"{number}.mp4,a cat\n" for number in range(4)))
    result = call("run --data 'my parts' --json")
    run = result.exception.args[0].spec
    assert (run.workload, run.preset, run.workers, run.data) == (workload, preset, 3, "my-parts")
    shown = "videos" if workload == "tclsta" else workload
    assert (result.stdout, f"using --workload {shown} --preset {preset} --workers 3\n" in result.stderr) == (
        "",
        True,
    )


@pytest.mark.parametrize(
    ("red", "options", "is_mentioned"), [(200, "", True), (90, "", False), (200, "--preset fused", False)]
)
def test_kinetics_is_mentioned_for_colour_clips_without_a_preset(red, options, is_mentioned):
    need("av", "video")
    write_files("clips", (1, 2), "mjpeg", ("walk", "run"))
    for file in Path("clips").rglob("*.mjpeg"):
        Image.new("RGB", (16, 16), (red, 90, 90)).save(file, "JPEG")
        file.write_bytes(3 * file.read_bytes())
    assert ("--preset kinetics" in call(f"run --data clips {options}").stderr) == is_mentioned


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("run --data a=parts", "image-classification pretrained 6"),
        ("run --data parts --preset tiny --workers 2", "image-classification tiny 2"),
        ("run --data parts --workload interpolation", "interpolation small 6"),
        ("run run.toml --data parts", "image-classification tiny 4"),
        ("simulate --data parts --preset tiny", "image-classification tiny 6"),
        ("simulate --data parts --preset tiny --clients 2", "image-classification tiny 2"),
        (f"run {IMAGES} --data a=parts", "image-classification pretrained 6"),
        (f"run {IMAGES} --preset small --data parts", "image-classification small 6"),
        ("simulate --workload super-resolution --data parts", "super-resolution fast 6"),
        ("run workload.toml --data parts", "super-resolution fast 6"),
        ("run --preset full --data a=clips", "video-classification full 6"),
    ],
)
def test_the_folder_decides_only_what_is_open(line, expected):
    if "clips" in line:
        need("av", "video")
    write_files("parts", range(6))
    write_files("clips", range(6), "mp4")
    Path("run.toml").write_text("preset = 'tiny'\nworkers = 4")
    Path("workload.toml").write_text("workload = 'super-resolution'")
    run = started(line).spec
    assert f"{run.workload} {run.preset} {run.workers}" == expected


@pytest.mark.slow
def test_the_initial_model_decides_before_the_data():
    write_files("parts", range(2))
    stored_run(Path("runs"), "first", RunSpec(workload="image-classification", preset="tiny", workers=2, rounds=1))
    assert call("export first --model elsewhere.safetensors").exit_code == 0
    for line in ("run --initial first", "simulate --initial elsewhere.safetensors", f"run {IMAGES} --initial first"):
        run = started(f"{line} --data parts").spec
        assert (run.workload, run.preset, run.workers) == ("image-classification", "tiny", 2)
    assert started("run --data parts --initial first --preset small").spec.preset == "small"
    with pytest.raises(Started) as found:
        neurofed.run(data={"own": "parts"}, initial="first", progress=False)
    assert found.value.args[0].spec.preset == "tiny"


@pytest.mark.slow
def test_no_workload_is_guessed_without_examples_or_classes():
    write_files("notes", range(2), "txt")
    write_files("clips", range(2), "mp4", ("",))
    assert "found no images" in refusal("run --data notes")
    assert "add --workload" in refusal("run --data clips")


def test_a_resumed_run_keeps_the_name_of_its_data():
    write_files("parts", range(2))
    stored_run(
        Path("runs"), "r", neurofed.run_spec("image-classification", preset="small", workers=2, data="camera"), rounds=0
    )
    assert started("run --resume r --data parts").data.name == "camera"


def test_the_runs_of_this_machine_are_listed(monkeypatch):
    def refuse(*_):
        raise UnreachableError("no answer")

    monkeypatch.setattr("neurofed.cli.aggregator.AggregatorClient", refuse)
    assert refusal("runs") == "no answer"
    for name in ("first", "second", "damaged"):
        stored_run(Path("runs"), name, neurofed.run_spec(rounds=3), rounds=0)
    Path("runs/damaged/events.jsonl").write_text("no event\n")
    done = call(re.search(r"`neurofed (.*)`", refusal("runs"))[1] + " --json")
    assert (done.exit_code, "left out the run damaged" in done.stderr) == (0, True)
    assert [(row["run_id"], row["rounds"]) for row in json.loads(done.stdout)] == [("second", 3), ("first", 3)]
    assert [line.split()[0] for line in call("runs").stdout.splitlines()] == ["second", "first"]
    assert call("runs --address 127.0.0.1:1").stdout == ""
    monkeypatch.setenv("NEUROFED_RUNS_ADDRESS", "127.0.0.1:1")
    assert (call("runs").stdout, call("runs --out runs").exit_code) == ("", 0)


@pytest.mark.parametrize("command", ["predict", "evaluate"])
def test_a_missing_run(command):
    assert "`neurofed run` trains one" in refusal(f"{command} .")
    stored_run(Path("runs"), "first", neurofed.run_spec(), rounds=0)
    assert refusal(f"{command} .").split()[-1] == "first"


def test_a_token_before_the_authority():
    assert call(re.search(r"`neurofed (.*)`", refusal("provision token pki board"))[1]).exit_code == 0
    assert call("provision token pki board").exit_code == 0


def test_a_worker_without_join(monkeypatch):
    found = {}
    monkeypatch.setattr(join, "callback", lambda **options: found.update(options))
    call(re.search(r"`neurofed (.*)`", refusal("worker 127.0.0.1:1"))[1])
    assert found["address"] == "127.0.0.1:1"


def test_private_data_get_no_estimate_of_other_data():
    Path("run.toml").write_text('workload = "image-classification"\ndata = "camera"')
    assert "cannot estimate a run on local data" in refusal("estimate run.toml")


@pytest.mark.parametrize(
    ("line", "ignored"),
    [
        ("run --set workload.optimizer=sgd --set workload.momentum=0.5 --set workload.rounds=2", ""),
        ("run --set workload.momentum=0.5 --set workload.per-round=2", "workload.momentum workload.per-round"),
        ("run --rounds 2 --set workload.rounds=3 --set workload.alpha=1", "workload.alpha workload.rounds"),
        ("run --set workload.partition=dirichlet --set workload.alpha=1", ""),
        (f"submit {IMAGES} --data a --set workload.partition=classes", "workload.partition"),
        ("run --workload super-resolution --set workload.bands=true --set workload.hints=1", "workload.bands"),
        ("submit --local-steps 2 --set workload.local_epochs=2", "workload.local_epochs"),
        ("submit --workload elsewhere --set workload.momentum=0.5", ""),
        ("simulate --clients 3 --workers 2 --round-timeout-s 5", "--round-timeout-s --workers"),
        ("estimate --codec int8 --selection uniform --set selection.fraction=0.5", "--selection selection.fraction"),
        ("simulate --clients 3 --set workload.clients=4 --set workload.per_round=2", "workload.clients"),
        ("simulate --per-round 3 --set workload.per_round=2", "workload.per_round"),
        ("estimate --no-trace --rounds 2", "--no-trace"),
        ("upscale . --out large.png", "--out"),
        ("upscale . --run a --out elsewhere", ""),
        ("upscale --onnx a.onnx -o large.png", "--output"),
        ("predict . --model a --out results --tls-dir pki", "--out --tls-dir"),
        ("predict . --run a --attention maps -o images", "--output"),
        ("evaluate . --model a --out results", "--out"),
        ("models a --address 127.0.0.1:1 --out elsewhere", "--out"),
        ("monitor 127.0.0.1:1 --address 127.0.0.1:2 --plain --json", "--address --plain"),
        ("server --enrol-listen 127.0.0.1:0 --tls-revoked list", "--tls-revoked --enrol-listen"),
        ("worker join 127.0.0.1:1 --name a --enrol-address a:1 --serve-tls-dir a", "--enrol-address --serve-tls-dir"),
        ("worker budget --state-dir . --name a", "--name"),
        ("doctor --insecure", "--insecure"),
        ("cluster fault kill worker-1 --for-s 3 --rate-kbit 5", "--for-s --rate-kbit"),
        ("profile nmnist --preset tiny --json", "--preset"),
        ("sweep nmnist --set cores.count=2 --vary cores.count=4 --seed 1 --json", "--seed --set cores.count=2"),
    ],
)
def test_an_argument_without_effect_gets_a_warning(line, ignored):
    result = call(line)
    assert result.exit_code == 0 or isinstance(result.exception, Started), result.exception
    assert " ".join(re.findall(r"^warning: (.*?) has no effect ", result.stderr, re.MULTILINE)) == ignored


def test_a_file_of_defaults_causes_no_warning():
    Path("defaults.toml").write_text("[upscale]\nout = 'elsewhere'")
    assert call("--config defaults.toml upscale .").stderr == ""


@pytest.mark.parametrize("name", EXAMPLES)
def test_the_examples_of_the_help_are_understood(name):
    for path in ("photo.jpg", "photos", "run.toml"):
        Path(path).touch()
    lines = re.findall(rf"^ +neurofed ({name}\b.*)$", call(f"{name} --help").stdout.partition("Examples:")[2], re.M)
    assert len(lines) == len(EXAMPLES[name])
    for line in lines:
        command, arguments = cli, shlex.split(line)
        while isinstance(command, click.Group):
            command = command.get_command(click.Context(command), arguments.pop(0))
        command.make_context(name, arguments)


@pytest.mark.parametrize(
    ("line", "names"),
    [
        ("sim", "simulate"),
        ("run --workload video-", "video-captioning video-classification"),
        ("run --workload interpolation --preset ", "small tiny"),
        ("run --workload unknown --preset ", ""),
        ("run --preset pre", "pretrained"),
        ("submit --strategy fedy", "fedyogi"),
        ("run --chip sin", "single_core"),
        ("workloads inter", "interpolation"),
        ("predict --run ", "first"),
        ("report --out elsewhere ", "second"),
        ("unknown --", "--version --config --help"),
    ],
)
def test_the_shell_completes_names(line, names):
    stored_run(Path("runs"), "first", neurofed.run_spec(), rounds=0)
    stored_run(Path("elsewhere"), "second", neurofed.run_spec(), rounds=0)
    *arguments, typed = line.split(" ")
    found = ShellComplete(cli, {}, "neurofed", "_NEUROFED_COMPLETE").get_completions(arguments, typed)
    assert [item.value for item in found] == names.split()


@pytest.mark.parametrize(
    ("options", "fraction"),
    [
        ("--clients 8 --min-workers 2", "0.25"),
        ("--workers 4", "0.5"),
        ("--clients 8 --per-round 6 --min-workers 6", "0.75"),
        ("--clients 8 --selection uniform --set selection.fraction=0.5", "0.5"),
        ("--clients 8 --selection all", None),
    ],
)
def test_the_setting_per_round_holds_unless_an_option_replaces_it(options, fraction):
    (local_run,) = call(f"simulate --set workload.per_round=2 {options}").exception.args
    assert local_run.spec.selection_settings.get("fraction") == fraction


def test_the_server_takes_off_for_no_page():
    assert call("server --http off").exception.args[0].http is None

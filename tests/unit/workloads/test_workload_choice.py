"""One function chooses workload and preset, from what the workers offer."""

import json
from unittest.mock import MagicMock

import pytest
from click.testing import CliRunner

import neurofed
from neurofed.cli import cli
from neurofed.errors import ConfigError
from neurofed.v1.monitor_pb2 import WorkerEntry
from server.web.submission import list_choices, list_workloads, read_spec
from worker.data.offers import FolderWatch
from workloads.choice import choose_preset, choose_workload


def offer(folder, files, disclosure="classes"):
    for name in files.split():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text("file,caption\n1.mp4,a dog runs\n")
    watch = FolderWatch({"own": folder}, disclosure)
    watch.look()
    return watch.offers[0]


each_kind_of_data = pytest.mark.parametrize(
    ("files", "workload", "preset"),
    [
        ("a/1.png b/2.png", "image-classification", "pretrained"),
        ("1.png 2.png", "super-resolution", "fast"),
        ("a/1.mp4 b/2.mp4", "tclsta", "fused"),
        ("a/1.aedat b/2.aedat", "tclsta", "events"),
        ("1.mp4 captions.csv", "video-captioning", "pretrained"),
    ],
)


@each_kind_of_data
def test_the_page_and_its_route_choose_as_the_commands_do(tmp_path, files, workload, preset):
    offers = [offer(tmp_path, files)] * 3
    assert choose_workload("own", offers)[:3] == (workload, preset, 3)
    assert list_choices(offers)[0].items() >= {"data": "own", "workload": workload, "preset": preset}.items()
    run = read_spec(b'{"data": "own"}', offers)
    assert (run.workload, run.preset, run.workers) == (workload, preset, 3)


class Decided(Exception):  # noqa: N818
    """A command has its run, and would go on with its work."""


def find_preset(call):
    with pytest.raises(Decided) as decided:
        call()
    return decided.value.args[0].preset


@pytest.mark.slow
@each_kind_of_data
def test_naming_the_workload_gives_the_same_preset_in_each_interface(tmp_path, monkeypatch, files, workload, preset):
    def stop(run, *_, **__):
        raise Decided(run)

    def command(line):
        return find_preset(lambda: CliRunner().invoke(cli, line.split(), catch_exceptions=False))

    monkeypatch.chdir(tmp_path)
    offers = [offer(tmp_path / "parts" / "worker-0", files)]
    (tmp_path / "run.toml").write_text(f"workload = '{workload}'")
    client = MagicMock(**{"workers.return_value": [WorkerEntry(data=offers)], "queue_run.side_effect": stop})
    client.__enter__.return_value = client
    monkeypatch.setattr("neurofed.cli.aggregator.AggregatorClient", lambda *_: client)
    for module in ("cli.run", "cli.simulate", "api.training"):
        monkeypatch.setattr(f"neurofed.{module}.prepare_local_run", stop)

    found = {
        "run": command(f"run --workload {workload} --data parts"),
        "run file": command("run run.toml --data parts"),
        "simulate": command(f"simulate --workload {workload} --data parts"),
        "submit": command(f"submit --workload {workload} --data own"),
        "Python": find_preset(lambda: neurofed.run(workload, data={"own": "parts"})),
        "HTTP": read_spec(json.dumps({"workload": workload, "data": "own"}).encode(), offers).preset,
        "dashboard": next(one["data_presets"]["own"] for one in list_workloads(offers) if one["name"] == workload),
    }
    monkeypatch.setattr("workloads.registry.resolve_settings", stop)
    found["data check"] = command(f"data check parts --workload {workload}")
    assert found == dict.fromkeys(found, preset)


def test_a_named_workload_gets_the_preset_for_the_kind_of_data_that_it_reads(tmp_path):
    offers = [offer(tmp_path, "a/1.png a/2.png b/3.png b/4.png a/5.aedat b/6.aedat")]
    assert choose_workload("own", offers).workload == "image-classification"
    assert choose_preset("videos", lambda: offers) == "events"
    assert choose_preset("super-resolution", lambda: offers) == "fast"


def test_data_that_nobody_has_described_get_the_preset_for_the_usual_kind():
    assert neurofed.run_spec("videos", data="own").preset == "fused"
    assert neurofed.run_spec("videos", preset="small", data="own").preset == "small"
    assert neurofed.run_spec("videos").preset == "small"
    assert neurofed.run_spec("only-the-aggregator-has-it", data="own").preset == "small"


@pytest.mark.parametrize(
    ("settings", "preset"),
    [
        ({"backbone": "resnet50.safetensors"}, "pretrained"),
        ({"collaboration": "per-class"}, "pretrained"),
        ({"lr": "0.002"}, "fused"),
        ({"backbone": "resnet18.safetensors", "frozen_backbone": "hog"}, "fused"),
    ],
)
def test_settings_of_the_frozen_video_preset_keep_their_meaning(tmp_path, settings, preset):
    assert choose_workload("own", [offer(tmp_path, "a/1.mp4 b/2.mp4")], settings).preset == preset


@pytest.mark.parametrize("disclosure", ["size", "name"])
def test_withheld_classes_are_not_taken_for_super_resolution(tmp_path, disclosure):
    offers = [offer(tmp_path, "a/1.png b/2.png", disclosure)]
    assert list_choices(offers) == []
    with pytest.raises(ConfigError, match=r"do not report .*: add --workload"):
        choose_workload("own", offers)


def test_workers_with_another_kind_of_data_are_not_waited_for(tmp_path):
    offers = [
        offer(tmp_path / "1", "a/1.png a/2.png b/3.png"),
        offer(tmp_path / "2", "a/1.png b/2.png", "name"),
        offer(tmp_path / "3", "a/1.mp4 b/2.mp4"),
    ]
    assert choose_workload("own", offers) == ("image-classification", "pretrained", 2, "3 images of 2 classes")


@pytest.mark.slow
@pytest.mark.parametrize("folders", [2, 7])
def test_each_folder_gets_a_worker_unless_the_user_names_their_number(tmp_path, monkeypatch, folders):
    def stop(run, *_, **__):
        raise Decided(run)

    def count_workers(call, *arguments, **options):
        with pytest.raises(Decided) as decided:
            call(*arguments, **options)
        return decided.value.args[0].workers

    monkeypatch.chdir(tmp_path)
    for number in range(folders):
        offer(tmp_path / "parts" / f"worker-{number}", "a/1.png b/2.png")
    for module in ("cli.run", "cli.simulate", "api.training"):
        monkeypatch.setattr(f"neurofed.{module}.prepare_local_run", stop)
    for command in ("run", "simulate"):
        line = f"{command} --workload image-classification --data own=parts"
        assert count_workers(CliRunner().invoke, cli, line, catch_exceptions=False) == folders
        assert count_workers(CliRunner().invoke, cli, f"{line} --workers 1", catch_exceptions=False) == 1
    assert count_workers(neurofed.run, "image-classification", data={"own": "parts"}) == folders

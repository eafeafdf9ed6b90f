"""A remote worker opens only what its owner has named."""

import dataclasses
import os
import sys
from contextlib import contextmanager
from typing import Literal, get_origin, get_type_hints

import pytest
import torch
from flwr.app import ConfigRecord, Context, RecordDict
from support.folders import write_folder, write_image

import neurofed
from neurofed import flower
from neurofed.errors import NeuroFedError, PrivateError
from neurofed.options import spec
from worker.client_app import build_app
from worker.privacy.allowed import require_allowed
from workloads import registry
from workloads.settings import PlainText

_watches = []


def _audit(event, arguments):
    for word, seen in _watches:
        if event.partition(".")[0] in ("open", "os", "glob", "pathlib", "shutil", "import", "urllib"):
            seen += [event for one in arguments[:1] if word in str(one)]


sys.addaudithook(_audit)


@contextmanager
def watch(word):
    """The operations on files and modules with this word in their name."""
    _watches.append((word, seen := []))
    try:
        yield seen
    finally:
        _watches.clear()


def describe_run(workload="image-classification", preset="tiny", **options):
    run = spec.default_spec()
    run.MergeFrom(type(run)(workload=workload, preset=preset, **options))
    return run


def send(run, node, kind="train"):
    """The error of a task. It has no model, so it fails at the latest when the worker has prepared its data."""
    config = {**spec.to_task_config(run), "server-round": 1, "partition-id": 0, "num-partitions": 1}
    records = RecordDict({"arrays": flower.to_record({}), "config": ConfigRecord(config)})
    flower.set_identity(1, 2)
    task = flower.task_message(records, task_id="t", run_number=1, node_id=2, kind=kind, group="1")
    with pytest.raises((NeuroFedError, RuntimeError)) as raised:
        build_app()(task, Context(1, 2, node, RecordDict(), {}))
    return raised.value


@pytest.fixture
def board(tmp_path, monkeypatch):
    """The configuration of a worker that has local data, a published data set, and a folder that it never names."""
    for folder in ("offered", "published", "unnamed"):
        write_folder(tmp_path / folder, write_image, 6, 2)
    (tmp_path / "published/link").symlink_to(tmp_path / "unnamed")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path))
    return {"state-dir": "state", "data-own": str(tmp_path / "offered"), "allow": str(tmp_path / "published")}


def list_texts(settings):
    return [field.name for field in dataclasses.fields(settings) if isinstance(getattr(settings, field.name), str)]


def find_folder_data(settings):
    """The settings with which a preset reads its `folder`."""
    hint = get_type_hints(type(settings)).get("data")
    choices = hint.__args__ if get_origin(hint) is Literal else ()
    return next(({"data": one} for one in ("folder", "ucf101", "msvd") if one in choices), {})


@pytest.mark.slow
@pytest.mark.parametrize("workload", list(registry.available()))
def test_no_text_setting_makes_a_worker_open_another_folder(workload, board, tmp_path):
    presets = registry.load(workload).presets
    path = str(tmp_path / "unnamed")
    for preset, settings in presets.items():
        for name in list_texts(settings):
            given = {**(find_folder_data(settings) if name == "folder" else {}), name: path}
            run = describe_run(workload, preset, settings=given)
            if preset != "tiny":  # to build each network would take minutes
                try:
                    require_allowed(run, board)
                except NeuroFedError:
                    continue
                assert name in ("classes", "model", "sensor", "vocabulary_sha256"), f"{preset} takes a path as {name}"
                continue
            with watch("unnamed") as opened:
                send(run, board)
            assert not opened, f"{name} is opened"


@pytest.mark.slow
def test_an_allowed_folder_is_opened_and_errors_do_not_name_its_files(board, tmp_path):
    (tmp_path / "published/link").unlink()
    next((tmp_path / "published/test").iterdir()).rename(tmp_path / "published/test/ada")
    with watch("published") as opened:
        error = send(describe_run(settings={"data": "folder", "folder": "published"}), board)
    assert opened
    assert "see its log" in str(error)
    assert "ada" not in str(error)


@pytest.mark.parametrize("kind", ["train", "evaluate", "query.sums", "query.prepare"])
def test_no_kind_of_task_opens_a_chip_file(kind, board, tmp_path):
    (tmp_path / "unnamed/chip.toml").write_text("")
    with watch("unnamed") as opened:
        error = send(describe_run(chip="unnamed/chip.toml"), board, kind)
    assert "--chip: this worker's owner has not allowed" in str(error)
    assert not opened


def test_a_run_may_name_the_workers_own_chip_and_shipped_networks(board, tmp_path):
    (tmp_path / "mine.toml").write_text("")
    require_allowed(describe_run(chip=str(tmp_path / "mine.toml")), {**board, "chip": "mine.toml"})
    require_allowed(describe_run("super-resolution", "fast", settings={"student": "shipped:fast-x2"}), {})


def name_folder(folder):
    return describe_run(settings={"data": "folder", "folder": folder})


@pytest.mark.parametrize("folder", ["published", "~/published/train", "unnamed/../published"])
def test_each_path_into_an_allowed_folder_passes(folder, board):
    require_allowed(name_folder(folder), board)


@pytest.mark.parametrize(
    "folder", ["unnamed", "absent", "offered", ".", "published/../unnamed", "published/link", "published2", "a\0"]
)
def test_other_paths_are_refused(folder, board, tmp_path):
    (tmp_path / "published2").mkdir()
    with pytest.raises(PrivateError, match=r"workload\.folder: this worker's owner has not allowed"):
        require_allowed(name_folder(folder), board)


@pytest.mark.parametrize("folder", ["offered", "offered/train", "."])
def test_an_allowed_parent_does_not_open_local_data(folder, board):
    require_allowed(name_folder("unnamed"), board | {"allow": "."})
    with pytest.raises(PrivateError):
        require_allowed(name_folder(folder), board | {"allow": "."})


def test_the_environment_allows_paths_too(board, monkeypatch):
    monkeypatch.setenv("NEUROFED_ALLOW", os.pathsep.join(["other", "unnamed"]))
    require_allowed(name_folder("unnamed"), board)


def create_model(source: str = "none", activation: Literal["relu", "tanh"] = "relu", title: PlainText = "", hidden=4):
    return torch.nn.Linear(hidden, 2)


def test_the_texts_of_a_users_model_need_a_type_or_the_owners_consent(board):
    workload = neurofed.define_workload(create_model, load=list, input_shape=(4,), classes=2, name="mine", steps=1)
    with registry.provide(workload):
        typed = {"source": "none", "activation": "tanh", "title": "a/b", "hidden": "8", "classes": "a,b"}
        require_allowed(describe_run("mine", "small", data="own", settings=typed), board)
        for value in ("", "json", "owner/model", "https://models.example/a"):
            run = describe_run("mine", "small", data="own", settings={"source": value})
            require_allowed(run, board | {"allow-2": value})
            with pytest.raises(PrivateError, match=r"workload\.source"):
                require_allowed(run, board | ({"allow": "."} if value else {}))


@pytest.mark.parametrize("changed", [{}, {"folder": ""}])
def test_resolved_settings_are_checked_like_changed_ones(tmp_path, changed):
    run = describe_run(resolved_settings={"folder": str(tmp_path)}, settings=changed)
    with pytest.raises(PrivateError, match=r"workload\.folder"):
        require_allowed(run, {})
    require_allowed(run, {"allow-0": str(tmp_path)})

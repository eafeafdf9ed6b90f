"""Each number among the settings has a limit: its range, or the memory. A new setting without one fails here."""

import dataclasses
import subprocess
import sys

import pytest
from PIL import Image

from neurofed.api.memory_check import require_memory
from neurofed.errors import ConfigError
from neurofed.options import settings as settings_module
from neurofed.options import spec
from server.runs import validation
from worker.trainer import Trainer
from workloads import registry
from workloads.training import footprint

HUGE = str(10**18)
ANY_SIZE = {
    *("batch_size", "micro_batch", "test_size", "down_whole"),  # upper bounds
    *("lr_half_rounds", "spatial_rounds", "temporal_rounds", "joint_rounds", "change_after"),  # only compared
    *("min_count", "shake", "own_patches"),
    ("super-resolution", "test_images"),
}
"""Whole numbers that take no memory, so that the limit of their type is enough."""
BUILT_IN = [name for name, point in registry.available().items() if point.module.startswith("workloads.")]


@pytest.fixture(autouse=True)
def _four_gigabytes(monkeypatch):
    monkeypatch.setattr(footprint, "available_bytes", lambda: 4 * 10**9)


def make_run(workload="image-classification", preset="tiny", options=(), **settings):
    run = spec.default_spec()
    settings = {name: str(value) for name, value in settings.items()}
    run.MergeFrom(type(run)(workload=workload, preset=preset, settings=settings, **dict(options)))
    return run


def check(run, processes=1, devices=("cpu",), folder=None):
    require_memory(run, validation.check(run), processes, devices, folder)


def list_absurd_values(kind, owner):
    for field in dataclasses.fields(kind):
        number = settings_module._read_type_hints(kind)[field.name]
        number = getattr(number, "__origin__", number)
        if number in (int, float):
            any_size = number is float or not ANY_SIZE.isdisjoint((field.name, (owner, field.name)))
            for value in ("-1", "nan", "1e300", "9" * 25, *(() if any_size else (HUGE,))):
                if number is int or value != "9" * 25:
                    yield field.name, value


def is_refused(run, name):
    try:
        check(run)
    except ConfigError as error:
        return name in str(error).replace("-", "_") and "\n" not in str(error)
    return False


@pytest.mark.slow
@pytest.mark.parametrize("workload", BUILT_IN)
def test_each_setting_of_a_workload_has_limits(workload):
    absurd = list(list_absurd_values(type(registry.load(workload).presets["tiny"]), workload))
    assert ("rounds", HUGE) in absurd
    assert [(name, value) for name, value in absurd if not is_refused(make_run(workload, **{name: value}), name)] == []


@pytest.mark.parametrize("kind", [kind for kind in spec.CHOICES if kind != "workload"])
def test_each_setting_of_the_other_parts_has_limits(kind, monkeypatch):
    read, seen, accepted, count = settings_module._read_type_hints, [], [], 0
    monkeypatch.setattr(settings_module, "_read_type_hints", lambda cls: seen.append(cls) or read(cls))
    for part in spec.CHOICES[kind].names:
        seen.clear()
        with pytest.raises(ConfigError):
            validation._FACTORIES[kind](part, {"no-such-setting": "1"})
        for name, value in [pair for cls in set(seen) for pair in list_absurd_values(cls, part)]:
            run, count = make_run(options={kind: part, spec.CHOICES[kind].settings: {name: value}}), count + 1
            accepted += [] if is_refused(run, name) else [(part, name, value)]
    assert count
    assert accepted == []


@pytest.mark.parametrize("workload", BUILT_IN)
def test_each_preset_fits_into_four_gigabytes(workload):
    for settings in registry.load(workload).presets.values():
        assert not footprint.describe_shortage(settings, 1, calibrates=True)


def test_a_product_of_modest_settings_is_refused_by_their_names(monkeypatch):
    large = {"size": 128, "steps": 16, "channels": 64, "batch_size": 128}
    for name, value in large.items():
        check(make_run(**{name: value}))
    with pytest.raises(ConfigError, match=r"at least 1\d\.\d GB of memory are needed, but 4\.00 GB") as caught:
        check(make_run(**large))
    assert all(f"workload.{name}={value}" in str(caught.value) for name, value in large.items())
    check(make_run(**large, micro_batch=8))
    check(make_run(**large), devices=("cuda",))
    monkeypatch.setattr(footprint, "available_bytes", lambda: 64 * 10**9)
    check(make_run(**large))


def test_processes_and_the_width_of_a_network_count():
    with pytest.raises(ConfigError, match="1000 processes: at least"):
        check(make_run(), processes=1000)
    for model in ("vgg9", "sew_resnet18", "transformer"):
        with pytest.raises(ConfigError, match=r"workload\.width=1000"):
            check(make_run(model=model, width=1000))


def test_a_batch_has_at_most_the_examples_of_a_worker(tmp_path):
    run = make_run(options={"data": "camera"}, size=512, steps=16, channels=32, batch_size=64)
    for count in (4, 40):
        for name in ("cat", "dog"):
            (tmp_path / "worker-0" / name).mkdir(parents=True, exist_ok=True)
            for n in range(count // 2):
                Image.new("RGB", (1, 1)).save(tmp_path / "worker-0" / name / f"{n}.png")
        if count == 4:
            check(run, folder=tmp_path)
    with pytest.raises(ConfigError, match=r"workload\.size=512"):
        check(run, folder=tmp_path)


@pytest.mark.slow
def test_a_worker_checks_its_own_memory(monkeypatch):
    trainer = Trainer(spec.to_run_config(make_run(batch_size=200, steps=100)), spec.DEFAULT_CHIP)
    monkeypatch.setattr(footprint, "available_bytes", lambda: 10**8)
    with pytest.raises(MemoryError, match=r"workload\.steps=100"):
        trainer.train(trainer.build_initial_shared(), 0, 1, 1, lambda *_: None)


@pytest.mark.slow
@pytest.mark.parametrize("command", ["run", "simulate", "estimate"])
def test_a_refusal_does_not_wait_for_torch(command, tmp_path):
    script = "import atexit, sys; atexit.register(lambda: print('torch' in sys.modules)); import neurofed.__main__"
    arguments = [sys.executable, "-c", script, command, "--set", "workload.size=100000"]
    done = subprocess.run(arguments, capture_output=True, text=True, cwd=tmp_path, check=False)
    assert (done.returncode, done.stdout.splitlines()[-1], done.stderr.count("\n")) == (10, "False", 1)
    assert "workload.size=100000" in done.stderr

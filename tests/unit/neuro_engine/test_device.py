"""A device is chosen by its name, and a missing one is an error. These GPUs are made up, except in the last test."""

import subprocess
import sys

import pytest
import torch

from neuro_engine.device import DeviceError, choose_device, describe_device


@pytest.fixture
def two_gpus(monkeypatch):
    monkeypatch.setattr(torch.cuda, "device_count", lambda: 2)
    monkeypatch.setattr("neuro_engine.device._run_operation", lambda device: None)
    monkeypatch.setattr(torch.cuda, "get_device_name", lambda device: f"GPU {device.index}")


@pytest.mark.parametrize(
    ("name", "expected"), [("cpu", "cpu"), ("auto", "cuda:0"), ("cuda", "cuda:0"), ("cuda:1", "cuda:1")]
)
def test_a_name_chooses_a_device(two_gpus, name, expected):
    assert str(choose_device(name)) == expected


def test_a_gpu_is_shown_with_its_model(two_gpus):
    assert [describe_device(choose_device(name)) for name in ("cpu", "cuda:1")] == ["cpu", "cuda:1 (GPU 1)"]


def test_only_auto_takes_the_cpu_where_there_is_no_gpu(monkeypatch):
    monkeypatch.setattr(torch.cuda, "device_count", lambda: 0)
    assert choose_device("auto") == choose_device("cpu") == torch.device("cpu")
    with pytest.raises(DeviceError, match=r"there is no GPU cuda:0: .*, or use cpu"):
        choose_device("cuda")


def test_what_is_wrong_with_a_device_is_told(two_gpus, monkeypatch):
    with pytest.raises(DeviceError, match=r"there is no GPU cuda:2: choose one of cuda:0, cuda:1"):
        choose_device("cuda:2")
    for name in ("gpu", "cuda:", "cuda:-1", "cuda:0 ", ""):
        with pytest.raises(DeviceError, match=r"unknown device .*; use auto, cpu, cuda or cuda:N"):
            choose_device(name)

    def fail(device):
        raise RuntimeError("The driver is too old.\nSee a long page")

    monkeypatch.setattr("neuro_engine.device._run_operation", fail)
    with pytest.raises(DeviceError, match=r"cannot compute on the GPU cuda:0: The driver is too old; check"):
        choose_device("auto")


@pytest.mark.skipif(torch.cuda.device_count() > 0, reason="this machine has a GPU")
def test_a_listed_gpu_that_runs_no_operation_is_refused(monkeypatch):
    monkeypatch.setattr(torch.cuda, "device_count", lambda: 1)
    monkeypatch.setattr(torch.cuda, "get_device_properties", lambda device: None)
    with pytest.raises(DeviceError, match="cannot compute on the GPU cuda:0"):
        choose_device("auto")


@pytest.mark.slow
def test_a_process_can_be_made_deterministic():
    """In a process of its own, because torch's settings hold for all of it."""
    program = """
import torch
from neuro_engine.device import make_deterministic
from neuro_engine.layers import SpikingConv2d
make_deterministic()
assert torch.are_deterministic_algorithms_enabled() and not torch.backends.cudnn.benchmark
assert torch.backends.cudnn.conv.fp32_precision == torch.backends.cuda.matmul.fp32_precision == "ieee"
assert SpikingConv2d(2, 3, 3)(torch.ones(2, 1, 2, 5, 5)).shape == (2, 1, 3, 3, 3)
torch.export.export(torch.nn.Linear(2, 2), (torch.ones(1, 2),))
with torch.backends.cudnn.flags(enabled=False):
    pass
assert not torch.backends.cudnn.allow_tf32 and not torch.backends.cuda.matmul.allow_tf32
"""
    subprocess.run([sys.executable, "-W", "error", "-c", program], check=True)

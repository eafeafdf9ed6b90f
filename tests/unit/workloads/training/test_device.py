"""Each workload trains and evaluates on another device than the CPU, with the same bits and counts."""

import sys

import pytest
import support.device
import torch
from support.device import host_reads, pretend
from support.families import TINY_RUNS, assert_whole_run_completes

from neuro_engine import device as choice
from neuro_engine.chip import Chip
from neuro_engine.core_group import CoreGroup
from neuro_engine.kernels import native
from neuro_engine.layers import Readout
from neuro_engine.network import SpikingNetwork
from neurofed import metrics
from neurofed.options import spec
from neurofed.v1.control_pb2 import RunSpec
from server.rounds.evaluation import BackgroundThread, InlineWork
from worker.trainer import Trainer
from workloads import registry
from workloads.tclsta.two_streams.collaboration import Dropout
from workloads.tclsta.two_streams.stages import StageClock
from workloads.training import device
from workloads.training.parameters import loaded_state, release, state_arrays

SMALL = {
    "interpolation": {"images": "2", "size": "24", "passes": "1"},
    "video-classification": {"train_clips": "16", "test_clips": "4", "local_epochs": "1"},
}
SLOW = ("interpolation", "super-resolution", "video-captioning")
WORKLOADS = [pytest.param(name, marks=[pytest.mark.slow] * (name in SLOW)) for name in sorted(registry.available())]
pytestmark = pytest.mark.filterwarnings("ignore:.*copying from a non-meta parameter")  # the device does copy


@pytest.fixture(autouse=True)
def as_on_a_gpu(monkeypatch):
    """The CPU does without its kernels, because the other device has none."""
    monkeypatch.setattr(native, "library", lambda: None)
    # Torch has fused optimizers for GPUs, but asks for the name of the device
    optimizers = sys.modules[torch.optim.Optimizer.__module__]
    monkeypatch.setattr(optimizers, "_get_fused_kernels_supported_devices", lambda: ["cpu", "meta"])


def _run(workload):
    run = spec.default_spec()
    run.MergeFrom(RunSpec(workload=workload, preset="tiny", seed=3, settings=SMALL.get(workload, {}), local_steps=1))
    return run


def _trained(run):
    """Everything that a worker gets from a round of one step: the bits of its model, its metrics, and the scores."""
    task = registry.load(run.workload).prepare(registry.resolve_settings(run), run.seed)
    model = task.build_model()
    task.calibrate(model)
    trainer = Trainer(spec.to_run_config(run), "core20_28nm")
    result = trainer.train(state_arrays(model), 0, 2, 1, lambda *_: None)
    del result.metrics[metrics.TRAIN_S]
    bits = {name: array.tobytes() for name, array in result.arrays.items()}
    return bits, result.metrics, trainer.evaluate(result.arrays)


@pytest.mark.drill
@pytest.mark.slow
@pytest.mark.parametrize("workload", WORKLOADS)
def test_a_worker_gets_the_same_result_on_another_device(monkeypatch, workload):
    expected = _trained(_run(workload))
    with pretend() as gpu:
        monkeypatch.setattr(device, "_gpu", [gpu])
        assert _trained(_run(workload)) == expected


@pytest.mark.slow
@pytest.mark.parametrize(
    "case", [pytest.param(case, marks=[pytest.mark.drill] * (case != "tclsta fused")) for case in TINY_RUNS]
)
def test_a_whole_run_of_each_family_mixes_no_devices(monkeypatch, tmp_path, case):
    """It has the head refits, the scores and the samples, which call single layers and use buffers on the CPU."""
    monkeypatch.setattr(BackgroundThread, "submit", InlineWork.submit)  # only this thread has the device
    with pretend() as gpu:
        monkeypatch.setattr(device, "_gpu", [gpu])
        monkeypatch.setattr(device, "use", lambda *_: "cuda:0")
        assert_whole_run_completes(case, tmp_path, "cpu")


@pytest.mark.slow
@pytest.mark.parametrize("counting", [True, False])
def test_the_host_waits_for_the_device_once_in_a_step(monkeypatch, counting):
    """One copy brings the loss, the counts, and the checks of weights and gradients."""
    run = _run("video-classification")
    run.trace, run.local_steps = counting, 2
    with pretend() as gpu:
        monkeypatch.setattr(device, "_gpu", [gpu])
        trainer, reads = Trainer(spec.to_run_config(run), "core20_28nm"), []
        trainer.train(trainer.build_initial_shared(), 0, 2, 1, lambda *_: reads.append(len(host_reads)))
    first, second = reads
    assert second - first == 1, host_reads[first:second]


@pytest.mark.slow
@pytest.mark.parametrize("fused", [False, True])
def test_an_overflow_on_the_device_is_seen_without_a_copy_that_may_be_late(monkeypatch, fused):
    run_operation = support.device._run

    def run_blocking(func, args, kwargs):
        assert not kwargs.get("non_blocking"), func
        return run_operation(func, args, kwargs)

    monkeypatch.setattr(support.device, "_run", run_blocking)
    network = SpikingNetwork({"readout": Readout(4, 2)})
    network.on_cpu = torch.nn.Parameter(torch.ones(()))
    with pretend() as gpu:
        monkeypatch.setattr(device, "_gpu", [gpu])
        device.place(network)
        group = CoreGroup(network, Chip.load("core20_28nm"))
        scale, optimizer = group.scaler.get_scale(), torch.optim.Adam(network.parameters(), fused=fused)
        step = group.train_step(
            torch.ones(2, 3, 4), torch.zeros(3), lambda y, _: y.sum() * 1e4 + network.on_cpu, optimizer
        )
        assert (step.applied, step.repeats > 0, group.scaler.get_scale() < scale) == (True, True, True)
        assert all(p.isfinite().all() for p in network.parameters())
        assert network.on_cpu.item() == pytest.approx(1 - 1e-3)  # one step of Adam


@pytest.mark.slow
def test_the_aggregator_evaluates_on_another_device(monkeypatch):
    run = _run("video-classification")
    task = registry.load(run.workload).prepare(registry.resolve_settings(run), run.seed)
    model = task.build_model()
    task.calibrate(model)
    arrays, expected = state_arrays(model), task.evaluate(model)
    release(model)
    with pretend() as gpu:
        monkeypatch.setattr(device, "_gpu", [gpu])
        device.place(model)
        with loaded_state(model, arrays):
            assert {parameter.device for parameter in model.parameters()} == {gpu}
            assert task.evaluate(model) == expected
    assert not any(parameter.numel() for parameter in model.parameters())


@pytest.mark.parametrize(("sharers", "part"), [(1, None), (3, 0.3)])
def test_processes_on_one_gpu_share_its_memory(monkeypatch, sharers, part):
    parts = []
    chosen = torch.device("cuda", 0)
    monkeypatch.setattr(device, "_gpu", [])
    monkeypatch.setattr(choice, "choose_device", lambda _: chosen)
    monkeypatch.setattr(choice, "make_deterministic", lambda: None)
    monkeypatch.setattr(choice, "describe_device", str)
    monkeypatch.setattr(torch.cuda, "set_per_process_memory_fraction", lambda *given: parts.append(given))
    assert device.use("cuda", sharers) == "cuda:0"
    assert parts == ([] if part is None else [(pytest.approx(part), chosen)])


def test_the_device_belongs_to_the_process(monkeypatch):
    monkeypatch.setattr(device, "_gpu", [torch.device("cuda", 0)])
    assert device.use("cpu") == "cpu"
    model = SpikingNetwork({"readout": Readout(2, 2)})
    device.place(model)
    assert all(parameter.is_cpu for parameter in model.parameters())


def test_the_dropout_of_tclsta_is_the_same_on_another_device():
    x = torch.rand(4, 3, 5, generator=torch.Generator().manual_seed(0))

    def dropped(x):
        return Dropout(StageClock(noise=torch.Generator().manual_seed(2)))(x)

    with pretend() as gpu:
        assert torch.equal(dropped(x.to(gpu)).cpu(), dropped(x))

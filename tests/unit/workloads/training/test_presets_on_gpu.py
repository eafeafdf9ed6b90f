"""Each model family trains with the GPU's kernels and graphs.

Without a GPU, the device is imitated and its kernels do nothing, so only the number of calls means something.
"""

import sys
from types import SimpleNamespace

import pytest
import support.device
import torch
from support.common import need
from support.families import TINY_RUNS, assert_whole_run_completes, create_trainer, train_one_round

from neuro_engine.engines import forward
from neuro_engine.replay import cuda
from neurofed import metrics
from worker.trainer import LocalOptions
from workloads.training import device
from workloads.training.parameters import state_arrays

pytest.importorskip("triton", reason="triton is not installed: it comes with the extra dev")
pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore:.*copying from a non-meta parameter")]

HAS_GPU = torch.cuda.device_count() > 0
WHOLE_STEPS = (
    *("image-classification from-scratch", "image-classification fine-tuned", "image-classification pretrained"),
    *("image-classification resnet18", "image-classification resnet18-counts"),
    *("super-resolution fast", "super-resolution perceptual", "super-resolution pretrained"),
    *("tclsta events", "tclsta fine-tuned", "tclsta fused", "tclsta loose"),
)
"""The families whose network and loss are one graph."""
PLAIN_STEPS = ("super-resolution unet", "super-resolution photos")
"""Their networks keep spikes for the loss, which a replay would not renew."""
IN_CI = ("tclsta fine-tuned", "super-resolution perceptual", "image-classification resnet18-counts", PLAIN_STEPS[0])
CASES = [pytest.param(case, marks=[] if case in IN_CI else pytest.mark.drill) for case in TINY_RUNS]
STEPS = 8


@pytest.fixture
def gpu(monkeypatch):
    monkeypatch.setattr(device, "_gpu", [])
    if HAS_GPU:
        device.use("cuda")
        yield
        return
    support.device.use_gpu_kernels(monkeypatch, idle=True)
    optimizers = sys.modules[torch.optim.Optimizer.__module__]  # torch asks for the device's name before it fuses
    monkeypatch.setattr(optimizers, "_get_fused_kernels_supported_devices", lambda: ["cpu", "meta"])
    with support.device.pretend() as imitated:
        device._gpu.append(imitated)
        yield


def prepare(case, folder):
    if not case.startswith(("image", "super")):
        need("av", "video")
    return create_trainer(case, folder)


def train(trainer, report=lambda *_: None, round_number=1):
    network = trainer.task.build_model()
    trainer.task.calibrate(network)
    return trainer.train(state_arrays(network), 0, 1, round_number, report, options=LocalOptions(steps=STEPS))


@pytest.mark.parametrize("case", CASES)
def test_all_neurons_use_the_kernels_and_the_steps_are_replayed(gpu, monkeypatch, caplog, tmp_path, case):
    trainer, seen = prepare(case, tmp_path), SimpleNamespace(captures=0, plain_neurons=0, reads=[])
    fire, capturing = forward.fire, cuda.Capturer.capturing

    def count_plain_neurons(current, *others):
        seen.plain_neurons += not current.is_cpu
        return fire(current, *others)

    def count_captures(capturer):
        seen.captures += 1
        return capturing(capturer)

    monkeypatch.setattr(forward, "fire", count_plain_neurons)
    monkeypatch.setattr(cuda.Capturer, "capturing", count_captures)
    train(trainer, lambda *_: seen.reads.append(len(support.device.host_reads)))
    assert not seen.plain_neurons
    assert "without CUDA graphs" not in caplog.text
    assert trainer._group.graphs.replays == 0 if case in PLAIN_STEPS else trainer._group.graphs.replays >= STEPS - 2
    if case not in WHOLE_STEPS:
        return
    if not HAS_GPU:
        assert seen.reads[-1] - seen.reads[-2] == 1, support.device.host_reads[seen.reads[-2] :]
    replays, seen.captures = trainer._group.graphs.replays, 0
    train(trainer, round_number=2)
    assert trainer._group.graphs.replays >= replays + STEPS
    assert seen.captures <= 1  # the update of the round's new optimizer


@pytest.mark.skipif(not HAS_GPU, reason="this machine has no GPU")
@pytest.mark.parametrize("case", TINY_RUNS)
def test_graphs_change_no_weight_and_no_count(gpu, monkeypatch, tmp_path, case):
    found = []
    for switch in "01":
        monkeypatch.setenv("NEUROFED_GRAPHS", switch)
        (tmp_path / switch).mkdir()
        trainer = prepare(case, tmp_path / switch)
        arrays = state_arrays(train_one_round(trainer))
        result = trainer.train(arrays, 0, 1, 2, lambda *_: None, options=LocalOptions(steps=STEPS))
        del result.metrics[metrics.TRAIN_S]
        bits = {name: array.tobytes() for name, array in result.arrays.items()}
        assert bits != {name: array.tobytes() for name, array in arrays.items()}
        found.append((bits, result.metrics, dict(trainer.evaluate(result.arrays))))
    assert found[0] == found[1]


@pytest.mark.skipif(not HAS_GPU, reason="this machine has no GPU")
@pytest.mark.parametrize("case", TINY_RUNS)
def test_a_whole_run_completes(gpu, tmp_path, case):
    assert_whole_run_completes(case, tmp_path, "cuda")

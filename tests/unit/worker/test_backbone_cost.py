"""A run pays one pass through a frozen backbone for each training example, and everything that shows cost says so."""

import pytest
import torch
from flwr.app import ConfigRecord, Context, RecordDict
from support.folders import write_folder, write_image

from neuro_engine.chip import Chip
from neuro_engine.layers import SpikingLinear
from neuro_engine.network import SpikingNetwork
from neuro_engine.trace import Trace
from neurofed import flower, metrics, run_spec, units
from neurofed.options import spec
from neurofed.report.data import report_data
from neurofed.report.html import render_html
from neurofed.v1.monitor_pb2 import RoundView, Snapshot, WorkerRound
from server.rounds.scheduling import EpochTimeScaler, StepTimeScaler
from worker.client_app import build_app
from worker.data.own_data import FOLDER_PREFIX
from worker.privacy.disclosure import disclose_training
from worker.trainer import Trainer
from workloads.image_classification.task import ImageClassification
from workloads.prediction.chip_cost import prediction_cost
from workloads.training.parameters import state_arrays

CHIP = Chip.load(spec.DEFAULT_CHIP)
SETTINGS = {"workload.classes": "left,right"}


def count_four_passes(*_):
    torch.manual_seed(0)
    network, trace = SpikingNetwork({"only": SpikingLinear(64, 32, norm="none", analog_input=True)}), Trace()
    trace.steps, trace.samples = 1, 4
    with torch.no_grad(), network.recording(trace):
        network(torch.ones(1, 4, 64))
    return trace


@pytest.fixture
def train(tmp_path):
    """Does a round on private images with a new worker process's app, and returns the reported metrics."""
    write_folder(tmp_path / "images", write_image, 12, 2)
    run = run_spec("image-classification", preset="tiny", data="own", settings=SETTINGS)
    model = state_arrays(Trainer(spec.to_run_config(run), CHIP.name).task.build_model())

    def do_round(number):
        flower.set_identity(1, 2)
        config = {**spec.to_run_config(run), "server-round": number, "partition-id": 0, "num-partitions": 5}
        records = RecordDict({"arrays": flower.to_record(model), "config": ConfigRecord(config)})
        message = flower.task_message(records, task_id="t", run_number=1, node_id=2, kind="train", group=str(number))
        node = {"state-dir": str(tmp_path / "state"), "run-id": "r", f"{FOLDER_PREFIX}own": str(tmp_path / "images")}
        return dict(build_app()(message, Context(1, 2, node, RecordDict(), {})).content["metrics"])

    return do_round


@pytest.fixture
def first_round(train, monkeypatch):
    """The metrics of round 1 without and with a backbone."""
    plain = train(1)
    monkeypatch.setattr(ImageClassification, "trace_backbone", count_four_passes)
    return plain, train(1)


@pytest.mark.slow
def test_the_first_round_pays_one_pass_for_each_training_example(first_round):
    plain, paid = first_round
    examples, once = plain["own/examples"], prediction_cost(count_four_passes(), CHIP)
    assert metrics.BACKBONE_J not in plain
    assert paid[metrics.BACKBONE_EXAMPLES] == examples
    assert paid[metrics.BACKBONE_J] == pytest.approx(once.energy_j * examples / 4)
    assert paid[metrics.ENERGY_J] == pytest.approx(plain[metrics.ENERGY_J] + paid[metrics.BACKBONE_J])
    assert paid[metrics.CYCLES] == pytest.approx(plain[metrics.CYCLES] + once.cycles * examples / 4)
    assert paid["ops-dense/backbone"] == 64 * 32 * examples
    for total in (metrics.ENERGY_J, metrics.DRAM_BYTES):
        assert sum(metrics.parts(paid, total).values()) == pytest.approx(paid[total])


@pytest.mark.slow
def test_a_repeated_round_pays_again_and_later_rounds_pay_only_for_new_examples(first_round, train, tmp_path):
    assert train(1)[metrics.ENERGY_J] == first_round[1][metrics.ENERGY_J]
    assert metrics.BACKBONE_J not in train(2)
    for file in sorted((tmp_path / "images").rglob("*.*"))[:5]:
        file.rename(file.with_name(f"new-{file.name}"))
    third = train(3)
    assert 0 < third[metrics.BACKBONE_EXAMPLES] < third["own/examples"]


@pytest.mark.slow
@pytest.mark.parametrize("scaler", [StepTimeScaler, EpochTimeScaler])
def test_the_backbone_does_not_make_a_worker_look_slow(first_round, scaler):
    times = scaler()
    for name, reported in zip("ab", first_round, strict=True):
        times.record_time(name, reported)
    assert times.step_s["b"] == pytest.approx(times.step_s["a"])


@pytest.mark.slow
def test_under_secure_aggregation_the_backbone_does_not_show_the_number_of_examples(first_round):
    plain, paid = first_round
    run = run_spec("image-classification", preset="small", data="own", privacy="secure-aggregation", settings=SETTINGS)
    assert disclose_training(run, paid)[metrics.BACKBONE_J] == float(f"{paid[metrics.BACKBONE_J]:.1g}")
    run.scale_work, run.local_steps = True, 4
    sent = disclose_training(run, paid)
    assert not any("backbone" in name for name in sent)
    assert sent[metrics.CHIP_S] == pytest.approx(plain[metrics.CHIP_S])


@pytest.mark.slow
def test_the_report_shows_the_share_and_names_the_work_of_the_host(first_round):
    plain, paid = (
        report_data(Snapshot(rounds=[RoundView(round=1, workers=[WorkerRound(bytes_up=9, metrics=reported)])]))
        for reported in first_round
    )
    assert plain["final"]["backbone_j"] is None
    assert "backbone" not in plain["final"]["cost_remark"]
    assert f"links need {units.energy(plain['final']['link_j'])} in addition" in plain["final"]["cost_remark"]
    assert sum(paid["final"]["energy_by_part"]["backbone"].values()) == pytest.approx(paid["final"]["backbone_j"])
    assert all(word in render_html(paid) for word in ("frozen backbone", "host", "decoding", "masking", "ridge"))

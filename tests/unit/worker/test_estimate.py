"""The cost of a run before it starts, compared with what its workers report."""

from __future__ import annotations

import pytest

from neurofed import metrics
from neurofed.errors import ConfigError
from neurofed.options import spec
from neurofed.v1.control_pb2 import RunSpec
from worker.estimate import LinkRates, estimate
from worker.trainer import Trainer


def run(**fields: object) -> RunSpec:
    made = spec.default_spec()
    made.MergeFrom(RunSpec(**{"preset": "tiny", "workers": 2, "rounds": 3, **fields}))  # type: ignore[arg-type]
    return made


@pytest.mark.slow
def test_an_estimate_is_near_what_the_workers_report() -> None:
    found = estimate(run())
    trainer = Trainer(spec.to_run_config(run()), "core20_28nm")
    results = [trainer.train(trainer.build_initial_shared(), part, 2, 1, lambda *_: None) for part in range(2)]
    reported_j = sum(result.metrics[metrics.ENERGY_J] for result in results)
    assert found.energy_j == pytest.approx(3 * reported_j, rel=0.3)
    model_bytes = sum(array.nbytes for array in results[0].arrays.values())
    assert (found.model_bytes, found.traffic_bytes) == (model_bytes, 3 * 2 * 2 * (model_bytes + 2000))
    link_s = 3 * 2 * model_bytes / results[0].metrics[metrics.LINK_BYTES_PER_S]
    chip_s = 3 * max(result.metrics[metrics.CHIP_S] for result in results)
    assert found.emulated_s == pytest.approx(chip_s + link_s, rel=0.3)


@pytest.mark.slow
def test_a_codec_saves_bytes() -> None:
    assert estimate(run(codec="int8")).traffic_bytes < 0.8 * estimate(run()).traffic_bytes


@pytest.mark.slow
@pytest.mark.parametrize(("is_shared", "sharers"), [(False, 1), (True, 2)])
def test_the_links_rates_replace_those_of_the_chip(is_shared: bool, sharers: int) -> None:
    usual, slow = estimate(run()), estimate(run(), LinkRates(1000, 4000, is_shared))
    one_way_bytes = usual.traffic_bytes / 2 / 2
    assert slow.link_s == pytest.approx(sharers * (one_way_bytes / 1000 + one_way_bytes / 4000))
    assert slow.emulated_s - slow.link_s == pytest.approx(usual.emulated_s - usual.link_s)


def test_no_estimate_for_data_that_only_the_workers_have() -> None:
    with pytest.raises(ConfigError, match="only on the workers"):
        estimate(run(workload="image-classification", data="camera"))

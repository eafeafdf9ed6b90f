import pytest

from benchmarks.support.energy import energy_ratios
from neuro_engine.trace import Engine, EngineCount, TensorClass, TensorCount, Trace


def test_ratios_by_hand():
    trace, spikes = Trace(), {TensorClass.SPIKES: TensorCount.bitmap(100, 5)}
    trace.record("first", Engine.FP, EngineCount(dense_ops=1000, executed_ops=900, multiplies=True, writes=spikes))
    trace.record("second", Engine.FP, EngineCount(dense_ops=8000, executed_ops=460))
    row = energy_ratios(trace, steps=4)
    # 900 x 4.6 pJ of 1000 x 4.6 pJ; 460 x 0.9 pJ of 2000 x 4.6 pJ, since the twin does one step of four.
    assert row["energy_ratio/first"] == pytest.approx(0.9)
    assert row["energy_ratio/second"] == pytest.approx(0.045)
    assert row["energy_ratio"] == pytest.approx((4140 + 414) / (4600 + 9200))
    assert {name: value for name, value in row.items() if name.startswith("rate")} == {"rate/first": 0.05}

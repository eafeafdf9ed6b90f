"""How busy the cores were."""

import pytest

from neuro_engine.chip import Chip
from neuro_engine.cost import Cost, cost
from neuro_engine.cost.networks import network
from neuro_engine.studies.profile import profile
from neuro_engine.trace import Engine
from worker.training.cores import core_busy

CHIP = Chip.load("core20_28nm")


@pytest.mark.slow
@pytest.mark.parametrize("name", ["conv3", "vgg11"])
def test_each_core_works_as_long_as_in_the_schedule(name) -> None:
    step = profile(network(name), CHIP, 32)
    bill = cost(step.trace, CHIP)
    scheduled = [
        (max(engines[engine] for engine in (Engine.FP, Engine.BP, Engine.WG)) + engines[Engine.UPDATE])
        * step.schedule.cycles
        for _, engines in sorted(step.schedule.utilisation.items())
    ]
    assert [busy * bill.cycles for busy in core_busy(bill, CHIP)] == pytest.approx(scheduled)


def test_a_core_without_work_has_no_load_and_no_core_is_more_than_busy() -> None:
    assert core_busy(Cost(), CHIP) == [0.0] * 20
    assert core_busy(Cost(cycles=10, core_cycles=(5.0, 11.0)), CHIP) == [0.5, 1.0] + [0.0] * 18

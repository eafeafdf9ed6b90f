"""How often the comparison with round 0 errs, with fewer draws than in the benchmark."""

import pytest

from benchmarks.evaluation.drawn_answers import SITUATIONS, measure_situation
from benchmarks.evaluation.error_rates import CELLS, list_targets, measure_cell


@pytest.mark.slow
@pytest.mark.parametrize("situation", SITUATIONS, ids=lambda situation: situation.title)
def test_drawn_answers_meet_their_targets(situation):
    assert measure_situation(situation, 500)[1]["met"]


@pytest.mark.slow
def test_neither_masks_nor_one_image_of_texture_give_false_alarms():
    cells = [cell for cell in CELLS if cell.masked and cell.examples in (2, 300)]
    rows = [measure_cell(cell, 40) for cell in cells]
    texture = next(cell for cell in CELLS if cell.kind.name == "texture-db")
    assert all(target["met"] for target in list_targets([*rows, measure_cell(texture, 2000)]))

"""Arrays are checked and read at once, with the results of doing so example by example."""

import numpy as np
import pytest
import torch
from torch.utils.data import Subset, TensorDataset

from workloads.data.pil_inputs import get_nominal_white
from workloads.data.torch_datasets import to_dataset
from workloads.torch_module.survey import SurveyedDataset

VALUES = np.random.default_rng(0).integers(-1, 3, (70, 3, 2)).astype(np.float32)
VALUES[3], VALUES[40, 0, 0], VALUES[41, 1, 1] = 1, np.nan, -np.inf
LABELS = np.arange(70) % 3
TENSORS = TensorDataset(torch.from_numpy(VALUES), torch.from_numpy(LABELS))
FORMS = {
    "float32": (VALUES, LABELS),
    "float64 in another order": (np.asfortranarray(VALUES / np.float64(3)), LABELS.astype(np.uint8)),
    "truth values": (VALUES > 0, LABELS > 0),
    "single numbers": (np.arange(70, dtype=np.int16), LABELS),
    "tensors": TENSORS,
    "transposed halves": TensorDataset(TENSORS.tensors[0].half().transpose(1, 2), TENSORS.tensors[1]),
    "subsets": Subset(Subset(TENSORS, torch.arange(69, 0, -1)), [*range(45), -1, 3]),
}


def survey(data):
    return SurveyedDataset({"first": data, "second": data}, None, get_nominal_white)


@pytest.mark.parametrize("form", FORMS)
def test_arrays_have_the_facts_and_values_of_their_examples(form):
    rows = to_dataset("data", FORMS[form])
    at_once, singly = survey(rows), survey([rows[index] for index in range(len(rows))])
    assert at_once.find_arrays([0, 1])
    assert not singly.find_arrays([0, 1])
    some = [5, len(rows) + 2, 4, 41]
    assert at_once.survey(some) == singly.survey(some)
    assert at_once.all_facts == singly.all_facts
    for indices in (some, [41, 3, 40]):
        for found, expected in zip(at_once.read(indices), singly.read(indices), strict=True):
            for one, other in zip(found, expected, strict=True):
                np.testing.assert_array_equal(one, other, strict=True)


def test_a_subclass_is_read_by_its_own_method():
    class Scaled(TensorDataset):
        def __getitem__(self, index):
            return 5 * self.tensors[0][index], self.tensors[1][index]

    assert survey(Scaled(*TENSORS.tensors)).all_facts[3].peak == 5

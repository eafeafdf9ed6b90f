"""Which weights of a trained model a new run takes."""

import numpy as np
import pytest

from neurofed.errors import ConfigError
from server.models.initial import InitialModel, transfer_weights

HEADS = ("layers.readout.weight", "layers.readout.bias")


def model(rows, body=0.0, channels=4):
    bias = np.array(rows, np.float32)
    head = dict(zip(HEADS, (bias[:, None].repeat(4, 1), bias), strict=True))
    return {"layers.conv.weight": np.full((channels, 3), body, np.float32), **head}


def transfer(classes, trained_classes, rows=(1, 2, 6), heads=HEADS):
    initial = InitialModel("door", dict(reversed(model(rows, 1.0).items())), tuple(trained_classes), {})
    found = transfer_weights(model([0] * (len(classes) or 3)), tuple(classes), heads, initial)
    assert list(found.model) == list(model(rows))
    assert found.model["layers.conv.weight"].min() == 1
    np.testing.assert_equal(found.model[HEADS[0]][:, 0], found.model[HEADS[1]])
    return found.model[HEADS[1]].tolist(), found.note.removeprefix("starts with the weights of door"), found.random_head


@pytest.mark.parametrize("heads", [HEADS, ()])
def test_classes_keep_their_weights_by_name_and_new_ones_get_the_mean(heads):
    assert transfer("abc", "abc", heads=heads) == ([1, 2, 6], "", False)
    assert transfer("cab", "abc", heads=heads) == ([6, 1, 2], "", False)
    assert transfer("bcd", "abc", heads=heads) == ([2, 6, 3], "; new classes: d; classes left out: a", False)
    assert transfer("axbc", "abc", heads=heads) == ([1, 3, 2, 6], "; new classes: x", False)


def test_without_a_common_class_the_last_layer_is_new():
    assert transfer("xyz", "abc") == ([0, 0, 0], "; the output layer is new, as none of its classes is left", True)


def test_classes_without_names_are_taken_by_number_if_they_are_as_many():
    assert transfer("", "") == ([1, 2, 6], "", False)
    assert "the classes must be in the same order" in transfer("abc", "")[1]
    assert transfer("abcd", "") == ([0] * 4, "; the output layer is new, as its shape differs", True)


def test_another_layer_may_not_differ():
    with pytest.raises(ConfigError, match=r"expected layers.conv.weight with the shape \(8, 3\), got \(4, 3\)"):
        transfer_weights(model([0], channels=8), (), HEADS, InitialModel("door", model([1]), (), {}))
    trained = {"layers.extra.weight": np.zeros(1), **model([1])}
    with pytest.raises(ConfigError, match=r"expected layers.extra.weight with the shape none, got \(1,\)"):
        transfer_weights(model([0]), (), HEADS, InitialModel("door", trained, (), {}))

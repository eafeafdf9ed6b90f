"""Test sets for tests that compare a run's scores with those of its training examples."""

import torch
from torch.utils.data import TensorDataset


def nudge(data):
    """The same examples with the next larger floats as inputs. A run scores them, because their content differs."""
    inputs, *others = data.tensors if isinstance(data, TensorDataset) else data
    nudged = torch.nextafter(inputs, inputs + 1), *others
    return TensorDataset(*nudged) if isinstance(data, TensorDataset) else nudged

"""The input of a user's module after its export to ONNX or NIR."""

from __future__ import annotations

import numpy as np
import torch
from torch import Tensor

from neurofed.errors import ConfigError
from workloads.prediction import TensorInput
from workloads.prediction.export import CHECKED_BATCH_SIZE
from workloads.torch_module.task import ModuleTask


def describe_example_input(task: object) -> TensorInput | None:
    """A batch of examples with the shape of the first test example. None if the task has no user's module.

    Raises:
        ConfigError: if the module takes something else than the stacked inputs of its examples.
    """
    if not isinstance(task, ModuleTask):
        return None
    test, encode, steps = task.workload.data.test, task.example_spec.encode_batch, task.settings.steps
    pairs = test.read(range(min(len(test), CHECKED_BATCH_SIZE)))
    pairs = [(task.prepared.collator.fit_channels(x), target) for x, target in pairs]
    x, collated = pairs[0][0], task.collate(pairs[:1]).inputs
    if not (isinstance(x, np.ndarray) and isinstance(collated, Tensor)):
        raise ConfigError(
            "an exported model takes one tensor, but this module takes several inputs, or those of a collate function: "
            "call run.load_into(module), and then torch.onnx.export"
        )
    description = "the inputs of examples, as the Datasets have them"
    at_each_step = "the input of an example" if steps else "one time step of an example"
    examples = torch.stack([torch.tensor(other) for other, _ in pairs if other.shape == x.shape]).to(collated.dtype)
    dtype = str(collated.dtype).removeprefix("torch.")
    return TensorInput("inputs", x.shape, description, dtype, encode, at_each_step, examples)

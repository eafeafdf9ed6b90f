"""The input of a user's module after its export to ONNX or NIR."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from workloads.data.torch_datasets import Pair, stack_inputs
from workloads.prediction import TensorInput
from workloads.torch_module.example_spec import ExampleSpec


def describe_example_input(spec: ExampleSpec, sample: Sequence[Pair], steps: int) -> TensorInput | None:
    """A batch of examples with the shape of the first in `sample`. None unless an example's input is one array."""
    inputs = [spec.collator.fit_channels(x) for x, _ in sample]
    if spec.collator.function or not isinstance(inputs[0], np.ndarray):
        return None
    shape = inputs[0].shape
    examples = stack_inputs([x for x in inputs if x.shape == shape], whole_numbers=spec.collator.whole_numbers[0])
    description = "the inputs of examples, as the Datasets, `load` or `read` give them"
    at_each_step = "the input of an example" if steps else "one time step of an example"
    dtype = str(examples.dtype).removeprefix("torch.")
    return TensorInput("inputs", shape, description, dtype, spec.encode_batch, at_each_step, examples)

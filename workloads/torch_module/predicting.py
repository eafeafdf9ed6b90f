"""How files and arrays become the input of a user's trained classifier."""

from __future__ import annotations

import math
from collections.abc import Callable, Collection
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np
import torch
from torch import Tensor, nn

from neuro_engine.interop.arguments import to_arguments
from neuro_engine.network import SpikingNetwork
from neurofed.errors import DataError, NeuroFedError
from neurofed.system.exits import fail_on_exit
from neurofed.system.memory import is_shortage
from workloads.data.torch_datasets import split_example
from workloads.own_data import KINDS
from workloads.prediction import FileInput, TensorInput
from workloads.prediction.endings import ANY_ENDING
from workloads.readers.exported.inputs import ArrayInput
from workloads.torch_module.definition import ModuleDefinition
from workloads.torch_module.example_checks import are_swapped
from workloads.torch_module.example_spec import ExampleSpec

_COLOURS = 3


def describe_file_input(
    workload: ModuleDefinition, spec: ExampleSpec, tensor: TensorInput, *, trains_on_files: bool
) -> FileInput:
    """Files go to the workload's `read`. Without one, a file of `numpy.save` has one example."""
    endings: Collection[str]
    if not workload.read:
        endings = {".npy"}
    elif isinstance(workload.files, str):  # only a run on a folder of such files shows that `read` takes no others
        endings = KINDS[workload.files] if trains_on_files else {*KINDS[workload.files], ANY_ENDING}
    else:
        endings = workload.files
    reader = _InputReader(spec, tensor.shape, workload.read or ArrayInput().read)
    return FileInput(
        spec.classes,
        endings,
        reader.read_file,
        classify=reader.classify,
        tensor=tensor,
        encode=reader.encode,
        fit_layers=reader.fit_layers,
    )


@dataclass(frozen=True, slots=True)
class _InputReader:
    """Raises `DataError` for whatever is wrong with one input, so that a worker goes on answering the others."""

    spec: ExampleSpec
    shape: tuple[int, ...]
    read: Callable[[Path], Any]

    def read_file(self, path: Path) -> Tensor:
        try:
            with fail_on_exit():
                example = self.read(path)
        except Exception as error:  # the user's code may raise anything
            if isinstance(error, DataError | OSError) or is_shortage(error):
                raise
            reason = error if isinstance(error, NeuroFedError) else f"{type(error).__name__}: {error}"
            raise DataError(f"the workload's read= failed: {reason}") from error
        return self.encode(example)

    def encode(self, example: Any) -> Tensor:
        values, _ = split_example((example, 0), "the input", self.spec.find_white)
        if not isinstance(values, np.ndarray):
            raise DataError(f"expected one array of the shape {self.shape}, got {len(values)} arrays")
        self._check_array(values)
        inputs: Tensor = self.spec.encode([values])
        return inputs

    def fit_layers(self, network: SpikingNetwork, inputs: Tensor) -> bool:
        first = to_arguments(inputs).first
        return self.spec.fit_layers(network, has_spikes=bool(((first == 0) | (first == 1)).all()))

    def classify(self, network: nn.Module, inputs: Tensor) -> tuple[Tensor, None]:
        if torch.jit.is_tracing():  # type: ignore[attr-defined,no-untyped-call]
            return network(inputs), None
        try:
            return network(inputs), None
        except Exception as error:  # the user's code may raise anything
            if is_shortage(error):
                raise
            advice = f"expected one example of the shape {self.shape}"
            raise DataError(f"the module fails on this input ({error}): {advice}") from error

    def _check_array(self, values: np.ndarray[Any, Any]) -> None:
        """Refuse what the module might take without an error, and answer wrongly."""
        shape, expected = self.spec.collator.fit_channels(values).shape, self.shape
        is_turned_photo = len(shape) == len(expected) == 3 and shape[0] == expected[0] == _COLOURS
        if len(shape) != len(expected) or not values.size or (are_swapped(shape, expected) and not is_turned_photo):
            raise DataError(f"expected one example of the shape {expected}, got {shape}")
        may_have_nan = math.isnan(self.spec.collator.padding)
        if np.isinf(values).any() or (np.isnan(values).any() and not may_have_nan):
            raise DataError("the input has a value that is not finite: replace it")

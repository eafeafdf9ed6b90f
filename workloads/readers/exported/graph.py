"""Opens an exported graph in ONNX Runtime."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import onnxruntime
from numpy.typing import NDArray

from ..host import DataError, parse_json
from .inputs import decode_input

_NUMPY_TYPES = {"float": "float32", "double": "float64"}
_ONLY_ERRORS = 3


class Graph:
    """A graph with its metadata. With 0 `threads`, it uses all cores.

    Attributes:
        reader: the object of `inputs` that makes the graph's input.
        classes: names of the outputs; empty if they are not classes.
        endings: endings of the files that the model reads.
        tolerance: how far its answers may be from NeuroFed's, in the unit of `check.measure_difference`.
    """

    def __init__(self, path: Path, threads: int = 0) -> None:
        options = onnxruntime.SessionOptions()
        options.intra_op_num_threads, options.log_severity_level = threads, _ONLY_ERRORS
        options.add_session_config_entry("session.force_spinning_stop", "1")  # files are read between the calls
        self._session = onnxruntime.InferenceSession(path, options, ["CPUExecutionProvider"])
        metadata = self._session.get_modelmeta().custom_metadata_map
        self.reader = decode_input(metadata["reader"])
        self.classes: list[str] = parse_json(metadata.get("classes", "[]"))
        self.endings: list[str] = parse_json(metadata["endings"])
        self.tolerance = float(metadata["tolerance"])

    def run(self, example: NDArray[Any]) -> list[NDArray[Any]]:
        """The outputs for one example. Raises `DataError` if it has another shape than the graph takes."""
        (port,) = self._session.get_inputs()
        shape = port.shape[1:]
        lengths = zip(shape, example.shape, strict=False)
        if example.ndim != len(shape) or any(isinstance(wanted, int) and wanted != got for wanted, got in lengths):
            raise DataError(f"expected one example of the shape {tuple(shape)}, got {example.shape}")
        kind = port.type.removeprefix("tensor(").removesuffix(")")
        batch = example[None].astype(_NUMPY_TYPES.get(kind, kind))
        return [output[0] if output.ndim else output for output in self._session.run(None, {port.name: batch})]

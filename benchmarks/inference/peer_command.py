"""Opens a graph in a peer's runtime. As a program, it classifies a folder as a user of that runtime would.

It imports neither torch nor NeuroFed: python peer_command.py RUNTIME FORMAT GRAPH SIZE FOLDER
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray
from PIL import Image

ONNX_RUNTIME, OPENVINO = "ONNX Runtime", "OpenVINO"
FLOAT32, BFLOAT16, INT8 = "float32", "bfloat16", "int8"
Runner = Callable[[NDArray[Any]], NDArray[Any]]
_BATCH = 10


def open_graph(runtime: str, kind: str, graph: Path, shape: Sequence[int]) -> Runner:
    """The graph's first output as a function of its input, with all optimisations, on one thread."""
    if runtime == ONNX_RUNTIME:
        import onnxruntime

        settings = onnxruntime.SessionOptions()
        settings.intra_op_num_threads = settings.inter_op_num_threads = 1
        session = onnxruntime.InferenceSession(graph, settings)
        name = session.get_inputs()[0].name
        return lambda x: session.run(None, {name: x})[0]
    import openvino

    core = openvino.Core()
    model = core.read_model(graph)
    model.reshape(list(shape))  # a fixed shape is faster
    precision = "bf16" if kind == BFLOAT16 else "f32"  # for int8, that of the layers in between
    options = {"INFERENCE_NUM_THREADS": 1, "INFERENCE_PRECISION_HINT": precision, "ENABLE_CPU_PINNING": False}
    request = core.compile_model(model, "CPU", options).create_infer_request()
    return lambda x: request.infer(x, share_inputs=True, share_outputs=True)[0]


def _read_square(file: Path, size: int) -> NDArray[np.uint8]:
    with Image.open(file) as image:
        image.draft("RGB", (size, size))
        return np.asarray(image.convert("RGB").resize((size, size), Image.Resampling.BOX))  # the preset stretches


def main() -> None:
    """Print the number of each file's class."""
    runtime, kind, graph, size, folder = sys.argv[1:]
    batch = np.zeros((_BATCH, int(size), int(size), 3), np.uint8)
    run, files = open_graph(runtime, kind, Path(graph), batch.shape), sorted(Path(folder).iterdir())
    for first in range(0, len(files), _BATCH):
        images = [_read_square(file, int(size)) for file in files[first : first + _BATCH]]
        batch[: len(images)] = images
        print(*run(batch)[: len(images)].argmax(1), sep="\n")


if __name__ == "__main__":
    main()

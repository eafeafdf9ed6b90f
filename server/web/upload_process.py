"""The child process of `server.web.uploads`. It applies a run's current model to files, until its input is closed.

A request is a line of JSON, `[run folder, ending, size]`, and the file. An answer is a line `[HTTP status, size]`, and
a JSON body.
"""

from __future__ import annotations

import base64
import contextlib
import json
import os
import sys
from dataclasses import replace
from http import HTTPStatus
from pathlib import Path
from typing import Any, Final

from PIL import Image

from neuro_engine.nesting import parse_json
from neurofed.errors import DataError, NeuroFedError
from neurofed.storage.temporary import temporary_file
from neurofed.system.memory import is_shortage, limit_growth
from server.stored_run import StoredRun
from workloads.own_data import KINDS, describe_read_error
from workloads.prediction import FileAnswer, Prediction
from workloads.prediction.capture import capture_file
from workloads.prediction.predictor import Predictor
from workloads.prediction.thumbnails import draw_thumbnail
from workloads.readers.images import read_image

MAX_SIDE: Final = 512
"""Most rows and columns that a model enlarges for the page. Of a larger image, it gets the centre."""
_CLASSES: Final = 5
_MAX_MEMORY_BYTES: Final = 2 << 30
_NICENESS: Final = 5
"""With this, the rounds get three quarters of a processor on which a prediction is busy."""


def answer_file(run_folder: Path, file: Path) -> dict[str, Any]:
    """The answer of a run's current model as in `Prediction.view`, with `input`, a PNG image of what the model got.

    Raises:
        NeuroFedError: if the run has no model that reads files.
    """
    model = StoredRun(run_folder).load_model()
    predictor = model.predictor()
    if _restores_images(predictor) and file.suffix in KINDS["images"]:
        prediction, shown = _restore_centre(predictor, file)
    else:
        prediction = predictor.predict(file)
        shown = b"" if prediction.error else draw_thumbnail(file, predictor.input_spec)
    if prediction.error:
        return {"error": prediction.error.replace(str(file), "the file")}
    view = prediction.view(predictor.chip.name, _CLASSES)
    return {**view, "run": model.run, "round": model.round_number, "input": base64.b64encode(shown).decode()}


def _restores_images(predictor: Predictor) -> bool:
    reading = predictor.input_spec
    return isinstance(reading, FileAnswer) and KINDS["images"].issuperset(reading.endings)


def _restore_centre(predictor: Predictor, file: Path) -> tuple[Prediction, bytes]:
    """The prediction for an image, and the part of it that the model got. A whole photo would take minutes."""
    try:
        pixels = read_image(file)
    except DataError as error:
        return Prediction(file, (), describe_read_error(file, error)), b""
    height, width = pixels.shape[:2]
    top, left = (max(0, (side - MAX_SIDE) // 2) for side in (height, width))
    centre = Image.fromarray(pixels[top : top + MAX_SIDE, left : left + MAX_SIDE])
    del pixels
    png = capture_file(centre.save, ".png")
    if centre.size == (width, height):
        return predictor.predict(file), png
    with temporary_file(png, ".png") as cropped:
        prediction = predictor.predict(cropped)
    remark = (
        f"the image has {width}x{height} pixels, so the model got only its centre of {centre.width}x{centre.height}; "
        "`neurofed predict` takes the whole image"
    )
    return replace(prediction, warning="; ".join(filter(None, (prediction.warning, remark)))), png


def _answer_request(run_folder: Path, ending: str, content: bytes) -> tuple[HTTPStatus, dict[str, Any]]:
    try:
        with temporary_file(content, ending) as file:
            answer = answer_file(run_folder, file)
    except NeuroFedError as error:
        return HTTPStatus.CONFLICT, {"error": str(error).replace(str(run_folder), run_folder.name)}
    except Exception as error:
        if not is_shortage(error):
            raise
        reason = "the model and this file do not fit into the aggregator's spare memory; use `neurofed predict`"
        return HTTPStatus.SERVICE_UNAVAILABLE, {"error": reason}
    return HTTPStatus.UNPROCESSABLE_ENTITY if "error" in answer else HTTPStatus.OK, answer


def _yield_to_rounds() -> None:
    """Leave the processor and the memory to the aggregator. If memory still runs out, the kernel kills this process."""
    os.nice(_NICENESS)
    with contextlib.suppress(OSError):
        Path("/proc/self/oom_score_adj").write_text("1000")
    limit_growth(_MAX_MEMORY_BYTES)


def main() -> None:
    """Answer the requests of the standard input on the standard output."""
    _yield_to_rounds()
    with os.fdopen(os.dup(sys.stdout.fileno()), "wb") as answers:
        os.dup2(sys.stderr.fileno(), sys.stdout.fileno())  # a workload may print
        for line in sys.stdin.buffer:
            run_folder, ending, size_bytes = parse_json(line)
            status, answer = _answer_request(Path(run_folder), ending, sys.stdin.buffer.read(size_bytes))
            body = json.dumps(answer, allow_nan=False).encode()
            answers.write(json.dumps([status, len(body)]).encode() + b"\n" + body)
            answers.flush()


if __name__ == "__main__":
    main()

"""Describes a classifier, or a user's module, for the exporter."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import torch

from neurofed.errors import DataError
from workloads.export import samples
from workloads.export.folder import Exportable
from workloads.export.scaling import prepend_scaling
from workloads.export.tracing import Pipeline, trace_graph
from workloads.own_data import KINDS
from workloads.prediction import STILL_WARNING
from workloads.prediction.export import CHECKED_BATCH_SIZE, TOLERANCE, ExportedModel, prepare_export
from workloads.prediction.model_file import TrainedModel
from workloads.prediction.predictor import Predictor
from workloads.readers.clips.pairs import FileDecoder
from workloads.readers.exported.inputs import ArrayInput, EventInput, GraphInput, ImageInput, VideoInput


def describe_classifier(trained: TrainedModel) -> Exportable:
    """A model whose task names no reader gets arrays. The errors are as in `prepare_export`."""
    model = prepare_export(trained, "ONNX")
    reader, predictor = model.input.reader, model.predictor
    metadata = {**model.metadata, "input": model.input.description}
    build_graph = partial(trace_graph, model)
    if reader is None or predictor is None:
        write, answer = partial(_write_arrays, model), partial(_answer_array, model)
        return Exportable(build_graph, metadata, ArrayInput(), [".npy"], TOLERANCE, write, answer)
    if isinstance(reader, VideoInput):
        reader = replace(reader, timeline=predictor.timeline)
    if isinstance(reader, ImageInput):
        metadata |= {"input": "(N, rows, columns, 3): RGB from 0 to 255, of any size", "size": reader.size}
        build_graph = partial(_trace_with_scaling, model, reader)
    endings = predictor.input_spec.endings
    write, answer = partial(_write_files, reader, endings), partial(_answer_file, predictor)
    return Exportable(build_graph, metadata, reader, endings, model.input.tolerance, write, answer)


def _trace_with_scaling(model: ExportedModel, reader: ImageInput) -> Any:
    graph = trace_graph(replace(model, input=replace(model.input, name="squares")))
    prepend_scaling(graph, model.input.name, reader.size, reader.fit)
    return graph


def _write_files(reader: GraphInput, endings: Collection[str], folder: Path) -> Iterator[Path]:
    if isinstance(reader, ImageInput):
        yield from samples.write_images(folder, reader.size)
    if isinstance(reader, EventInput):
        yield from samples.write_recordings(folder, reader.sampler.sensor)
    if isinstance(reader, VideoInput):
        if not KINDS["clips"].isdisjoint(endings):
            yield from samples.write_clips(folder)
        if isinstance(decoder := reader.reader, FileDecoder) and decoder.motion == "events" and ".dat" in endings:
            yield from samples.write_recordings(folder, decoder.sensor)


def _answer_file(predictor: Predictor, file: Path, _result: Path) -> dict[str, Any]:
    answers = []
    for prediction in predictor.predict_timeline(file):
        if prediction.error:
            raise DataError(f"{file}: {prediction.error}")
        answer = prediction.view(predictor.chip.name, len(prediction.scores))
        del answer["modelled"]
        answer.pop("warning", None)  # the other warnings advise on options of `neurofed predict`
        answers.append(answer | ({"warning": STILL_WARNING} if prediction.is_still else {}))
    return {"answers": answers}


def _write_arrays(model: ExportedModel, folder: Path) -> Iterator[Path]:
    noise = replace(model, input=replace(model.input, examples=None)).draw_examples(CHECKED_BATCH_SIZE)
    for number, example in enumerate(noise, 1):
        np.save(path := folder / f"noise-{number}.npy", example.numpy())
        yield path


@torch.no_grad()
def _answer_array(model: ExportedModel, file: Path, _result: Path) -> dict[str, Any]:
    from workloads.readers.exported.classifying import describe_outputs  # it needs the extra

    example = ArrayInput().read(file)
    if example.shape != model.input.shape:
        raise DataError(f"{file}: expected one example of the shape {model.input.shape}, got {example.shape}")
    outputs = Pipeline(model)(torch.tensor(example)[None].to(getattr(torch, model.input.dtype)))
    return {"answers": [describe_outputs(model.classes, *(torch.atleast_1d(one)[0].numpy() for one in outputs))]}

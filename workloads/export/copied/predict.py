"""Applies the model in this folder to files. It needs only the packages in requirements.txt."""

import argparse
import json
import sys
from collections.abc import Iterable, Iterator
from pathlib import Path

from workloads.readers.answers import DEFAULT_TOP, MIN_WINDOW_S, Prediction, format_answer, format_line, join_windows
from workloads.readers.exported.check import check_answers
from workloads.readers.exported.classifying import Answer, classify_file, to_prediction
from workloads.readers.exported.files import list_inputs, locate_result
from workloads.readers.exported.graph import Graph
from workloads.readers.exported.inputs import TileInput, VideoInput
from workloads.readers.exported.upscaling import write_enlarged
from workloads.readers.host import ConfigError, DataError

HERE = Path(__file__).parent
_ERRORS = (ConfigError, DataError, OSError)


def predict(graph: Graph, file: Path, window_s: float | None = None) -> list[Answer]:
    """The answers for a file. An upscaler writes NAME-x4.png or NAME-x4.mp4 beside it, and replaces no file."""
    if not isinstance(graph.reader, TileInput):
        return list(classify_file(graph, file, window_s))
    target = locate_result(graph, file)
    write_enlarged(graph, file, target, show_progress)
    return [{"result": str(target)}]


def show_progress(done: int, total: int) -> None:
    """On a terminal, count the frames of a video in one line."""
    if sys.stderr.isatty():
        print(f"frame {done} of {total}", end="\r" if done < total else "\n", file=sys.stderr)


def print_text(file: Path, answers: Iterable[Answer]) -> None:
    """Print the lines of `neurofed predict`, in which neighbouring windows with the same answer are one."""
    lines: list[Prediction] = []
    for answer in answers:
        if "classes" not in answer:
            print(f"{file}: {answer.get('result') or answer['outputs']}")
            continue
        window = to_prediction(file, answer)
        if lines and (joined := join_windows(lines[-1], window)):
            lines[-1] = joined
        else:
            lines.append(window)
    for line in lines:
        print(format_line(line, format_answer(line, DEFAULT_TOP)))
        if line.warning:
            print(f"warning: {line.warning}", file=sys.stderr)


def answer_all(graph: Graph, options: argparse.Namespace) -> Iterator[str]:
    """Print the answers, and yield the reason for each file or folder that has none."""
    for path in options.files:
        try:
            files = list_inputs(graph, path)
        except _ERRORS as error:
            yield str(error)
            continue
        for file in files:
            try:
                answers = predict(graph, file, options.window)
            except _ERRORS as error:
                yield str(error) if str(file) in str(error) else f"{file}: {error}"
                continue
            if options.json:
                for answer in answers:
                    print(json.dumps({"file": str(file), **answer}))
            else:
                print_text(file, answers)


def main() -> int:
    """Run the command, and return its exit code."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("files", nargs="*", type=Path, metavar="FILE_OR_FOLDER")
    parser.add_argument("--json", action="store_true", help="print each answer with all classes, as a line of JSON")
    parser.add_argument(
        "--window", type=float, metavar="SECONDS", help="give each video windows of this length; inf gives one answer"
    )
    parser.add_argument("--check", action="store_true", help="compare the samples' answers with those of NeuroFed")
    parser.add_argument("--threads", type=int, default=0, help="threads of ONNX Runtime; default: one for each core")
    options = parser.parse_args()
    if not options.files and not options.check:
        parser.error("give a file, a folder, or --check")
    if options.window is not None and not options.window >= MIN_WINDOW_S:
        parser.error(f"--window: expected at least {MIN_WINDOW_S} seconds, got {options.window}")
    graph = Graph(HERE / "model.onnx", options.threads)
    if options.window and not isinstance(graph.reader, VideoInput):
        parser.error("--window: this model does not read windows of videos; remove the option")
    failed = False
    if options.check:
        try:
            print(check_answers(graph, HERE / "samples/answers.json"))
        except _ERRORS as error:
            print(error, file=sys.stderr)
            failed = True
    for reason in answer_all(graph, options):
        print(reason, file=sys.stderr)
        failed = True
    return int(failed)


if __name__ == "__main__":
    sys.exit(main())

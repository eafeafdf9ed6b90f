"""Applies the model in this folder to files. It needs only the packages in requirements.txt."""

import argparse
import json
import sys
from pathlib import Path

from workloads.readers.exported.check import check_answers
from workloads.readers.exported.classifying import Answer, classify_file
from workloads.readers.exported.graph import Graph
from workloads.readers.exported.inputs import TileInput
from workloads.readers.exported.upscaling import enlarge_file
from workloads.readers.host import ConfigError, DataError

HERE = Path(__file__).parent


def predict(graph: Graph, file: Path) -> list[Answer]:
    """The answers for a file. An upscaler writes NAME-x4.png beside it, and replaces no file."""
    if not isinstance(graph.reader, TileInput):
        return list(classify_file(graph, file))
    image, target = enlarge_file(graph, file), file.with_name(f"{file.stem}-x{graph.reader.scale}.png")
    target.touch(0o600 | file.stat().st_mode & 0o666, exist_ok=False)  # as private as the image
    image.save(target)
    return [{"result": str(target)}]


def describe(answer: Answer) -> str:
    """An answer in one line."""
    if "classes" not in answer:
        return str(answer.get("result") or answer["outputs"])
    best = answer["classes"][0]
    window = f"{answer['start_s']:.1f} to {answer['end_s']:.1f} s: " if "start_s" in answer else ""
    remark = answer.get("warning") or ("unlike the training data" if answer.get("unknown") else "")
    return f"{window}{best['class']} {100 * best['confidence']:.1f} %" + (f" ({remark})" if remark else "")


def main() -> int:
    """Run the command, and return its exit code."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("files", nargs="*", type=Path, metavar="FILE")
    parser.add_argument("--json", action="store_true", help="print each answer with all classes, as a line of JSON")
    parser.add_argument("--check", action="store_true", help="compare the samples' answers with those of NeuroFed")
    parser.add_argument("--threads", type=int, default=0, help="threads of ONNX Runtime; default: one for each core")
    options = parser.parse_args()
    if not options.files and not options.check:
        parser.error("give a file, or --check")
    graph, failed = Graph(HERE / "model.onnx", options.threads), False
    for file in [*([None] if options.check else []), *options.files]:
        try:
            if file is None:
                print(check_answers(graph, HERE / "samples/answers.json"))
                continue
            for answer in predict(graph, file):
                print(json.dumps({"file": str(file), **answer}) if options.json else f"{file}: {describe(answer)}")
        except (ConfigError, DataError, OSError) as error:
            print(error if file is None or str(file) in str(error) else f"{file}: {error}", file=sys.stderr)
            failed = True
    return int(failed)


if __name__ == "__main__":
    sys.exit(main())

"""Runs the folder of an ONNX export as on another machine."""

import importlib.metadata
import json
import subprocess
import sys
import tempfile
from pathlib import Path

from packaging.requirements import Requirement


def run_alone(folder: Path, *arguments: object) -> subprocess.CompletedProcess[str]:
    """Run its `predict.py` in a Python that has only the packages of its `requirements.txt`, and theirs."""
    with tempfile.TemporaryDirectory() as site:
        _link_packages((folder / "requirements.txt").read_text().splitlines(), Path(site))
        command = [sys.executable, "-S", "-B", str(folder / "predict.py"), "--threads=1", *map(str, arguments)]
        environment = {"PYTHONPATH": site, "OMP_NUM_THREADS": "1"}
        return subprocess.run(command, env=environment, capture_output=True, text=True, check=False)


def predict_alone(folder: Path, *files: Path) -> list[dict[str, object]]:
    """The answers of `run_alone`."""
    done = run_alone(folder, "--json", *files)
    assert done.returncode == 0, done.stderr
    return list(map(json.loads, done.stdout.splitlines()))


def list_constant_nodes(folder: Path) -> list[str]:
    """The operators that ONNX Runtime would run for each example, although they read only constants."""
    import onnx
    import onnxruntime

    options = onnxruntime.SessionOptions()
    options.graph_optimization_level = onnxruntime.GraphOptimizationLevel.ORT_ENABLE_BASIC
    with tempfile.NamedTemporaryFile(suffix=".onnx") as file:
        options.optimized_model_filepath = file.name
        onnxruntime.InferenceSession(folder / "model.onnx", options)
        graph = onnx.load(file.name).graph
    constants = {"", *(tensor.name for tensor in graph.initializer)}
    return [node.op_type for node in graph.node if constants.issuperset(node.input)]


def _link_packages(requirements: list[str], site: Path) -> None:
    for requirement in map(Requirement, requirements):
        if requirement.marker is None or requirement.marker.evaluate({"extra": ""}):
            package = importlib.metadata.distribution(requirement.name)
            for name in {file.parts[0] for file in package.files or ()} - {".."}:
                if not (site / name).exists():
                    (site / name).symlink_to(str(package.locate_file(name)))
            _link_packages(package.requires or [], site)

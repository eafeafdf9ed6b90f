"""Writes an export: the graph, and beside it a folder that runs it without NeuroFed. It checks that folder first."""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import subprocess
import sys
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, NamedTuple

import torch

from neurofed.errors import ConfigError, DataError
from neurofed.plugins import import_extra
from neurofed.storage.files import convert_write_errors, write_atomically
from neurofed.storage.modes import get_private_mode, to_folder_mode
from neurofed.storage.temporary import explain_write_errors, make_temporary_folder
from neurofed.storage.whole_folders import build_folder
from workloads import readers
from workloads.data.private.folders import list_all_files
from workloads.notices import warn_once
from workloads.readers.exported.inputs import GraphInput, TileInput, VideoInput, encode_input
from workloads.readers.opencv import import_opencv

_COPIED: Final = Path(__file__).with_name("copied")
_ANSWERS: Final = "samples/answers.json"
_CHECK_SCRIPT: Final = """
import sys
from pathlib import Path
folder, threads, *lists = sys.argv[1:]
sys.path.insert(0, folder)
sys.modules.update(dict.fromkeys(["torch", "neurofed", "neuro_engine", "workloads"]))  # importing them fails
import predict
graph = predict.Graph(Path(folder, "model.onnx"), int(threads))
for answers in lists:
    try:
        print(predict.check_answers(graph, Path(answers)))
    except (predict.ConfigError, predict.DataError) as error:
        sys.exit(str(error))
"""


@dataclass(frozen=True, slots=True)
class Exportable:
    """A model as the exporter needs it.

    Attributes:
        build_graph: returns the `ModelProto`. It is called last, so it may change the network.
        metadata: what the graph says about its origin and its input.
        reader: how files become its input.
        endings: endings of these files.
        tolerance: how far the export's answers may be from `answer`, in the unit of `check.measure_difference`.
        write_samples: generates files in a folder.
        answer: NeuroFed's own answer for a file, as in `workloads.readers.exported.check`. It may write a result to
            the second path. It raises `DataError` if the file cannot be read.
    """

    build_graph: Callable[[], Any]
    metadata: Mapping[str, object]
    reader: GraphInput | TileInput
    endings: Collection[str]
    tolerance: float
    write_samples: Callable[[Path], Iterable[Path]]
    answer: Callable[[Path, Path], dict[str, Any]]


class Export(NamedTuple):
    """The folder of an export, and how well it agrees on the samples and then on the user's files."""

    folder: Path
    checks: list[str]

    def describe(self) -> str:
        """The results of the checks, and how to use the folder."""
        subjects = ("generated samples", "your files")
        lines = [f"checked on {subject}: {check}" for subject, check in zip(subjects, self.checks, strict=False)]
        usage = "pip install -r requirements.txt && python predict.py FILE"
        return "\n".join([*lines, f"the folder {self.folder} predicts without NeuroFed: {usage}"])


def locate_folder(graph_file: Path) -> Path:
    """The folder that belongs to the file of a graph."""
    return graph_file.with_name(f"{graph_file.stem}-onnx")


def write_export(model: Exportable, path: Path, check: Path | None = None) -> Export:
    """Write the graph to `path`, and its folder, if that gives NeuroFed's answers. Else nothing is written.

    Args:
        model: the model.
        path: the file for the graph. The files of an earlier export are replaced, and other files stay.
        check: a folder of the user's files, which are compared too. Nothing of them is kept.

    Raises:
        ConfigError: if the answers differ, the folder's name is taken, `check` has no files for the model, or the
            extra `onnx` is missing.
        StorageError: if a file cannot be written. An earlier export then stays whole.
    """
    onnx, folder = import_extra("onnx", "onnx"), locate_folder(path)
    import_extra("onnxruntime", "onnx")
    if folder.exists() and not (folder / _ANSWERS).is_file() and (not folder.is_dir() or any(folder.iterdir())):
        raise ConfigError(f"{folder} exists and is not an export; move it, or give the model another name")
    with build_folder(folder, replaces=True) as draft, make_temporary_folder() as scratch, convert_write_errors(folder):
        lists = [_write_samples(model, draft / _ANSWERS)]
        if check is not None:
            with explain_write_errors():
                lists.append(_answer_own_files(model, check, Path(scratch, "answers.json")))
        graph = model.build_graph()
        onnx.helper.set_model_props(graph, _list_metadata(model))
        (draft / "model.onnx").write_bytes(graph.SerializeToString())
        del graph  # a pretrained network is large
        _copy_code(draft, model.reader)
        checks = _check(draft, lists)
        for entry in draft.rglob("*"):
            entry.chmod(entry.stat().st_mode & to_folder_mode(get_private_mode()))
        if folder.is_dir() and not draft.is_relative_to(folder):
            _keep_other_files(folder, draft)
        write_atomically(path, (draft / "model.onnx").read_bytes())  # last, so that only a rename can still fail
    return Export(folder, checks)


def _keep_other_files(earlier: Path, draft: Path) -> None:
    """Link what the user has put into the earlier export, such as photos or a Python environment."""
    for entry in earlier.iterdir():
        kept = draft / entry.name
        if entry.is_dir() and not entry.is_symlink():
            kept.mkdir(exist_ok=True)
            _keep_other_files(entry, kept)
            shutil.copystat(entry, kept)
        elif not kept.exists():
            try:
                os.link(entry, kept, follow_symlinks=False)
            except OSError:  # not each disk has hard links
                shutil.copy2(entry, kept, follow_symlinks=False)


def _list_metadata(model: Exportable) -> dict[str, str]:
    own = {"reader": encode_input(model.reader), "endings": json.dumps(sorted(model.endings))}
    return {name: str(value) for name, value in {**model.metadata, **own, "tolerance": model.tolerance}.items()}


def _write_samples(model: Exportable, answers: Path) -> Path:
    answers.parent.mkdir(parents=True)
    files = list(model.write_samples(answers.parent))
    entries = [{"file": file.name, **model.answer(file, file.with_name(f"{file.stem}-expected.png"))} for file in files]
    answers.write_text(json.dumps(entries, indent=1))
    return answers


def _answer_own_files(model: Exportable, folder: Path, answers: Path) -> Path:
    entries = []
    for number, file in enumerate(file for file in list_all_files(folder) if file.suffix.lower() in model.endings):
        try:
            entries.append({"file": str(file.absolute()), **model.answer(file, answers.with_name(f"{number}.png"))})
        except (ConfigError, DataError) as error:
            warn_once(f"--check: left out {error}")
    if not entries:
        endings = ", ".join(sorted(model.endings))
        raise ConfigError(
            f"--check: {folder} has no readable files for this export; their names must end with {endings}"
        )
    answers.write_text(json.dumps(entries))
    return answers


def _copy_code(draft: Path, reader: GraphInput | TileInput) -> None:
    package = Path(readers.__file__).parent
    for file in package.rglob("*.py"):
        target = draft / "readers" / file.relative_to(package)
        target.parent.mkdir(parents=True, exist_ok=True)
        target.write_bytes(file.read_bytes())
    (draft / "readers/host.py").write_bytes((_COPIED / "host.py").read_bytes())
    (draft / "predict.py").write_bytes((_COPIED / "predict.py").read_bytes().replace(b"from workloads.", b"from "))
    (draft / "requirements.txt").write_text("".join(f"{line}\n" for line in _list_requirements(reader)))


def _list_requirements(reader: GraphInput | TileInput) -> list[str]:
    requirements = ["numpy>=2", "onnxruntime>=1.20", "pillow>=11"]
    if isinstance(reader, TileInput):
        requirements += ["scipy", 'av>=18; python_version >= "3.11"']  # with an older one, it enlarges only images
    if isinstance(reader, VideoInput):
        requirements.append("av>=18")
        with contextlib.suppress(ConfigError):  # without it, training has not used it either
            major, minor, *_ = import_opencv().__version__.split(".")
            requirements.append(f"opencv-python-headless~={major}.{minor}")  # another major version gives other pixels
    if '"tvl1"' in encode_input(reader):
        requirements.append("scikit-image>=0.25")
    return requirements


def _check(draft: Path, lists: list[Path]) -> list[str]:
    command = [sys.executable, "-B", "-P", "-c", _CHECK_SCRIPT, *map(str, (draft, torch.get_num_threads(), *lists))]
    done = subprocess.run(command, capture_output=True, text=True, errors="replace", check=False)
    if done.returncode:
        reason = done.stderr.strip().rpartition("\n")[2] or f"it ended with the code {done.returncode}"
        raise ConfigError(f"the export has failed its check, and was not written ({reason}); export FILE.safetensors")
    return done.stdout.splitlines()

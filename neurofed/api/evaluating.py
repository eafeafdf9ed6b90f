"""`neurofed.evaluate`: score a trained model on a labelled folder."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING

from neurofed.api.options import StrPath
from neurofed.api.predicting import load_model
from neurofed.errors import ConfigError
from neurofed.storage.files import write_atomically
from neurofed.system.progress import show_progress

if TYPE_CHECKING:
    from neurofed.api.stored import Run
    from neurofed.scoring.evaluation import FolderEvaluation
    from workloads.prediction.model_file import TrainedModel


def evaluate(
    folder: StrPath, *, run: StrPath | Run = "", model: StrPath = "", out: StrPath = "runs", html: StrPath = ""
) -> FolderEvaluation:
    """Score a trained model on the files of a folder. On a terminal, it shows a progress bar.

    Args:
        folder: examples in any layout that a worker can use. If it has a test split, only that is scored. A
            workload's `load` reads it, if there is one.
        run: a run, or its name or folder. Its current model is used; `RUN@best` and `RUN@ROUND` choose another.
        model: a file of `neurofed export RUN --model FILE`, in place of a run.
        out: folder of the runs, for a name.
        html: file for an HTML page with the scores and the worst mistakes. It contains small copies of these examples.

    Returns:
        The scores, the mistakes, and the files that were left out.

    Raises:
        ConfigError: unless there is a run or a model, and the folder has examples for it.
        RunNotFoundError: if there is no such run.
        CheckpointError: if the run has not finished a round.
        DataError: if the model file is damaged, or no example can be read.
        StorageError: if the page cannot be written.
    """
    folder = Path(folder)
    if not folder.exists():
        raise ConfigError(f"there is no folder {folder}")
    if html and (Path(html).is_dir() or Path(html).suffix.lower() not in (".html", ".htm")):
        raise ConfigError(f"--html: expected a file whose name ends with .html, got {html}")
    from neurofed.api.stored import provide_workload

    with provide_workload(run):
        trained = load_model(str(getattr(run, "folder", run)), str(model), Path(out))
        result, draw_file = _score(trained, folder)
    if html:
        from neurofed.report.evaluation import render_evaluation

        page = render_evaluation(result, lambda file: file.draw() if file.draw else draw_file(folder / file.path))
        write_atomically(Path(html), page.encode(errors="replace"))
    return result


def _score(trained: TrainedModel, folder: Path) -> tuple[FolderEvaluation, Callable[[Path], bytes]]:
    """The scores, and a function that draws a file of the folder."""
    from workloads import registry

    if (layout := registry.find_layout(trained.settings)) and layout.loader:
        from workloads.torch_module.site_evaluation import evaluate_site

        return evaluate_site(trained, folder), lambda _path: b""
    from workloads.prediction.evaluation import evaluate_folder
    from workloads.prediction.thumbnails import draw_thumbnail

    predictor = trained.predictor()
    result = evaluate_folder(trained, predictor, folder, lambda files: show_progress(files, "scoring"))
    return result, lambda path: draw_thumbnail(path, predictor.input_spec)

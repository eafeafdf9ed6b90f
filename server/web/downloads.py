"""What the page links to: the report of a run, and its model as a file."""

from __future__ import annotations

import asyncio
import os
import shutil
import sys
import tempfile
from pathlib import Path
from typing import Final

from starlette.background import BackgroundTask
from starlette.responses import FileResponse, HTMLResponse, Response

from neurofed.errors import RunStateError
from neurofed.options.spec import MODEL_FILE_SUFFIX
from neurofed.report import read_sample_images, render_html, report_data
from server.runs.run import Run

_EXPORT_TIMEOUT_S: Final = 300.0
_REPORT_POLICY: Final = "default-src 'none'; style-src 'unsafe-inline'; img-src data:; frame-ancestors 'none'; sandbox"
"""The report has its styles and images inside. It has no scripts, and gets no access to the page's origin."""


def render_report(run: Run) -> Response:
    """The report of a run as it stands now. The file in its folder is only written when the run ends."""
    report = report_data(run.snapshot)
    page = render_html(report, read_sample_images(run.folder, report))
    return HTMLResponse(page.encode(errors="replace"), headers={"content-security-policy": _REPORT_POLICY})


class ModelExporter:
    """Runs `neurofed export --model`, one at a time. It builds the network, which must not disturb a running run."""

    def __init__(self) -> None:
        self._lock = asyncio.Lock()

    async def export(self, run: Run, *, onnx: bool = False) -> Response:
        """The current model of a run, as a model file. With `onnx`, it is a zip file of the export's folder.

        Raises:
            RunStateError: if the run has no model that can be exported, or the export took too long.
        """
        folder = tempfile.TemporaryDirectory(prefix="neurofed-")
        path = Path(folder.name, "model.onnx" if onnx else f"model{MODEL_FILE_SUFFIX}")
        try:
            async with self._lock:
                await _write_model(run.folder.absolute(), path)
                if onnx:
                    path = await asyncio.to_thread(_pack_export, path, run.run_id)
        except BaseException:
            folder.cleanup()
            raise
        name, cleanup = run.run_id + ("-onnx.zip" if onnx else MODEL_FILE_SUFFIX), BackgroundTask(folder.cleanup)
        return FileResponse(path, media_type="application/octet-stream", filename=name, background=cleanup)


def _pack_export(graph_file: Path, run_id: str) -> Path:
    parent = graph_file.parent
    export = (parent / f"{graph_file.stem}-onnx").rename(parent / f"{run_id}-onnx")
    return Path(shutil.make_archive(str(parent / "export"), "zip", parent, export.name))


async def _write_model(run_folder: Path, path: Path) -> None:
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, "-m", "neurofed", "export", run_folder, "--model", path),
        stdout=asyncio.subprocess.DEVNULL,
        stderr=asyncio.subprocess.PIPE,
        env={**os.environ, "OMP_NUM_THREADS": "1"},
    )
    try:
        async with asyncio.timeout(_EXPORT_TIMEOUT_S):
            _, errors = await process.communicate()
    except TimeoutError:
        raise RunStateError(f"the export of the model took longer than {_EXPORT_TIMEOUT_S:g} s") from None
    finally:
        if process.returncode is None:
            process.kill()
    if process.returncode:
        reason = errors.decode(errors="replace").strip().rpartition("\n")[2].removeprefix("neurofed: ")
        raise RunStateError(reason.replace(str(run_folder), run_folder.name) or "the export of the model was killed")

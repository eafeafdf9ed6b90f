"""Makes the stub workload look like an installed package, only for the processes of a benchmark."""

from __future__ import annotations

import os
from pathlib import Path

from support.testbed import stub
from workloads.registry import GROUP

_ROOT = Path(__file__).resolve().parents[3]


def environment(folder: Path) -> dict[str, str]:
    """Environment variables with which a process finds the stub workload by its entry point.

    Args:
        folder: folder for the metadata of the package.
    """
    metadata = folder / "neurofed_stub-0.dist-info"
    metadata.mkdir(parents=True, exist_ok=True)
    (metadata / "METADATA").write_text("Metadata-Version: 2.1\nName: neurofed-stub\nVersion: 0\n")
    (metadata / "entry_points.txt").write_text(f"[{GROUP}]\n{stub.NAME} = {stub.__name__}:WORKLOAD\n")
    path = os.pathsep.join(filter(None, (str(folder), str(_ROOT), str(_ROOT / "tests"), os.environ.get("PYTHONPATH"))))
    return {**os.environ, "PYTHONPATH": path, "OMP_NUM_THREADS": "1"}

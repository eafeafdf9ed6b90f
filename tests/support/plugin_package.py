"""A small package with a workload, as an editable installation leaves it."""

PACKAGE = "owl-calls"
_WORKLOAD = """import neurofed
from owl_layers import WIDTH

WORKLOAD = neurofed.define_workload(lambda: WIDTH, list, list, name="owls")
"""


def install_owls(site, monkeypatch):
    """Put the workload `owls` on Python's path. Returns the folder of its package, beside which is a module of it."""
    (info := site / "owl_calls-0.1.dist-info").mkdir(parents=True)
    (info / "METADATA").write_text(f"Metadata-Version: 2.1\nName: {PACKAGE}\nVersion: 0.1\nRequires-Dist: neurofed\n")
    (info / "entry_points.txt").write_text("[neurofed.workloads]\nowls = owls:WORKLOAD\n")
    (site / "owls").mkdir()
    (site / "owls/__init__.py").write_text(_WORKLOAD)
    (site / "owl_layers.py").write_text("WIDTH = 16\n")
    monkeypatch.syspath_prepend(site)
    return site / "owls"

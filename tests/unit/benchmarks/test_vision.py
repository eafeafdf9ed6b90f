import json
import sys

import pytest
from PIL import Image
from support.common import need

from benchmarks.pictures import integer, shipped
from benchmarks.pictures.__main__ import main
from neuro_engine.kernels.integer_check import choose_instructions
from workloads.super_resolution.photos.images import generate_leaves

pytestmark = pytest.mark.slow


def test_a_quick_run_compares_all_methods(tmp_path, monkeypatch):
    Image.fromarray(generate_leaves(0, 0, 64)).save(tmp_path / "a.png")
    options = ["--quick", f"--photos={tmp_path}", f"--train={tmp_path}", f"--json={tmp_path / 'result.json'}"]
    monkeypatch.setattr(sys, "argv", ["pictures", *options])
    main()
    rows = {row["variant"]: row for row in json.loads((tmp_path / "result.json").read_text())["rows"]}
    assert rows["x4, spiking student"]["photos psnr-db"] > rows["x4, bicubic"]["photos psnr-db"]
    assert rows["x2, ours"]["mean_gain_db"] > rows["x2, cubic spline"]["mean_gain_db"]


def test_a_quick_run_measures_the_shipped_students(tmp_path, monkeypatch):
    monkeypatch.setattr(sys, "argv", ["shipped", "--quick", f"--json={tmp_path / 'result.json'}"])
    shipped.main()
    rows = {row["variant"]: row for row in json.loads((tmp_path / "result.json").read_text())["rows"]}
    assert rows["x4, BSD, noise 10"]["gain_db"] > 0
    assert rows["12 megapixels"]["peak_mb"] > 100


def test_a_quick_run_measures_the_networks_with_integer_spikes(tmp_path, monkeypatch):
    need("onnxruntime", "onnx")
    monkeypatch.setattr(sys, "argv", ["integer", "--quick", f"--json={tmp_path / 'result.json'}"])
    integer.main()
    rows = {row["variant"]: row for row in json.loads((tmp_path / "result.json").read_text())["rows"]}
    assert min(rows[f"fast x{scale}, BSD, clean"]["gain_db"] for scale in (2, 4)) > 0.5
    assert (rows["fast x4, BSD, clean"]["rounding_loss_db"] != 0) == bool(choose_instructions())
    assert rows["fast x4"]["core20_28nm_mj"] > 0

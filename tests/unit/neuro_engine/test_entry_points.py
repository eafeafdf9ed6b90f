"""Entry points are read once, and again when the installed packages change."""

import os
import shutil

from neuro_engine.entry_points import find_entry_points

GROUP = "neurofed.test_group"


def test_a_package_is_found_from_its_installation_to_its_removal(tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(tmp_path)
    os.utime(tmp_path, (1, 1))  # the steps of this test can be within one tick of the clock
    assert not find_entry_points(GROUP)
    (package := tmp_path / "late-1.dist-info").mkdir()
    (package / "METADATA").write_text("Metadata-Version: 2.1\nName: late\nVersion: 1\n")
    (package / "entry_points.txt").write_text(f"[{GROUP}]\nlate = late:PLUGIN\n")
    os.utime(tmp_path, (2, 2))
    assert find_entry_points(GROUP).names == {"late"}
    assert find_entry_points(GROUP) is find_entry_points(GROUP)
    shutil.rmtree(package)
    assert not find_entry_points(GROUP)

"""Folders of a user, who may have none."""

from __future__ import annotations

from pathlib import Path

import pytest
from click.testing import CliRunner
from support.common import be_unknown

from neuro_engine.kernels import build
from neurofed.cli.doctor import doctor
from neurofed.errors import ConfigError
from neurofed.storage.folders import expand_home, state_home
from workloads.settings import data_folder


def test_a_user_has_a_folder_for_state(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.delenv("XDG_STATE_HOME", raising=False)
    monkeypatch.setenv("HOME", str(tmp_path))
    assert state_home() == tmp_path / ".local" / "state"
    assert expand_home("~/data") == tmp_path / "data"


def test_without_a_home_folder_others_can_be_named(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    be_unknown(monkeypatch)
    with pytest.raises(ConfigError, match="use --state-dir, or set XDG_STATE_HOME"):
        state_home()
    with pytest.raises(ConfigError, match=r"cannot expand '~/data' without a home folder"):
        data_folder("~/data", "ucf101")
    assert data_folder(str(tmp_path), "ucf101") == tmp_path
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    assert state_home() == tmp_path


@pytest.mark.slow
def test_the_doctor_says_where_state_has_no_place(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    kernels = build.cache_folder()
    be_unknown(monkeypatch)
    monkeypatch.setenv("NEUROFED_CACHE", str(kernels))
    found = CliRunner().invoke(doctor).stdout
    assert "failure  disk         there is no home folder for the worker's state: use --state-dir" in found
    found = CliRunner().invoke(doctor, ["--state-dir", str(tmp_path)]).stdout
    assert f"free in {tmp_path}" in found

"""uv installs from where pip would, and pip takes over where uv cannot. Both are real, and ask no remote index."""

import os
import runpy
import subprocess
import sys
import zipfile
from importlib.metadata import distributions
from pathlib import Path

import pytest

SCRIPT = Path(__file__).parents[3] / "deploy/edge/install_packages.py"
INSTALLER = runpy.run_path(str(SCRIPT))


def write_wheel(folder, version):
    """The folder can be one of wheels, or the package's folder in an index."""
    folder.mkdir(parents=True, exist_ok=True)
    with zipfile.ZipFile(folder / f"bird-{version}-py3-none-any.whl", "w") as wheel:
        wheel.writestr(f"bird-{version}.dist-info/METADATA", f"Metadata-Version: 2.1\nName: bird\nVersion: {version}\n")
        wheel.writestr(f"bird-{version}.dist-info/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\n")
        wheel.writestr(f"bird-{version}.dist-info/RECORD", "")
    (folder / "index.html").write_text("".join(f'<a href="{x.name}">{x.name}</a>' for x in folder.glob("*.whl")))


@pytest.fixture
def install(tmp_path):
    """Returns the installed version, the program that installed it, and the messages."""
    write_wheel(tmp_path / "old/bird", "1")
    for version in ("2", "3"):
        write_wheel(tmp_path / "new/bird", version)
    (tmp_path / "limits.txt").write_text("bird<3\n")
    write_wheel(tmp_path / "unwanted", "9")
    (tmp_path / "uv.toml").write_text('find-links = ["unwanted"]\n')
    (tmp_path / "ours.txt").write_text("bird>0\n")

    def run(*arguments, **variables):
        environment = {"HOME": str(tmp_path), "PIP_CONFIG_FILE": os.devnull, "UV_OFFLINE": "1"}
        environment |= {"PIP_INDEX_URL": f"file://{tmp_path}/old"}
        environment |= {name: value.format(tmp_path) for name, value in variables.items()}
        command = [sys.executable, SCRIPT, "-c", "ours.txt", "--target", "site", *arguments, "bird"]
        done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=True)
        (bird,) = distributions(path=[str(tmp_path / "site")])
        return bird.version, bird.read_text("INSTALLER").strip(), done.stderr

    return run


@pytest.mark.slow
@pytest.mark.parametrize(
    ("variables", "version"),
    [
        ({"PIP_INDEX_URL": "file://{}/new", "PIP_EXTRA_INDEX_URL": "file://{}/old", "PIP_NO_INDEX": "0"}, "3"),
        ({"PIP_INDEX_URL": "file://{}/new", "PIP_FIND_LINKS": "old/bird", "PIP_NO_INDEX": "yes"}, "1"),
        ({"PIP_FIND_LINKS": "old/bird ~/new/bird", "PIP_CONSTRAINT": "limits.txt", "PIP_QUIET": "1"}, "2"),
    ],
)
def test_uv_chooses_the_version_that_pip_would(install, variables, version):
    assert install(**variables) == (version, "uv", "")


@pytest.mark.slow
def test_a_folder_of_wheels_upgrades_only_on_request_and_never_downgrades(install):
    assert install() == ("1", "uv", "")
    assert install("--wheels", "new/bird", PIP_NO_INDEX="1") == ("1", "uv", "")
    assert install("--wheels", "new/bird", "--pre", "--upgrade-package", "bird") == ("3", "uv", "")
    assert install("--wheels", "old/bird", "--pre", "--upgrade-package", "bird") == ("3", "uv", "")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("variables", "reason"), [({"PIP_PREFER_BINARY": "1"}, "setting prefer-binary"), ({"UV_LINK_MODE": "?"}, "failed")]
)
def test_pip_takes_over_and_the_reason_is_shown(install, variables, reason):
    version, installer, messages = install(**variables)
    assert (version, installer) == ("1", "pip")
    assert f"{reason}: pip installs" in messages


@pytest.mark.slow
def test_variables_override_the_install_section_which_overrides_the_global_one(tmp_path, monkeypatch):
    sections = "[global]\nretries=1\n[install]\nretries=2\ntimeout=2\nfind-links=\n a\n b\n[wheel]\nretries=4\n"
    (tmp_path / "pip.conf").write_text(sections)
    monkeypatch.setattr(os, "environ", {"PIP_CONFIG_FILE": str(tmp_path / "pip.conf"), "PIP_DEFAULT_TIMEOUT": "3"})
    settings = INSTALLER["read_pip_settings"]()
    monkeypatch.undo()
    assert [settings[name] for name in ("retries", "timeout", "find-links")] == ["2", "3", "a b"]


@pytest.mark.parametrize("name", sorted(INSTALLER["TRANSLATED_SETTINGS"]))
def test_each_translated_setting_reaches_uv(name):
    assert any(INSTALLER["translate_settings"]({name: "1"}))


@pytest.mark.parametrize("name", ["index-url", "extra-index-url", "find-links", "proxy"])
def test_an_address_stays_out_of_the_command_line(name):
    options, variables = INSTALLER["translate_settings"]({name: "https://me:secret@index.example"})
    assert options == []
    assert "https://me:secret@index.example" in variables.values()

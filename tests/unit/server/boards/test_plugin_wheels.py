"""A board gets the aggregator's own code of a plug-in, and nothing that merely lies beside it."""

import io
import subprocess
import sys
import zipfile
from importlib.metadata import PathDistribution

import pytest
from support.plugin_package import PACKAGE, install_owls

from neurofed import plugins
from neurofed.errors import ConfigError
from server.boards import plugin_wheels
from server.boards.plugin_wheels import list_left_out, pack_plugin


@pytest.fixture
def source(tmp_path, monkeypatch):
    return install_owls(tmp_path / "site", monkeypatch)


def list_members():
    names = zipfile.ZipFile(io.BytesIO(pack_plugin(PACKAGE)[1])).namelist()
    return [name for name in names if ".dist-info/" not in name]


def record(source, *names):
    """Make it an installation from a wheel."""
    (source.parent / "owl_calls-0.1.dist-info/RECORD").write_text("".join(f"{name},,\n" for name in names))


def test_data_travel_only_if_they_were_installed(source):
    (source / "table.csv").write_text("1")
    assert list_members() == ["owl_layers.py", "owls/__init__.py"]
    assert list_left_out(PACKAGE) == ["owls/table.csv"]
    record(source, "owl_layers.py", "owls/__init__.py", "owls/table.csv")
    assert list_members() == ["owl_layers.py", "owls/__init__.py", "owls/table.csv"]
    assert list_left_out(PACKAGE) == []


def test_a_package_in_neurofeds_clone_does_not_take_neurofed_along(source):
    (source.parent / "neurofed").mkdir()
    (source.parent / "neurofed/__init__.py").touch()
    assert list_members() == ["owls/__init__.py"]


@pytest.mark.parametrize("in_metadata", ["", "Requires-Dist: scipy>=1\n"])
def test_an_egg_info_folder_gives_the_name_and_the_dependencies(source, in_metadata):
    info = (source.parent / "owl_calls-0.1.dist-info").rename(source.parent / "owl_calls.egg-info")
    (info / "METADATA").unlink()
    with pytest.raises(ConfigError, match=f"no package '{PACKAGE}' with a plug-in"):
        pack_plugin(PACKAGE)
    (info / "PKG-INFO").write_text(f"Metadata-Version: 2.1\nName: {PACKAGE}\nVersion: 0.1\n{in_metadata}\nA README")
    (info / "requires.txt").write_text("scipy>=1\n")
    packed = PathDistribution(zipfile.Path(io.BytesIO(pack_plugin(PACKAGE)[1]), "owl_calls-0.1.dist-info/"))
    assert (packed.name, packed.version, packed.requires) == (PACKAGE, "0.1", ["scipy>=1"])


def test_what_cannot_travel_is_refused(source, monkeypatch):
    with pytest.raises(ConfigError, match=f"no package 'owl-call' with a plug-in.*{PACKAGE}"):
        pack_plugin("owl-call")
    with pytest.raises(ConfigError, match="no package 'numpy' with a plug-in"):
        pack_plugin("numpy")
    (source / "secret.py").write_text("'" + "-" * 5 + "BEGIN PRIVATE KEY'")
    with pytest.raises(ConfigError, match=r"owls/secret\.py .* contains a private key"):
        pack_plugin(PACKAGE)
    monkeypatch.setattr(plugin_wheels, "MAX_BYTES", 10)
    with pytest.raises(ConfigError, match="has more than"):
        pack_plugin(PACKAGE)
    (source / "fast.so").touch()
    record(source, "owls/__init__.py", "owls/fast.so")
    with pytest.raises(ConfigError, match=r"fast\.so .* is compiled"):
        pack_plugin(PACKAGE)


@pytest.mark.slow
def test_the_installed_wheel_has_the_aggregators_digest(source, tmp_path, monkeypatch):
    editable = plugins.describe_code(plugins.WORKLOAD_GROUP, "owls")
    name, content = pack_plugin(PACKAGE)
    (tmp_path / name).write_bytes(content)
    options = ["--quiet", "--no-index", "--no-deps", "--target", tmp_path / "board"]
    subprocess.run([sys.executable, "-m", "pip", "install", *options, tmp_path / name], check=True)
    source.parent.rename(tmp_path / "gone")
    monkeypatch.syspath_prepend(tmp_path / "board")
    assert plugins.describe_code(plugins.WORKLOAD_GROUP, "owls") == editable
    assert pack_plugin(PACKAGE) == (name, content)

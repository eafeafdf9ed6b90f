"""A federation in containers, without an engine; with one: tests/e2e/test_cluster.py."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace
from unittest.mock import MagicMock

import click
import pytest
from support.common import need

from neurofed.cli import cli
from neurofed.cluster import containers
from neurofed.cluster.federation import ContainerFederation
from neurofed.cluster.layout import AGGREGATOR_COMMANDS, NUMBER_LABEL, ClusterLayout
from neurofed.errors import EngineError


@pytest.mark.slow
def test_a_command_is_heard_while_it_runs() -> None:
    need("docker", "docker")
    heard: list[bytes] = []
    engine = MagicMock()
    container = engine.containers.run.return_value
    container.logs.side_effect = lambda **how: iter([b"round 1\n", b"round 2\n"] if how["follow"] else ())
    container.wait.side_effect = lambda: {"StatusCode": len(heard)}
    assert ContainerFederation(engine, "f").command(ClusterLayout("f"), ["monitor"], heard.append) == 2
    assert heard == [b"round 1\n", b"round 2\n"]
    container.remove.assert_called_once()


@pytest.mark.slow
def test_a_new_worker_is_given_private_data_like_the_others() -> None:
    need("docker", "docker")
    engine = MagicMock()
    worker = MagicMock(labels={NUMBER_LABEL: "1"}, status="running")
    worker.name = "f-worker-1"
    worker.attrs = {
        "Config": {"Image": "neurofed-worker", "Cmd": ["worker"], "Env": ["NEUROFED_DATA_NAME=camera", "PATH=/bin"]},
        "HostConfig": {"Memory": 1 << 30},
        "Mounts": [{"Source": "/srv/my parts", "Destination": "/data"}, {"Source": "/v", "Destination": "/state"}],
        "State": {"Health": {"Status": "healthy"}},
    }
    engine.containers.list.return_value = [worker]
    engine.containers.run.return_value.wait.return_value = {"StatusCode": 0}
    ContainerFederation(engine, "f").scale(ClusterLayout("f", workers=2))
    (created,) = engine.containers.create.call_args_list
    assert created.kwargs["name"] == "f-worker-2"
    assert created.kwargs["environment"]["NEUROFED_DATA_NAME"] == "camera"
    (mount,) = created.kwargs["mounts"]
    assert mount == {"Type": "bind", "Source": "/srv/my parts", "Target": "/data", "ReadOnly": True}


@pytest.mark.slow
@pytest.mark.parametrize(("existing", "created"), [("neurofed_fleet", ["fed_fleet"]), ("fed_fleet", [])])
def test_only_a_network_of_the_same_name_is_reused(existing, created):
    need("docker", "docker")
    engine = MagicMock()
    engine.networks.list.return_value = [SimpleNamespace(name=existing)]
    engine.volumes.create.side_effect = OSError("the test ends here")
    with pytest.raises(EngineError, match="the test ends here"):
        ContainerFederation(engine, "fed").up(ClusterLayout("fed"))
    assert [call.args[0] for call in engine.networks.create.call_args_list] == created


@pytest.mark.slow
def test_the_engine_is_that_of_dockers_context(tmp_path, monkeypatch):
    docker = need("docker", "docker")
    probed = []
    monkeypatch.setattr(containers, "_probe_socket", probed.append)  # no socket is opened
    monkeypatch.setattr(docker, "from_env", MagicMock())
    for name in ("DOCKER_HOST", "DOCKER_CONTEXT"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    (tmp_path / "config.json").write_text('{"currentContext": "rootless"}')
    docker.ContextAPI.create_context("rootless", host=f"unix://{tmp_path}/rootless.sock")
    containers.connect()
    monkeypatch.setenv("DOCKER_CONTEXT", "misspelt")
    with pytest.raises(EngineError, match="context 'misspelt' does not exist"):
        containers.connect()
    monkeypatch.setenv("DOCKER_HOST", f"unix://{tmp_path}/named.sock")
    containers.connect()
    assert [Path(address).name for address in probed] == ["rootless.sock", "named.sock"]


def test_each_command_with_an_address_finds_the_aggregator_in_containers():
    context = click.Context(cli)
    commands = {name: cli.get_command(context, name) for name in cli.list_commands(context)}
    with_address = {name for name, one in commands.items() if any("--address" in p.opts for p in one.params)}
    reading_the_runs_folder = {"compare", "export", "report"}
    assert with_address - {"doctor", *reading_the_runs_folder} == set(AGGREGATOR_COMMANDS)
    compose = (Path(__file__).parents[4] / "deploy" / "compose.yaml").read_text()
    assert all(f"NEUROFED_{name.upper()}_ADDRESS: aggregator:9050" in compose for name in AGGREGATOR_COMMANDS)

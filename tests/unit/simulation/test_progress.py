import re

import pytest
import support.pictures
from click.testing import CliRunner
from support.backbones import write_tiny_resnet

from neurofed.cli import cli
from neurofed.simulation import progress


def test_a_round_of_many_short_tasks_gets_a_line_every_ten_seconds(monkeypatch, capsys):
    now_s = 0.0
    monkeypatch.setattr(progress.time, "monotonic", lambda: now_s)
    lines = progress.ProgressLines(is_shown=True)
    for round_number, clients in ((1, 2), (2, 2), (3, 7)):
        for client in range(clients):
            lines.begin_task(f"c{client}", round_number)
            now_s += 4
            lines.report_step(1, 1)
    assert capsys.readouterr().err == "round 3: c2 trains: step 1 of 1\nround 3: c5 trains: step 1 of 1\n"


@pytest.mark.slow
def test_simulate_shows_its_backbone_and_its_features(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(progress, "INTERVAL_S", 0.0)
    monkeypatch.setenv("NEUROFED_EXAMPLE_CACHE", str(tmp_path / "cache"))
    support.pictures.pictures(tmp_path / "parts/worker-0", "blue red", 10)
    write_tiny_resnet(tmp_path / "net.safetensors")
    arguments = "simulate --data parts --preset pretrained --processes 1 --set workload.backbone=net.safetensors"
    done = CliRunner().invoke(cli, arguments.split())
    assert done.exit_code == 0, done.output
    assert "converts the backbone" in done.stderr
    assert re.search(r"worker-0 prepares features: \d+ %", done.stderr)

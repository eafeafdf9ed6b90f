"""What a run on this machine says of its workers' folders before it starts."""

import sys

import pytest
from support.common import need

from neurofed.api.local_examples import check_examples, require_separate_groups
from neurofed.errors import ConfigError
from neurofed.local_fleet import LocalData
from neurofed.v1.control_pb2 import RunSpec
from workloads.registry import resolve_settings


def check(folder, paths, **options):
    for path in (folder / f"worker-{number}" / path for number in range(2) for path in paths):
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text("content")
    run = RunSpec(workload="image-classification", preset="pretrained", data="own", workers=2, **options)
    return check_examples(LocalData("own", folder), run, resolve_settings(run))


def test_photos_are_used_beside_more_videos(tmp_path, caplog):
    lines = check(tmp_path, ["cat/a.png", "dog/b.png", "cat/1.mp4", "cat/2.mp4", "dog/3.mp4"])
    assert lines == ["layout of worker-0: CLASS/FILE; held out: a tenth, by name"]
    assert "leaves out other data (6)" in caplog.text


def test_photos_without_classes_are_refused_for_a_classifier(tmp_path):
    with pytest.raises(ConfigError, match="has no images in folders of classes or in a table"):
        check(tmp_path, ["a.png"])


def test_a_group_on_two_workers_is_refused_only_if_epsilon_must_cover_it(tmp_path):
    assert "one group in all classes" in check(tmp_path, ["cat/ann/a.png", "dog/ann/b.png"])[1]
    run = RunSpec(workload="image-classification", preset="pretrained", data="own", workers=2, privacy="dp-examples")
    with pytest.raises(ConfigError, match="worker-0 and worker-1 both have the group 'ann'"):
        require_separate_groups(LocalData("own", tmp_path), run, resolve_settings(run))
    for group in list(tmp_path.glob("worker-1/*/ann")):
        group.rename(group.with_name("bob"))
    require_separate_groups(LocalData("own", tmp_path), run, resolve_settings(run))


@pytest.mark.parametrize(
    ("workload", "preset"), [("tclsta", "fused"), ("tclsta", "pretrained"), ("video-captioning", "clip")]
)
def test_videos_are_refused_at_once_without_pyav(tmp_path, monkeypatch, workload, preset):
    monkeypatch.setitem(sys.modules, "av", None)
    (tmp_path / "worker-0/cat").mkdir(parents=True)
    (tmp_path / "worker-0/cat/a.mp4").write_text("content")
    (tmp_path / "worker-0/captions.csv").write_text("cat/a.mp4,a cat sits down")
    run = RunSpec(workload=workload, preset=preset, data="own", workers=1)
    with pytest.raises(ConfigError, match="video files need PyAV"):
        check_examples(LocalData("own", tmp_path), run, resolve_settings(run))


def test_videos_without_captions_are_refused_for_a_captioner(tmp_path):
    need("av", "video")
    (tmp_path / "worker-0").mkdir()
    (tmp_path / "worker-0/a.mp4").write_text("content")
    run = RunSpec(workload="video-captioning", preset="clip", data="own", workers=1)
    with pytest.raises(ConfigError, match=r"worker-0 has no captions\.csv"):
        check_examples(LocalData("own", tmp_path), run, resolve_settings(run))
    (tmp_path / "worker-0/captions.csv").write_text("a.mp4,a cat sits down")
    assert check_examples(LocalData("own", tmp_path), run, resolve_settings(run))

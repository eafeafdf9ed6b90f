"""The standard layouts, with what is wrong in them, and real clips."""

import json
import os
from pathlib import Path

import numpy as np
import pytest
from support.common import need

from neurofed.errors import ConfigError, DataError
from workloads.training.parameters import state_arrays
from workloads.video_captioning import WORKLOAD
from workloads.video_captioning.clips import loaders
from workloads.video_captioning.clips.loaders import read_sentences

DATA = Path(os.environ.get("NEUROFED_DATA", "../shared/data")) / "video"


@pytest.mark.parametrize("gap", ["\t", " "])
def test_sentences_with_tabs_or_spaces_and_comments(tmp_path, gap):
    path = tmp_path / "s.txt"
    path.write_text(f"# a comment\nvid1{gap}a cat\n\nvid1{gap}it sits\nx_1_2{gap}a dog, runs\n")
    assert read_sentences(path) == {"vid1": [("a", "cat"), ("it", "sits")], "x_1_2": [("a", "dog", "runs")]}
    path.write_text("vid1\ta cat\nvid2\t...\n")
    with pytest.raises(DataError, match="line 2: expected NAME, a tab and a caption"):
        read_sentences(path)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize(
    "text",
    [
        "vid1\tune crème brûlée\r\nvid1\tun chat\r\n",
        "vid1,une crème brûlée\nvid1,un chat\n,,\n",
        'vid1;"une crème, brûlée";\nvid1;un chat;\n;;\n',
        '"vid1","une crème, brûlée"\n"vid1","un chat"\n',
    ],
)
def test_sentences_as_windows_and_spreadsheets_save_them(tmp_path, encoding, text):
    (tmp_path / "s.txt").write_bytes(text.encode(encoding))
    assert read_sentences(tmp_path / "s.txt") == {"vid1": [("une", "crème", "brûlée"), ("un", "chat")]}


@pytest.mark.parametrize("more", ["vid1\ta cat sits\tseen twice", "vid1,33,46,English,a cat sits", "vid1;a cat;sits"])
def test_a_third_column_is_no_part_of_the_caption(tmp_path, more):
    (tmp_path / "s.txt").write_text(f"vid1\ta cat sits\n{more}\n")
    with pytest.raises(DataError, match="line 2: expected NAME, a tab and a caption"):
        read_sentences(tmp_path / "s.txt")


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("vid1\ta cat\nthat sits\n", "line 2: expected NAME, a tab and"),
        ("Captions of 2024\nvid1\ta cat\n", "line 1: expected NAME, a tab and"),
        ("vid1,a cat\nthat sits, and eats\nvid2,a dog\n", "line 2: expected NAME, a comma and"),
        ("vid1 a cat\nvid2;a dog\nvid3 an ox\n", "line 2: expected NAME, a space and"),
        ('vid1\t"a cat\nvid2\ta dog\n', "line 1: a cell begins with a quotation mark"),
    ],
)
def test_a_file_of_sentences_has_one_separator(tmp_path, text, problem):
    (tmp_path / "s.txt").write_text(text)
    with pytest.raises(DataError, match=rf"s\.txt, {problem}"):
        read_sentences(tmp_path / "s.txt")


@pytest.mark.parametrize("text", ["", "# a comment\n", "a cat sits\tvid1\na dog runs\tvid2\n"])
def test_a_file_without_sentences_or_with_swapped_columns_is_refused(tmp_path, text):
    (tmp_path / "s.txt").write_text(text)
    with pytest.raises(DataError, match=r"s\.txt has no caption of several words"):
        read_sentences(tmp_path / "s.txt")


def test_sentences_in_an_old_code_page_are_refused_by_their_line(tmp_path):
    (tmp_path / "s.txt").write_bytes("vid1\tun chat\nvid1\tune crème\n".encode("cp1252"))
    with pytest.raises(DataError, match=r"s\.txt: cannot read a list of captions: line 2: it is not UTF-8"):
        read_sentences(tmp_path / "s.txt")


def test_files_of_clips_may_have_spaces_in_their_names(tmp_path):
    (tmp_path / "YouTubeClips").mkdir()
    for name in ("my cat 2.avi", "dog.avi"):
        (tmp_path / "YouTubeClips" / name).touch()
    (tmp_path / "sents_val_lc_nopunc.txt").write_text("vid1\ta cat\nvid2\ta dog\n")
    (tmp_path / "youtube_mapping.txt").write_text("my cat 2 vid1\ndog.avi\tvid2\n", encoding="utf-16")
    clips = loaders.list_msvd(tmp_path, "validation")
    assert [clip.path and clip.path.name for clip in clips] == ["my cat 2.avi", "dog.avi"]
    (tmp_path / "youtube_mapping.txt").write_text("my cat 2 vid1\ndog.avi\n")
    with pytest.raises(DataError, match=r"youtube_mapping\.txt, line 2: expected FILE, a space and"):
        loaders.list_msvd(tmp_path, "validation")


def test_a_name_that_no_file_can_have_is_that_of_no_clip(tmp_path):
    (tmp_path / "sents_val_lc_nopunc.txt").write_text(f"{'a cat sits ' * 30}\ta cat\n")
    (clip,) = loaders.list_msvd(tmp_path, "validation")
    assert clip.path is None


def test_msvd_finds_clips_by_the_mapping(tmp_path):
    (tmp_path / "YouTubeClips").mkdir()
    (tmp_path / "YouTubeClips" / "abc_1_2.avi").touch()
    (tmp_path / "sents_val_lc_nopunc.txt").write_text("vid1201\ta cat\nvid1202\ta dog\nvid1203\tan ox\n")
    (tmp_path / "youtube_mapping.txt").write_text("abc_1_2 vid1201\n../secret vid1203\n")
    clips = loaders.list_msvd(tmp_path, "validation")
    assert [clip.path and clip.path.name for clip in clips] == ["abc_1_2.avi", None, None]
    with pytest.raises(ConfigError, match="has no file sents_train_lc_nopunc"):
        loaders.list_msvd(tmp_path, "train")


def test_clips_may_have_endings_in_capitals(tmp_path):
    (tmp_path / "YouTubeClips").mkdir()
    for name in ("vid1.AVI", "vid2.MOV", "vid3.txt"):
        (tmp_path / "YouTubeClips" / name).touch()
    (tmp_path / "sents_val_lc_nopunc.txt").write_text("vid1\ta cat\nvid2\ta dog\nvid3\tan ox\n")
    clips = loaders.list_msvd(tmp_path, "validation")
    assert [clip.path and clip.path.name for clip in clips] == ["vid1.AVI", "vid2.MOV", None]


def test_msrvtt(tmp_path, caplog):
    info = {
        "videos": [
            {"video_id": "video0", "split": "train"},
            {"video_id": "video1", "split": "Validate"},
            {"video_id": "video2", "split": "train"},
        ],
        "sentences": [
            {"video_id": "video0", "caption": "A cat."},
            {"video_id": "video0", "caption": "??"},
            {"video_id": "video1", "caption": "a dog"},
        ],
    }
    (tmp_path / "TrainValVideo").mkdir()
    (tmp_path / "TrainValVideo" / "video0.mp4").touch()
    (tmp_path / "videodatainfo_2017.json").write_text(json.dumps(info), encoding="utf-8-sig")
    (clip,) = loaders.list_msrvtt(tmp_path, "train")
    assert (clip.name, clip.path.name, clip.captions) == ("video0", "video0.mp4", (("a", "cat"),))
    assert "left out 1 of 2 train clips without captions: video2" in caplog.text
    assert [clip.name for clip in loaders.list_msrvtt(tmp_path, "validation")] == ["video1"]
    for wrong in ("{", '{"videos": [], "sentences": 3}', '{"sentences": []}', "[]"):
        (tmp_path / "videodatainfo_2017.json").write_text(wrong)
        with pytest.raises(DataError, match="tables 'videos' and 'sentences'"):
            loaders.list_msrvtt(tmp_path, "train")


@pytest.mark.slow
def test_the_split_of_msvd():
    if not (DATA / "msvd_captions").is_dir():
        pytest.skip("needs the captions of MSVD in NEUROFED_DATA")
    sizes = [len(loaders.list_msvd(DATA / "msvd_captions", split)) for split in ("train", "validation", "test")]
    assert sizes == [1200, 100, 670]


def test_without_a_folder_one_is_told_what_to_set():
    with pytest.raises(ConfigError, match="set workload"):
        WORKLOAD.prepare(WORKLOAD.settings("msvd", {}), 0)


def film(path, clip):
    """Write a clip (T, H, W) of bytes as MPEG-4."""
    av = need("av", "video")
    with av.open(str(path), "w") as container:
        stream = container.add_stream("mpeg4", rate=10)
        stream.width, stream.height, stream.pix_fmt = clip.shape[2], clip.shape[1], "yuv420p"
        stream.bit_rate = 4_000_000
        for picture in clip:
            frame = av.VideoFrame.from_ndarray(np.repeat(picture[..., None], 3, 2), format="rgb24")
            container.mux(stream.encode(frame))
        container.mux(stream.encode())


def test_a_video_comes_in_even_steps_and_grey(tmp_path):
    need("av", "video")
    from workloads.readers.videos import check_video
    from workloads.video_captioning.datasets import read_clip

    levels = np.arange(0, 250, 25, dtype=np.uint8)
    film(tmp_path / "a.mp4", np.broadcast_to(levels[:, None, None], (10, 64, 96)))
    clip = read_clip(tmp_path / "a.mp4", 4, 16)
    assert clip.shape == (4, 16, 16)
    assert clip.mean((1, 2)) == pytest.approx(levels[[0, 3, 6, 9]] / 255, abs=0.03)
    check_video(tmp_path / "a.mp4")
    (tmp_path / "b.mp4").write_bytes(b"no video at all")
    with pytest.raises(DataError, match=r"b.mp4: cannot be read as a video"):
        read_clip(tmp_path / "b.mp4", 4, 16)
    (tmp_path / "c.mp4").write_bytes((tmp_path / "a.mp4").read_bytes()[:700])
    with pytest.raises(DataError, match=r"c.mp4: cannot be read as a video"):
        read_clip(tmp_path / "c.mp4", 4, 16)


@pytest.mark.slow
def test_a_video_file_is_told_with_the_trajectories_of_its_blobs(tmp_path):
    need("av", "video")
    clip = np.zeros((8, 64, 64), np.uint8)
    for t in range(8):
        clip[t, 20:36, 2 + 6 * t : 18 + 6 * t] = 250
    film(tmp_path / "a.mp4", clip)
    task = WORKLOAD.prepare(WORKLOAD.settings("tiny", {}), 0)
    told = task.caption(state_arrays(task.build_model()), {}, str(tmp_path / "a.mp4"))
    assert told.references == ()
    assert told.png.startswith(b"\x89PNG")
    (tmp_path / "b.mp4").write_bytes(b"no video")
    with pytest.raises(DataError, match=r"b\.mp4: cannot be read as a video"):
        task.caption({}, {}, str(tmp_path / "b.mp4"))


@pytest.mark.slow
def test_real_clips_end_to_end(tmp_path):
    """Real clips with real captions through loading, regions, graph, one step of training, and a caption."""
    need("av", "video")
    if not (DATA / "msvd_clips").is_dir():
        pytest.skip("needs the clips of MSVD in NEUROFED_DATA")
    sure = json.loads((DATA / "msvd_clips" / "clip_to_vid.json").read_text())["sure"]
    known = {}
    for split in ("train", "val", "test"):
        known |= read_sentences(DATA / "msvd_captions" / f"sents_{split}_lc_nopunc.txt")
    names = sorted(sure)
    for split, chosen in (("train", names[:5]), ("val", names[5:6]), ("test", names[6:])):
        lines = [f"{sure[name]}\t{' '.join(caption)}" for name in chosen for caption in known[sure[name]]]
        (tmp_path / f"sents_{split}_lc_nopunc.txt").write_text("\n".join(lines))
    with (tmp_path / "sents_train_lc_nopunc.txt").open("a") as file:
        file.write("\nvid9999\ta clip that nobody has\n")
    (tmp_path / "youtube_mapping.txt").write_text("".join(f"{name} {sure[name]}\n" for name in names))
    (tmp_path / "YouTubeClips").symlink_to((DATA / "msvd_clips").resolve())
    tiny = {"data": "msvd", "regions": "motion", "folder": str(tmp_path), "min_count": "2"}
    task = WORKLOAD.prepare(WORKLOAD.settings("tiny", tiny), 0)
    assert task.data.train.skipped == ["vid9999"]
    assert task.partition_sizes(2) == [3, 2]
    model = task.build_model()
    task.calibrate(model)
    optimizer = task.optimizer(model)
    losses = []
    for epoch in range(6):
        for batch in task.train_batches(0, 1, 1, epoch):
            optimizer.zero_grad()
            loss = task.loss(model(batch.inputs), batch.targets)
            loss.backward()
            optimizer.step()
            losses.append(loss.item())
    assert losses[-1] < losses[0]
    scores = task.evaluate(model)
    assert 0 <= scores["bleu-4"] <= 1
    (sample,) = task.samples(model)
    assert sample.caption.endswith(" ".join(task.data.test.captions(0)[0]))

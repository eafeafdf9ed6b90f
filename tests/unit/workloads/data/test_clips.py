"""A time range and a folder of frames are read as a clip of their own."""

import numpy as np
import pytest
from PIL import Image
from support.common import need

from neurofed.errors import DataError
from workloads.data.private.disk_cache import DiskCache
from workloads.notices import collect_warnings
from workloads.readers.clip_paths import ClipPath, TimeRange
from workloads.readers.video_stream import VideoStream
from workloads.readers.videos import Video, read_frames, read_video

SCENE = np.kron(np.random.default_rng(0).integers(0, 256, (8, 160, 3), np.uint8), np.ones((4, 4, 1), np.uint8))


def draw_frame(number):
    return np.ascontiguousarray(SCENE[:, number : number + 32])


def write_recording(path, codec="libx264", frames=500, **options):
    av = need("av", "video")
    with av.open(str(path), "w") as file:
        stream = file.add_stream(codec, 25, options={"g": "20", **options})
        stream.width = stream.height = 32
        for number in range(frames):
            file.mux(stream.encode(av.VideoFrame.from_ndarray(draw_frame(number), "rgb24")))
        file.mux(stream.encode())
    return path


def select(path, fragment):
    return path.with_name(f"{path.name}#{fragment}")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "codec", "options"),
    [
        ("a.mp4", "libx264", {}),
        ("a.mp4", "libx264", {"x264-params": "open-gop=1"}),
        ("a.mkv", "libx264", {}),
        ("a.ts", "libx264", {}),
        ("a.flv", "libx264", {}),
        ("a.h264", "libx264", {}),
        ("a.avi", "libx264", {}),
        ("a.avi", "mpeg4", {}),
        ("a.avi", "mpeg4", {"bf": "2"}),
        ("a.mpg", "mpeg2video", {"bf": "2"}),
        ("a.wmv", "wmv2", {}),
        ("a.webm", "libvpx", {}),
    ],
)
def test_a_range_has_exactly_its_frames_of_the_whole_video(tmp_path, name, codec, options):
    path = write_recording(tmp_path / name, codec, 200, **options)
    whole = read_video(path, 32).frames
    for start, end in ((0, 9), (1, 30), (19, 21), (40, 60), (79, 131), (143, 144), (178, 200)):
        part = select(path, f"t={start / 25},{end / 25}")
        assert np.array_equal(read_video(part, 32).frames, whole[start:end]), (start, end)
        assert np.array_equal(read_frames(part, 2, 32), whole[[start, end - 1]]), (start, end)


@pytest.mark.slow
@pytest.mark.parametrize("name", ["a.mp4", "a.mkv", "a.ts", "a.avi"])
def test_a_range_is_reached_by_seeking(tmp_path, monkeypatch, name):
    with Video(select(write_recording(tmp_path / name), "t=17,18"), 32) as video:
        monkeypatch.delattr(VideoStream, "_demux_from_start")
        assert len(video.read_all()) == 25


def test_a_range_beyond_the_end_is_named(tmp_path):
    path = write_recording(tmp_path / "a.mp4", frames=50)
    with pytest.raises(DataError, match=r"a\.mp4#t=30,40: the video has no frame in this time range"):
        read_frames(select(path, "t=30,40"), 2, 8)
    with collect_warnings() as warnings:
        assert len(read_video(select(path, "t=1,2.5"), 8).frames) == 25
        assert len(read_video(select(path, "t=1,40"), 8).frames) == 25
    assert warnings == [f"{path}#t=1,40: the video ends at 2.0 s, before this time range does"]


@pytest.fixture
def frames(tmp_path):
    need("av", "video")
    folder = tmp_path / "take 1.2"
    folder.mkdir()
    for number, name in enumerate([*(f"cam2_{n}.png" for n in range(12)), "cover.png", "._cam2_3.png"]):
        Image.fromarray(draw_frame(number)).save(folder / name)
    return folder


def test_frames_are_read_in_the_order_of_their_numbers(frames):
    video = read_video(select(frames, "fps=10"), 32, colour=True)
    assert np.array_equal(video.frames, [draw_frame(number) for number in range(12)])
    assert video.times_s[-1] == pytest.approx(1.1)
    assert np.array_equal(read_video(select(frames, "fps=10&t=0.3,0.7"), 32, colour=True).frames, video.frames[3:7])


def test_each_range_is_cached_until_one_of_its_frames_changes(frames, tmp_path):
    decoded = []

    def decode(path):
        decoded.append(path)
        return read_frames(path, 2, 8)

    first, second = select(frames, "fps=4&t=0,1"), select(frames, "fps=4&t=1,2")
    for _ in range(2):
        cache = DiskCache(tmp_path / "cache", 1 << 20)
        assert not np.array_equal(cache.read(first, "key", decode), cache.read(second, "key", decode))
        Image.new("RGB", (32, 32)).save(frames / "cam2_5.png")
        (tmp_path / "cache/usage").unlink()  # so the next cache removes the entries of missing files
    assert decoded == [first, second, second]


@pytest.mark.parametrize(
    "clip",
    [
        ClipPath("take #1.mp4"),
        ClipPath("a#t=1,2.mp4"),
        ClipPath("a#t=1,2/b.mp4", 0, TimeRange(0, 100)),
        ClipPath("#1", 29.97, TimeRange(0.000001, 86400.5)),
    ],
)
def test_a_path_gives_its_parts_back(clip):
    assert ClipPath.parse(clip.format()) == clip

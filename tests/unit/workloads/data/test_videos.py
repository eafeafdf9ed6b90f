"""Films as phones, screen recorders and converters save them: upright, and sampled by time."""

import gc
import os
from fractions import Fraction
from pathlib import Path

import numpy as np
import pytest
from support.common import need

from neurofed.errors import DataError
from workloads.readers import video_decoder, video_stream, videos
from workloads.readers.clips.pairs import DECODED_SIDE
from workloads.readers.video_stream import VideoStream
from workloads.readers.videos import FrameFormat, Video, check_video, read_frames, read_video
from workloads.tclsta.data.decoding import read_pairs
from workloads.video_captioning.datasets import read_clip

av = need("av", "video")


def film(path, pictures, times_ms, **shown):
    """Write pictures (H, W) as MPEG-4; `shown` is the mark that says how they are to be turned."""
    with av.open(str(path), "w") as container:
        stream = container.add_stream("mpeg4", rate=10)
        stream.height, stream.width = pictures[0].shape
        stream.pix_fmt, stream.bit_rate, stream.codec_context.time_base = "yuv420p", 4_000_000, Fraction(1, 1000)
        if shown:
            stream.set_display_rotation(**shown)
        for picture, time_ms in zip(pictures, times_ms, strict=True):
            frame = av.VideoFrame.from_ndarray(np.repeat(picture[..., None], 3, 2), format="rgb24")
            frame.pts, frame.time_base = time_ms, Fraction(1, 1000)
            container.mux(stream.encode(frame))
        container.mux(stream.encode())
    return path


def levels(count):
    """Pictures of which each is ten levels brighter than the one before."""
    return [np.full((64, 96), 10 * n, np.uint8) for n in range(count)]


def seen(frames):
    """Which of `levels` each frame is."""
    return (frames.reshape(len(frames), -1).mean(1) / 10).round().astype(int).tolist()


@pytest.mark.parametrize(
    ("shown", "right"),
    [
        ({"degrees": 0}, lambda picture: picture),
        ({"degrees": 90}, np.rot90),
        ({"degrees": -90}, lambda picture: np.rot90(picture, -1)),
        ({"degrees": 180}, lambda picture: picture[::-1, ::-1]),
        ({"degrees": 0, "hflip": True}, lambda picture: picture[:, ::-1]),
        ({"degrees": 90, "hflip": True}, lambda picture: np.rot90(picture)[:, ::-1]),
    ],
)
def test_films_are_upright(tmp_path, shown, right):
    picture = np.zeros((64, 64), np.uint8)
    picture[:32, :32], picture[:32, 32:] = 240, 120
    path = film(tmp_path / "a.mp4", [picture] * 3, [0, 100, 200], **shown)
    corners = np.ix_([8, 24], [8, 24])
    quarters = right(np.array([[240, 120], [0, 0]]))
    assert read_video(path, 32).frames[0][corners] == pytest.approx(quarters, abs=8)
    assert read_clip(path, 2, 32)[0][corners] * 255 == pytest.approx(quarters, abs=8)
    assert read_pairs(path, 2)[0, 1][
        np.ix_([DECODED_SIDE // 4, 3 * DECODED_SIDE // 4], [DECODED_SIDE // 4, 3 * DECODED_SIDE // 4])
    ] == pytest.approx(quarters, abs=8)


@pytest.mark.parametrize("ending", ["mp4", "mkv"])
def test_frames_are_evenly_spaced_in_time_and_not_in_number(tmp_path, ending):
    times_ms = [0, 1500, 2500, 3500, *range(4000, 5000, 50)]  # four frames in four seconds, then twenty in one
    path = film(tmp_path / f"a.{ending}", levels(24), times_ms)
    assert seen(read_frames(path, 6, 16)) == [0, 0, 1, 2, 3, 23]
    assert seen(read_clip(path, 6, 16) * 255) == [0, 0, 1, 2, 3, 23]
    pairs = read_pairs(path, 6)
    assert seen(pairs[:, 0]) == [0, 0, 1, 2, 3, 22]
    assert seen(pairs[:, 1]) == [1, 1, 2, 3, 4, 23]


@pytest.mark.parametrize("ms", [100, 33.3667, 16.6667])
def test_a_constant_rate_gives_evenly_numbered_frames(tmp_path, ms):
    path = film(tmp_path / "a.mkv", levels(24), [round(n * ms) for n in range(24)])
    for count in (2, 5, 8, 24, 40):
        assert seen(read_frames(path, count, 16)) == np.linspace(0, 23, count).round().tolist()


def test_a_file_without_film_is_refused_with_the_cause(tmp_path):
    with av.open(str(tmp_path / "sound.mp4"), "w") as container:
        stream = container.add_stream("aac", rate=8000)
        frame = av.AudioFrame.from_ndarray(np.zeros((1, 1024), np.float32), format="fltp", layout="mono")
        frame.rate = 8000
        container.mux(stream.encode(frame))
        container.mux(stream.encode())
    for read in (check_video, lambda path: read_video(path, 16), lambda path: read_pairs(path, 2)):
        with pytest.raises(DataError, match=r"sound\.mp4: cannot be read as a video: it has only sound"):
            read(tmp_path / "sound.mp4")
    (tmp_path / "empty.mp4").touch()
    with pytest.raises(DataError, match=r"empty\.mp4: cannot be read as a video: Invalid data"):
        check_video(tmp_path / "empty.mp4")


def test_damaged_frames_are_left_out_and_the_film_goes_on(tmp_path, caplog):
    noise = np.random.default_rng(0).integers(0, 256, (30, 64, 96), dtype=np.uint8)
    path = film(tmp_path / "a.mp4", noise, range(0, 3000, 100))
    content = bytearray(path.read_bytes())
    middle = len(content) // 2
    content[middle : middle + 9000] = np.random.default_rng(1).bytes(9000)
    path.write_bytes(content)
    times_s = read_video(path, 16).times_s
    assert 20 < len(times_s) < 30
    assert times_s[-1] == pytest.approx(2.9)
    assert f"{path}: damaged frames are left out" in caplog.text


def encode(path, codec, count=60, size=(64, 48), container_options=None, **options):
    """A moving pattern at 25 frames a second, with a key frame every 12. No two frames are alike."""
    scene = (
        np.random.default_rng(0).integers(0, 256, (size[1] // 4, size[0] // 4, 3), np.uint8).repeat(4, 0).repeat(4, 1)
    )
    with av.open(f"file:{path}", "w", options=container_options) as container:
        container.metadata["title"] = "cafe bar"
        stream = container.add_stream(codec, 25, options={"g": "12", **options})
        (stream.width, stream.height), stream.pix_fmt = size, "yuvj420p" if codec == "mjpeg" else "yuv420p"
        for n in range(count):
            frame = av.VideoFrame.from_ndarray(np.roll(scene, (n, n // 8), (1, 0)), format="rgb24")
            frame.pts = n
            container.mux(stream.encode(frame))
        container.mux(stream.encode())
    return path


def decode_everything(path, side, pixel_format="gray"):
    """All frames, as the released versions decoded them before they chose some."""
    with av.open(str(path)) as container:
        return np.stack([frame.reformat(side, side, pixel_format).to_ndarray() for frame in container.decode(video=0)])


def assert_released_frames(path):
    grey, rgb = decode_everything(path, 24), decode_everything(path, 40, "rgb24")
    for count in (2, 7):
        assert np.array_equal(
            read_frames(path, count, 24), grey[np.linspace(0, len(grey) - 1, count).round().astype(int)]
        )
    first = np.linspace(0, len(rgb) - 2, 5).round().astype(int)
    assert np.array_equal(read_frames(path, 5, 40, following=1, colour=True), rgb[first[:, None] + [0, 1]])


@pytest.fixture
def decoded(monkeypatch):
    """A list that grows by one for each frame that is decoded, and for each stream that is opened."""
    sizes, check = [], VideoStream._check_size
    monkeypatch.setattr(VideoStream, "_check_size", lambda self, *size: (sizes.append(size), check(self, *size)))
    return sizes


OPEN_GOP = {"x264-params": "open-gop=1:bframes=3:b-adapt=0:scenecut=0"}
FORMATS = [
    ("mp4", "libx264", {}, True),
    ("mp4", "libx264", OPEN_GOP, True),
    ("mkv", "libx264", OPEN_GOP, True),
    ("ts", "libx264", {}, True),
    ("m2ts", "mpeg2video", {"bf": "2"}, True),
    ("mov", "libx265", {"x265-params": "log-level=none:pools=none"}, True),
    ("webm", "libvpx", {}, True),
    ("avi", "mpeg4", {}, True),
    ("avi", "mjpeg", {}, True),
    ("flv", "flv", {}, True),
    ("asf", "wmv2", {}, True),
    ("avi", "mpeg4", {"bf": "2"}, False),
    ("avi", "libx264", OPEN_GOP, False),
    ("mpg", "mpeg2video", {"bf": "2"}, False),
    ("h264", "libx264", {}, False),
    ("mjpeg", "mjpeg", {}, False),
]


@pytest.mark.slow
@pytest.mark.parametrize(("ending", "codec", "options", "seeks"), FORMATS)
def test_seeking_gives_the_frames_that_decoding_everything_gives(
    tmp_path, decoded, caplog, ending, codec, options, seeks
):
    path = encode(tmp_path / f"a.{ending}", codec, 100, **options)
    assert path.suffix in videos.ENDINGS
    read_frames(path, 3, 16)
    assert len(decoded) < 45 or not seeks
    assert_released_frames(path)
    assert not caplog.text


@pytest.mark.parametrize("name", ["ucf101_clips/Archery", "ucf101_clips/Diving", "msvd_clips"])
def test_real_clips_give_the_frames_of_the_released_versions(name):
    clips = sorted(
        Path(os.environ.get("NEUROFED_DATA", ""), "video", name).glob("*.avi"), key=lambda p: p.stat().st_size
    )
    if not clips:
        pytest.skip("needs the clips in NEUROFED_DATA")
    assert_released_frames(clips[0])


@pytest.mark.slow
@pytest.mark.parametrize("ending", ["mp4", "h264"])
def test_a_long_video_is_read_window_by_window(tmp_path, decoded, monkeypatch, ending):
    monkeypatch.setattr(video_decoder, "_KEPT_BYTES", 1000)
    path = encode(tmp_path / f"a.{ending}", "libx264", 200)
    everything = decode_everything(path, 16)
    with Video(path, 16) as video:
        assert video.duration_s == pytest.approx(199 / 25)
        decoded.clear()
        for n in range(8):
            frames = video.sample_frames(3, start_s=n - 0.01, end_s=n + 0.99)
            assert np.array_equal(frames, everything[25 * n + np.array([0, 12, 24])])
        assert len(decoded) <= 201  # no frame twice
        assert np.array_equal(video.sample_frames(2, start_s=0.41, end_s=0.42), everything[[10, 10]])
        assert np.array_equal(video.sample_frames(2, start_s=60), everything[[199, 199]])


@pytest.mark.slow
@pytest.mark.parametrize("ending", ["mp4", "mkv", "h264"])
def test_windows_cover_a_video_and_are_read_like_clips_of_their_own(tmp_path, decoded, monkeypatch, ending):
    monkeypatch.setattr(video_decoder, "_KEPT_BYTES", 1000)
    path = encode(tmp_path / f"a.{ending}", "libx264", 100)
    everything, in_clip = decode_everything(path, 16), np.array([[0, 1], [11, 12], [22, 23]])
    with Video(path, 16) as video:
        windows = list(video.iter_windows(0.96))
        assert [w.start_s for w in windows] + [windows[-1].end_s] == pytest.approx([0, 0.96, 1.92, 2.88, 4])
        decoded.clear()
        for n, window in enumerate(windows[:3]):
            assert np.array_equal(window.sample_frames(3, following=1), everything[24 * n + in_clip])
        assert len(decoded) <= 73  # no frame twice
        assert [window[1:] for window in video.iter_windows(np.inf)] == [pytest.approx((0, 4))]


@pytest.mark.slow
def test_the_time_goes_on_in_recordings_that_were_joined(tmp_path):
    path = encode(tmp_path / "a.ts", "libx264", 50)
    path.write_bytes(2 * path.read_bytes())
    with Video(path, 16) as video:
        first, second = (window.sample_frames(4) for window in video.iter_windows(2.0))
        assert video.length_s == pytest.approx(4)
    assert np.array_equal(first, second)


@pytest.mark.parametrize("ending", ["mp4", "h264"])
def test_one_pass_gives_the_frames_that_another_format_has_announced(tmp_path, decoded, ending):
    path = encode(tmp_path / f"a.{ending}", "libx264", 40)
    with Video(path, 16) as grey:
        colour = grey.open_in_format(FrameFormat(24, colour=True))
        colour.announce(lambda: colour.select_indices(4))
        decoded.clear()
        assert np.array_equal(grey.read_spaced(0.07).frames, decode_everything(path, 16)[::2])
        assert np.array_equal(colour.sample_frames(4), decode_everything(path, 24, "rgb24")[::13])
    assert len(decoded) <= 42


def test_windows_of_one_frame_decode_no_frame_twice(tmp_path, decoded):
    with Video(encode(tmp_path / "a.mp4", "libx264", 50), 16) as video:
        decoded.clear()
        assert len([window.sample_frames(2, following=1) for window in video.iter_windows(0.04)]) == 50
        assert len(decoded) <= 51


@pytest.mark.slow
@pytest.mark.parametrize("window_s", [0.04, 0.12, 0.2, 1.0])
def test_pairs_are_the_ends_of_following_frames_and_each_is_decoded_once(tmp_path, decoded, window_s):
    path = encode(tmp_path / "a.mp4", "libx264", 50)
    with Video(path, 16) as video:
        wanted = [window.sample_frames(2, following=3)[:, [0, 3]] for window in video.iter_windows(window_s)]
    with Video(path, 16) as video:
        decoded.clear()
        found = [video.sample_pairs(2, 3, start_s=w.start_s, end_s=w.end_s) for w in video.iter_windows(window_s)]
    assert np.array_equal(np.swapaxes(found, 1, 2), wanted)
    assert len(decoded) <= 51


def test_a_window_has_the_frames_that_are_shown_in_it_at_a_variable_rate(tmp_path):
    times_ms = [*range(0, 1200, 100), *range(900_800, 902_000, 100)]  # a screen that stands still for 15 minutes
    with Video(film(tmp_path / "a.mp4", levels(24), times_ms), 16) as video:
        found = [(w.start_s, seen(w.sample_frames(4))) for w in video.iter_windows(1.0)]
    assert found == [
        (0, [0, 3, 6, 9]),
        (1, [11, 11, 11, 11]),
        (2, [11, 11, 11, 11]),
        (900, [11, 11, 11, 12]),
        (901, [14, 17, 20, 23]),
    ]


def test_decoded_frames_are_freed_without_the_garbage_collector(tmp_path):
    path = film(tmp_path / "a.mp4", levels(5), range(0, 500, 100), degrees=90)
    gc.collect()
    gc.disable()
    try:
        read_frames(path, 5, 16)
        assert not [frame for frame in gc.get_objects() if type(frame) is av.VideoFrame and frame.width == 96]
    finally:
        gc.enable()


@pytest.mark.parametrize("degrees", [0, 90])
def test_frames_are_cropped_padded_or_stretched_and_boxes_follow(tmp_path, degrees):
    picture = np.full((32, 128), 100, np.uint8)
    picture[:, :16], picture[8:24, 56:72] = 255, 180  # a lamp at the side, and a square in the middle
    path = film(tmp_path / "a.mp4", [picture] * 2, [0, 100], degrees=degrees)
    box = np.array([[8, 56, 24, 72] if degrees else [56, 8, 72, 24]], np.float32)
    for fit, lamp, bars, sides in [
        ("crop", 0, 0, [32, 32]),
        ("pad", 1 / 32, 3 / 4, [8, 8]),
        ("stretch", 1 / 8, 0, [8, 32]),
    ]:
        with Video(path, 64, fit=fit) as video:
            frame, found = video.sample_frames(1)[0], video.scaler.scale_boxes(box)[0].astype(int)
        assert ((frame > 220).mean(), (frame == 0).mean()) == pytest.approx((lamp, bars), abs=0.01)
        assert sorted(found[2:] - found[:2]) == sides
        assert frame[found[1] : found[3], found[0] : found[2]].mean() == pytest.approx(180, abs=8)


@pytest.mark.parametrize(
    "name", ["2026-05-01T12:30:00.avi", "concat:a|b.avi", "100%d.avi", "caf\udce9 猫.avi", "-.avi"]
)
def test_any_name_and_any_title_are_read(tmp_path, monkeypatch, name):
    content = encode(tmp_path / "a.avi", "mpeg4", 3).read_bytes()
    monkeypatch.chdir(tmp_path)
    Path(name).write_bytes(content.replace(b"cafe bar", b"caf\xe9 bar"))
    assert len(read_video(Path(name), 16).frames) == 3


@pytest.mark.parametrize("ending", ["mp4", "mkv", "avi", "flv"])
def test_a_video_that_is_cut_off_is_named_and_its_start_is_used(tmp_path, caplog, ending):
    options = {"movflags": "faststart"} if ending == "mp4" else None
    path = encode(tmp_path / f"a.{ending}", "flv" if ending == "flv" else "mpeg4", 100, container_options=options)
    first = read_frames(path, 4, 16)[0]
    os.truncate(path, path.stat().st_size * 2 // 3)
    assert np.array_equal(read_frames(path, 4, 16)[0], first)
    assert f"{path}: the video is cut off: it ends at 2." in caplog.text
    assert "of 4.0 s" in caplog.text


def test_a_playlist_does_not_open_other_files(tmp_path):
    encode(tmp_path / "private.avi", "mpeg4", 3)
    (tmp_path / "a.mp4").write_text("ffconcat version 1.0\nfile private.avi\n")
    with pytest.raises(DataError, match="it is a playlist"):
        check_video(tmp_path / "a.mp4")


@pytest.mark.parametrize("ending", ["mp4", "mkv"])
def test_too_many_frames_are_refused(tmp_path, monkeypatch, ending):
    monkeypatch.setattr(video_stream, "MAX_FRAMES", 10)
    assert len(read_frames(encode(tmp_path / f"a.{ending}", "mpeg4", 10), 2, 16)) == 2
    with pytest.raises(DataError, match="expected at most 10 frames: cut the video into parts"):
        read_frames(encode(tmp_path / f"b.{ending}", "mpeg4", 11), 2, 16)

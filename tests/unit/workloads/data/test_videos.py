"""Films as phones, screen recorders and converters save them: upright, and sampled by time."""

from fractions import Fraction

import numpy as np
import pytest
from support import need

from neurofed.errors import DataError
from workloads.data.videos import check_video, read_video
from workloads.tclsta.decoding import DECODED_SIDE, read_pairs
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
    assert seen(read_video(path, 16).sample_frames(6)) == [0, 0, 1, 2, 3, 23]
    assert seen(read_clip(path, 6, 16) * 255) == [0, 0, 1, 2, 3, 23]
    pairs = read_pairs(path, 6)
    assert seen(pairs[:, 0]) == [0, 0, 1, 2, 3, 22]
    assert seen(pairs[:, 1]) == [1, 1, 2, 3, 4, 23]


@pytest.mark.parametrize("ms", [100, 33.3667, 16.6667])
def test_a_constant_rate_gives_evenly_numbered_frames(tmp_path, ms):
    path = film(tmp_path / "a.mkv", levels(24), [round(n * ms) for n in range(24)])
    for count in (2, 5, 8, 24, 40):
        assert seen(read_video(path, 16).sample_frames(count)) == np.linspace(0, 23, count).round().tolist()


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

"""The parts of a camera that need no RTSP server: addresses, HTTP, the backlog, clips, and unlabelled frames."""

from __future__ import annotations

import io
import itertools
import shutil
import threading
from contextlib import closing
from datetime import UTC, datetime
from fractions import Fraction
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest
from PIL import Image
from support.common import need
from support.http_camera import HttpCamera

from neurofed.errors import AccessError, ConfigError, LinkError
from workloads.data.camera import snapshots
from workloads.data.camera.address import is_address, parse_address
from workloads.data.camera.connection import LiveFrame, PacketBacklog, read_frames
from workloads.data.camera.crop import Crop
from workloads.data.camera.snapshots import CameraFile, ClipBuffer, JpegEncoder
from workloads.data.camera.stillness import MAX_AGE_S, StillScene
from workloads.data.camera.unlabelled import UnlabelledFolder
from workloads.data.private.content import scan_folder
from workloads.readers.videos import Video, read_video

av = need("av", "video")
NOW = datetime(2026, 1, 2, 3, 4, 5, tzinfo=UTC)


@pytest.mark.parametrize(
    ("text", "name"),
    [
        ("rtsp://me:secret@cam.example:8554/main", "rtsp://cam.example:8554"),
        ("RTSPS://me:sec@ret@cam.example\n", "rtsps://cam.example"),
        ("rtsp://[::1]/user=me&password=secret&channel=1", "rtsp://[::1]"),
        ("rtsp://cam.example?token=secret", "rtsp://cam.example"),
        ("HTTP://me:secret@cam.example:81/snap.jpg?password=secret", "http://cam.example:81"),
        ("/dev/video2", "/dev/video2"),
        ("/dev/v4l/by-id/usb-camera", "/dev/v4l/by-id/usb-camera"),
    ],
)
def test_the_name_of_a_camera_has_no_password(text: str, name: str) -> None:
    assert is_address(text)
    assert parse_address(text).name == name
    assert "sec" not in repr(parse_address(text))


@pytest.mark.parametrize(
    "text",
    [
        "rtsp://me:12/secret@cam.example/main",
        "rtsp://me:secret#1@cam.example",
        "rtsp://cam.example/?password=a@secret",
        "rtsp://me:secret",
        "rtsp:/me:secret@cam.example",
        "rtsp://me:secret@cam.example:99999",
        "rtsp://me:secret@cam.example/a\nrtsp://cam.example/b",
        "ftp://me:secret@cam.example/video",
        "http:/me:secret@cam.example/video",
    ],
)
def test_a_wrong_address_is_refused_without_its_password(text: str) -> None:
    assert is_address(text)
    with pytest.raises(ConfigError, match="expected") as refused:
        parse_address(text)
    assert "secret" not in str(refused.value)


def test_files_are_no_addresses() -> None:
    assert not any(map(is_address, ["rtsp.mp4", "test:3", "12:30.jpg", "dev/video0", "/dev/stdin"]))


def test_a_decoder_that_is_behind_goes_on_at_the_newest_key_frame() -> None:
    def decode_after(arrived: range) -> list[int]:
        for number in arrived:  # ten a second, and each fourth is a key frame
            backlog.put(SimpleNamespace(number=number, is_keyframe=number % 4 == 0, size=1), number / 10)
        return [packet.number for packet, _ in iter(lambda: backlog.take(0), None)]

    backlog = PacketBacklog()
    assert decode_after(range(2, 10)) == [4, 5, 6, 7, 8, 9]
    assert decode_after(range(10, 27)) == [24, 25, 26]
    backlog.close(LinkError("ended"))
    with pytest.raises(LinkError, match="ended"):
        backlog.take(0)


def test_the_backlog_is_bounded_without_key_frames() -> None:
    backlog = PacketBacklog()
    for number in range(100):
        backlog.put(SimpleNamespace(is_keyframe=number == 0, size=1 << 20), 0.0)
    assert backlog.take(0) is None


def make_frame(pixels: np.ndarray | int, number: int = 0, pixel_aspect: float = 1.0) -> LiveFrame:
    """A frame of a camera with ten frames a second."""
    pixels = np.full((48, 64, 3), pixels, np.uint8) if isinstance(pixels, int) else pixels
    frame = av.VideoFrame.from_ndarray(pixels, format="rgb24")
    frame.pts, frame.time_base = number, Fraction(1, 10)
    return LiveFrame(frame, float(number), pixel_aspect)


def test_a_clip_has_the_newest_frames_at_their_times_and_spans_no_break(tmp_path: Path) -> None:
    buffer, path = ClipBuffer(1.0), tmp_path / "clip.mkv"
    for number in range(25):
        assert (buffer.take(-1) is None) == (number <= 10)
        buffer.add(make_frame(10 * number, number))
    path.write_bytes(buffer.take(23).content)
    frames, times_s = read_video(path, 8)
    assert frames.mean((1, 2)) == pytest.approx(range(150, 250, 10), abs=2)
    assert times_s == pytest.approx(np.arange(10) / 10)
    assert buffer.take(24) is None
    for after_break in (make_frame(0, 500), make_frame(0, -500), make_frame(np.zeros((16, 16, 3), np.uint8), 11)):
        buffer.clear()
        for number in range(11):
            buffer.add(make_frame(0, number))
        buffer.add(after_break)
        assert buffer.take(-1000) is None


def test_a_clip_that_would_be_too_large_has_fewer_frames(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(snapshots, "MAX_CLIP_BYTES", 30_000)
    buffer, rng = ClipBuffer(10.0), np.random.default_rng(0)
    for number in range(150):
        buffer.add(make_frame(rng.integers(256, size=(48, 64, 3), dtype=np.uint8), number))
    assert (tmp_path / "clip.mkv").write_bytes(buffer.take(0).content) < 34_000
    with Video(tmp_path / "clip.mkv", 8) as video:
        assert video.duration_s > 8


def test_large_frames_are_scaled_down_to_square_pixels() -> None:
    assert JpegEncoder(24).find_size(make_frame(0)) == (32, 24)
    assert JpegEncoder().find_size(make_frame(0, pixel_aspect=2.0)) == (128, 48)


def test_a_crop_keeps_the_pixels_that_scaling_the_whole_frame_would_lose() -> None:
    pixels = np.zeros((48, 64, 3), np.uint8)
    pixels[24:, 48:] = 200
    live = make_frame(pixels)._replace(crop=Crop(0.75, 0.5, 0.25, 0.5))
    image = np.array(Image.open(io.BytesIO(JpegEncoder(24).encode(live))))
    assert image.shape == (24, 16, 3)
    assert image == pytest.approx(200, abs=2)


def make_image(pixels: np.ndarray | int) -> CameraFile:
    return CameraFile(JpegEncoder().encode(make_frame(pixels)), ".jpg", 0.0)


def test_noise_is_a_near_duplicate_and_a_small_object_is_not(tmp_path: Path) -> None:
    folder, rng = UnlabelledFolder(tmp_path, 10), np.random.default_rng(0)
    noisy = [rng.normal(128, 8, (48, 64, 3)).astype(np.uint8) for _ in range(6)]
    noisy[-1][20:26, 30:36] = 0  # about one percent of the frame
    kept = [folder.add(make_image(pixels), NOW) for pixels in noisy]
    assert [bool(path) for path in kept] == [True, False, False, False, False, True]
    assert not UnlabelledFolder(tmp_path, 10).add(make_image(128), NOW)  # after a restart
    kept[0].unlink()
    assert not folder.add(make_image(128), NOW)


@pytest.mark.parametrize("light", [1.0, 0.15])
def test_a_change_is_kept_in_dim_light_too(tmp_path: Path, light: float) -> None:
    folder, rng, scene = UnlabelledFolder(tmp_path, 10), np.random.default_rng(0), np.full((180, 320, 3), 150.0)

    def keeps() -> bool:
        return bool(folder.add(make_image(rng.normal(light * scene, 6).clip(0, 255).astype(np.uint8)), NOW))

    assert [keeps(), keeps(), keeps()] == [True, False, False]
    scene[60:90, 100:160] = 30
    assert [keeps(), keeps()] == [True, False]


@pytest.mark.parametrize(("path", "login"), [("stream", ""), ("snapshot.jpg", "Basic"), ("stream", "Digest")])
def test_a_camera_is_read_over_http(path: str, login: str) -> None:
    with HttpCamera(login) as camera:
        url = camera.format_address(path, "me:s%40cret@" if login else "")
        with closing(read_frames(parse_address(url), threading.Event(), 10)) as frames:
            first, second = next(frames), next(frames)
    assert first.frame.to_ndarray(format="rgb24").mean() == pytest.approx(camera.grey, abs=2)
    assert second.frame.time - first.frame.time == pytest.approx(second.arrived_s - first.arrived_s, abs=0.3)
    assert second.frame.time >= first.frame.time > 0


@pytest.mark.parametrize(
    ("path", "login", "kind", "reason"),
    [
        *(("stream", login, AccessError, "refuses the user") for login in ("Basic", "Digest")),
        ("index.html", "", LinkError, "sends text/html, and no JPEG"),
        ("moved", "", LinkError, "status 302"),
        ("other", "", LinkError, "no stream at this path"),
    ],
)
def test_a_wrong_address_over_http_is_explained(path: str, login: str, kind: type[Exception], reason: str) -> None:
    with HttpCamera(login) as camera, pytest.raises(kind, match=reason):
        next(read_frames(parse_address(camera.format_address(path, "me:wrong@")), threading.Event(), 10))
    assert camera.requests == (2 if login else 1), "cameras lock an account after a few wrong passwords"


def test_a_full_folder_loses_nothing_and_takes_more_when_files_are_moved(tmp_path: Path) -> None:
    folder = UnlabelledFolder(tmp_path / "new", 3)
    (folder.folder / "notes.txt").write_text("mine")
    first, second, third = (folder.add(make_image(grey), NOW) for grey in (0, 60, 120))
    assert third is None
    assert {*folder.folder.glob("[!.]*")} == {first, second, folder.folder / "notes.txt"}
    assert first.read_bytes() == make_image(0).content
    first.rename(tmp_path / first.name)
    assert folder.add(make_image(120), NOW)


def test_unlabelled_frames_are_no_class_until_they_are_moved(tmp_path: Path) -> None:
    folder = UnlabelledFolder(tmp_path / "any name", 10)
    dark, light = (folder.add(make_image(grey), NOW) for grey in (0, 200))
    summary, listing = scan_folder(tmp_path)
    assert (summary.examples, summary.classes) == (0, ())
    assert "unlabelled" in listing.left_out["any name/"].detail
    for name, path in {"dark": dark, "light": light}.items():
        (tmp_path / name).mkdir()
        path.rename(tmp_path / name / path.name)
    shutil.rmtree(folder.folder)
    assert folder.add(make_image(100), NOW).exists()
    assert scan_folder(tmp_path)[0] == ("images", 2, ("dark", "light"))
    with pytest.raises(ConfigError, match="dark already has files"):
        UnlabelledFolder(tmp_path / "dark", 10)
    assert scan_folder(tmp_path)[0].examples == 2


def test_a_frame_that_the_owner_keeps_has_one_file(tmp_path: Path) -> None:
    folder, visit, taken = UnlabelledFolder(tmp_path / "unlabelled", 5), make_visit(100, 0), datetime.now(UTC)
    folder.add(visit, taken)
    kept = folder.add(visit, taken, always=True)
    assert folder.add(visit, taken, always=True) == kept
    assert list(folder.folder.glob("*.jpg")) == list(folder.folder.glob("*-kept.occasion-*")) == [kept]


def make_visit(grey: int, place: int, time_s: float = 0.0) -> CameraFile:
    """A small white object at one of 48 places."""
    pixels = np.full((6, 8, 3), grey, np.uint8)
    pixels[divmod(place, 8)] = 255
    return make_image(pixels.repeat(8, 0).repeat(8, 1))._replace(arrived_s=time_s)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("grey", "is_unknown", "day", "expected"),
    [(20, False, 2, 3), (150, True, 2, 3), (150, False, 3, 3), (150, False, 2, 0)],
)
def test_a_full_folder_gives_a_new_scene_a_quarter(tmp_path: Path, grey, is_unknown, day, expected) -> None:
    folder = UnlabelledFolder(tmp_path, 12)
    first = [folder.add(make_visit(150, place), NOW.replace(second=place), always=place == 11) for place in range(12)]
    folder = UnlabelledFolder(tmp_path, 12, makes_room=True)
    later = [folder.add(make_visit(grey, 20 + n), NOW.replace(day=day), is_unknown=is_unknown) for n in range(8)]
    assert {*tmp_path.glob("*.jpg")} == {*first[: 11 - expected], first[11], *later[:expected]}
    assert len(list(tmp_path.glob(".replaced/*"))) == expected


def test_frames_of_version_0_4_may_be_kept_by_hand_so_none_is_replaced_or_deleted(tmp_path: Path) -> None:
    folder = UnlabelledFolder(tmp_path, 4)
    paths = [folder.add(make_visit(150, place), NOW.replace(second=place)) for place in range(4)]
    earlier = [path.rename(path.with_name(f"{path.name.partition('.')[0]}.jpg")) for path in paths[2:]]
    (tmp_path / ".replaced").mkdir()
    earlier += [tmp_path / ".replaced" / f"20200101T000000-0000000{number}.jpg" for number in range(5)]
    for path in earlier[2:]:
        path.write_bytes(b"moved there by version 0.5")
    folder = UnlabelledFolder(tmp_path, 4, makes_room=True)
    assert folder.add(make_visit(20, 20), NOW.replace(day=3))
    assert all(path.exists() for path in earlier)


@pytest.mark.slow
def test_an_occasion_is_one_group_in_all_classes_and_each_tenth_is_held_out(tmp_path: Path) -> None:
    folder = UnlabelledFolder(tmp_path / "unlabelled", 99)
    shots = [(150, 0)] * 12 + [(20, 1)] * 3 + [(20, 60 * minute) for minute in range(1, 10)]
    for number, (grey, time_s) in enumerate(shots):
        path = folder.add(make_visit(grey, number, time_s), NOW.replace(second=number))
        (target := tmp_path / "ab"[number % 2]).mkdir(exist_ok=True)
        path.rename(target / path.name)
    summary, listing = scan_folder(tmp_path)
    examples = sorted(listing.examples, key=lambda example: Path(example.path).name)
    assert summary == ("images", 24, ("a", "b"))
    assert [len(list(group)) for _, group in itertools.groupby(e.group for e in examples)] == [10, 2, 3] + [1] * 9
    assert [example for example in examples if example.held_out] == [examples[16]]


@pytest.mark.slow
@pytest.mark.parametrize("noise", [0, 3, 8])
@pytest.mark.parametrize(
    ("place", "levels"), [(np.s_[50:56, 50:56], 60), (np.s_[:80, :100], 4), (np.s_[:], -3), (np.s_[:20, :20, 2], 40)]
)
def test_noise_leaves_a_scene_still_but_a_small_or_faint_change_does_not(noise, place, levels) -> None:
    rng, scene = np.random.default_rng(0), np.full((240, 320, 3), 100.0)

    def film() -> CameraFile:
        return make_image(rng.normal(scene, noise).astype(np.uint8))

    still = StillScene(film())
    assert still.is_shown_by(film())
    assert not still.is_shown_by(film()._replace(arrived_s=MAX_AGE_S))
    scene[place] += levels
    assert not still.is_shown_by(film())


@pytest.mark.slow
def test_a_clip_is_still_only_if_each_frame_is() -> None:
    def film(flash: int) -> CameraFile:
        buffer = ClipBuffer(1.0)
        for number in range(12):
            buffer.add(make_frame(100 + flash * (number == 7), number))
        return buffer.take(0)

    assert [StillScene(film(a)).is_shown_by(film(b)) for a, b in ((0, 0), (0, 9), (9, 0))] == [True, False, False]

"""Videos are enlarged with their times, sound, rotation and colours, and a folder of clips trains an upscaler."""

import json
import os
import signal
import subprocess
import sys
from contextlib import nullcontext
from fractions import Fraction

import numpy as np
import pytest
from click.testing import CliRunner
from PIL import Image
from support.cameras import iter_attempts
from support.common import need
from support.folders import write_image_pair, write_parts, write_video
from support.numbered_videos import read_numbers, write_numbered

import neurofed
from neurofed.cli import cli
from neurofed.errors import ConfigError, DataError, StorageError
from workloads.data.private.listing import read_folder
from workloads.readers import enlarging_video
from workloads.readers.whole_frames import iter_spread_frames
from workloads.super_resolution.photos.clips import PictureReader
from workloads.super_resolution.photos.images import generate_leaves
from workloads.super_resolution.settings import Settings

av = need("av", "video")
pytestmark = pytest.mark.slow
BT709, BT601, FULL_RANGE = 1, 6, 2


def write_clip(path, frames, codec="ffv1", pixels="bgr0", prepare=lambda stream, file: None, options=None, **to_yuv):
    with av.open(str(path), "w") as file:
        rows, columns = frames[0].shape[:2]
        stream = file.add_stream(codec, 10, options or {}, width=columns, height=rows, pix_fmt=pixels)
        prepare(stream, file)
        for image in frames:
            frame = av.VideoFrame.from_ndarray(np.ascontiguousarray(image), "rgb24")
            file.mux(stream.encode(frame.reformat(format=pixels, **to_yuv)))
        file.mux(stream.encode())
    return path


def pan(count, rows=24, columns=32):
    scene = generate_leaves(0, 0, 96)
    return [scene[:rows, shift % 48 :][:, :columns] for shift in range(count)]


def enlarge(source, **options):
    (result,) = neurofed.upscale(source, **options)
    assert result.error is None
    return result


def decode(path):
    with av.open(str(path)) as file:
        return list(file.decode(video=0))


def show(path, count=1):
    return np.stack(list(iter_spread_frames(path, count))).astype(float)


def test_a_variable_frame_rate_and_a_late_start_are_kept(tmp_path):
    ticks = [3, 4, 5, 9, 10, 30, 31, 33]
    result = enlarge(write_numbered(tmp_path / "clip.mkv", ticks, has_sound=True), scale=2)
    with av.open(str(tmp_path / "clip.mkv")) as original:
        start_s = original.start_time / av.time_base
        times_s = [frame.time - start_s for frame in original.decode(video=0)]
    assert result.target == tmp_path / "clip-x2.mp4"
    assert [frame.time for frame in decode(result.target)] == pytest.approx(times_s, abs=2e-3)
    assert np.diff(times_s) == pytest.approx(np.diff(ticks) / 10)
    assert read_numbers(result.target) == list(range(len(ticks)))


@pytest.mark.parametrize("name", ["raw.h264", "reordered.avi", "late-clock.ts", "joined.ts"])
def test_frames_without_usable_stamps_keep_their_order_and_rate(tmp_path, name):
    clip = write_numbered(tmp_path / name, range(9), rate=25, codec="libx264")
    copies = 1 + name.startswith("joined")
    clip.write_bytes(clip.read_bytes() * copies)
    target = enlarge(clip, scale=2).target
    assert read_numbers(target) == list(range(9)) * copies
    assert np.diff([frame.time for frame in decode(target)]) == pytest.approx(1 / 25, abs=1e-3)


@pytest.mark.parametrize("degrees", [90, 180, -90])
def test_a_phone_clip_is_shown_as_its_original(tmp_path, degrees):
    def turn(stream, _):
        stream.set_display_rotation(degrees)

    (frame,) = frames = pan(1)
    result = enlarge(write_clip(tmp_path / "phone.mov", frames, "png", "rgb24", turn))
    upright = np.rot90(frame, degrees // 90)
    (shown,) = decode(result.target)
    reduced = np.asarray(shown.to_image().reduce(4), float)
    assert (shown.rotation, reduced.shape) == (0, upright.shape)
    assert np.abs(reduced - upright).mean() < 6


@pytest.mark.parametrize(("name", "codec"), [("a.mp4", "aac"), ("a.mkv", "libopus"), ("a.avi", "pcm_s16le")])
def test_the_sound_is_kept_at_its_time(tmp_path, name, codec):
    rate_hz = 48_000 if codec == "libopus" else 8000
    times_s = np.arange(rate_hz) / rate_hz
    beep = (0.5 * np.sin(2 * np.pi * 440 * times_s) * (times_s >= 0.5)).astype(np.float32)

    def add_beep(_, file):
        sound = file.add_stream(codec, rate_hz, layout="mono")
        frame = av.AudioFrame.from_ndarray(beep[None], "fltp", "mono")
        frame.sample_rate, frame.pts = rate_hz, 0
        file.mux([*sound.encode(frame), *sound.encode()])

    target = enlarge(write_clip(tmp_path / name, pan(10), "mpeg4", "yuv420p", add_beep), scale=2).target
    with av.open(str(target)) as file:
        assert [stream.codec_context.name for stream in file.streams] == ["h264", "aac"]
        frames = list(file.decode(audio=0))
    samples = np.concatenate([frame.to_ndarray()[0] for frame in frames])
    onset_s = frames[0].time + (np.abs(samples) > 0.25).argmax() / frames[0].sample_rate
    assert onset_s - decode(target)[0].time == pytest.approx(0.5, abs=0.02)
    assert np.abs(np.fft.rfft(samples)).argmax() * frames[0].sample_rate / len(samples) == pytest.approx(440, abs=2)


@pytest.mark.parametrize(
    ("matrix", "tag", "levels"), [("itu601", None, 1), ("itu601", BT601, FULL_RANGE), ("itu709", BT709, 1)]
)
def test_colours_stay_and_are_named_for_a_browser(tmp_path, matrix, tag, levels):
    def name_colours(stream, _):
        stream.codec_context.color_range = levels
        if tag:
            stream.codec_context.colorspace = tag

    colours = np.array([[200, 30, 40], [20, 190, 60], [16, 16, 16], [240, 240, 240]], np.uint8)
    frames = [np.broadcast_to(colour, (16, 16, 3)) for colour in colours]
    clip = tmp_path / "flat.mkv"
    write_clip(clip, frames, pixels="yuv444p", prepare=name_colours, dst_colorspace=matrix, dst_color_range=levels)
    target = enlarge(clip).target
    assert np.abs(show(target, 4).mean((1, 2)) - colours).max() <= 3
    first = decode(target)[0]
    assert (first.format.name, first.colorspace, first.color_range) == ("yuv420p", BT709, 1)
    assert target.read_bytes().index(b"moov") < target.read_bytes().index(b"mdat")


def test_an_odd_size_and_wide_pixels_give_the_frames_of_single_images(tmp_path):
    def widen(stream, _):
        stream.codec_context.sample_aspect_ratio = Fraction(4, 3)

    frames = pan(2, 21, 27)
    result = enlarge(write_clip(tmp_path / "odd.mkv", frames, "libx264rgb", "rgb24", widen, {"qp": "0"}))
    Image.fromarray(frames[1]).save(tmp_path / "frame.png")
    with Image.open(enlarge(tmp_path / "frame.png").target) as image, av.open(str(result.target)) as video:
        assert result.size == image.size == (108, 84)
        assert video.streams.video[0].sample_aspect_ratio == Fraction(4, 3)
        brightness = decode(result.target)[1].to_image().convert("L")
        assert np.abs(np.asarray(brightness, float) - np.asarray(image.convert("L"))).mean() < 3


def test_a_frame_that_has_not_changed_costs_nothing(tmp_path):
    first, second = pan(2)
    moving = enlarge(write_clip(tmp_path / "moving.mkv", [first, second])).video
    still = enlarge(write_clip(tmp_path / "still.mkv", [first, first, first, second, second, second]))
    assert (still.video.frames, still.video.computed_frames, len(decode(still.target))) == (6, 2, 6)
    assert 3 * still.video.energy_j == pytest.approx(moving.energy_j)
    assert moving.energy_j > 0


@pytest.mark.parametrize(("levels", "is_denoised"), [((20, 20, 5, 20, 20, 20), True), ((0, 0, 0, 0, 25, 0), False)])
def test_all_frames_are_denoised_or_none(tmp_path, levels, is_denoised):
    rng, seen = np.random.default_rng(0), []
    frames = [(128 + rng.normal(0, level + 0.6, (48, 48, 3))).clip(0, 255).astype(np.uint8) for level in levels * 2]

    def record(low):
        seen.append(low)
        return low.repeat(2, 0).repeat(2, 1)

    target = tmp_path / "large.mp4"
    source = write_clip(tmp_path / "noisy.mkv", frames)
    enlarging_video.enlarge_video(source, target, lambda: nullcontext(target), 2, record)
    assert [not np.array_equal(*pair) for pair in zip(seen, frames, strict=True)] == [is_denoised] * len(frames)


def mark_hdr(stream, _):
    stream.codec_context.color_trc = 16


REFUSED = {
    "HDR (PQ)": lambda path: write_clip(path, pan(2), "libx264", "yuv420p10le", mark_hdr),
    "interlaced": lambda path: write_clip(path, pan(2, 32), "libx264", "yuv420p", options={"flags": "+ildct"}),
    "at most 8192x4352 pixels, got 8200x64": lambda path: write_clip(path, [np.zeros((16, 2050, 3), np.uint8)]),
    "cut off, damaged or no video": lambda path: path.write_bytes(bytes(100)),
}


@pytest.mark.parametrize("cause", REFUSED)
def test_a_refusal_names_its_cause_and_leaves_no_file(tmp_path, cause):
    REFUSED[cause](tmp_path / "clip.mkv")
    (result,) = neurofed.upscale(tmp_path / "clip.mkv")
    assert isinstance(result.error, ConfigError | DataError)
    assert cause in str(result.error)
    assert [path.name for path in tmp_path.iterdir()] == ["clip.mkv"]


def test_frames_that_change_their_size_are_refused_and_the_earlier_result_stays(tmp_path):
    parts = [write_clip(tmp_path / "clip.ts", pan(30, rows), "libx264", "yuv420p").read_bytes() for rows in (16, 24)]
    (tmp_path / "clip.ts").write_bytes(b"".join(parts))
    (tmp_path / "large.mp4").write_bytes(b"earlier")
    (result,) = neurofed.upscale(tmp_path / "clip.ts", output=tmp_path / "large.mp4", denoise=False)
    assert "change from 32x16 to 32x24 pixels" in str(result.error)
    assert (len(list(tmp_path.iterdir())), result.target.read_bytes()) == (2, b"earlier")


def test_a_cut_off_clip_gives_its_whole_frames_and_a_warning(tmp_path, caplog):
    clip = write_numbered(tmp_path / "cut.mkv", range(60))
    clip.write_bytes(clip.read_bytes()[: clip.stat().st_size // 2])
    numbers = read_numbers(enlarge(clip, scale=2).target)
    assert numbers == list(range(len(numbers))) == read_numbers(clip)
    assert "is cut off" in caplog.text


def test_a_result_is_an_mp4_that_is_not_its_original(tmp_path):
    clip = write_clip(tmp_path / "clip.mp4", pan(1), "mpeg4", "yuv420p")
    for output, reason in (("a.png", "end the name with .mp4"), ("clip.mp4", "is the original video")):
        assert reason in str(neurofed.upscale(clip, output=tmp_path / output)[0].error)
    (tmp_path / "full.mp4").symlink_to("/dev/full")
    with pytest.raises(StorageError, match="No space left"):
        neurofed.upscale(clip, output=tmp_path / "full.mp4")


def test_a_folder_has_photos_and_clips_and_a_second_call_skips_them(tmp_path):
    write_clip(tmp_path / "a.mkv", pan(2)).chmod(0o600)
    Image.fromarray(pan(1)[0]).save(tmp_path / "a.jpg")
    first = CliRunner().invoke(cli, ["upscale", str(tmp_path), "--no-denoise"])
    assert first.stdout.splitlines() == [f"{tmp_path}/a-x4.png: 128x96", f"{tmp_path}/a-x4.mp4: 128x96"]
    assert "2 frames, of which 0 had not changed; a frame takes" in first.stderr
    assert (tmp_path / "a-x4.mp4").stat().st_mode & 0o077 == 0
    assert [(one.size, one.error) for one in neurofed.upscale(tmp_path, denoise=False)] == [(None, None)] * 2
    assert all("another choice of --denoise" in str(one.error) for one in neurofed.upscale(tmp_path))


def test_a_killed_command_leaves_no_result(tmp_path):
    clip = write_clip(tmp_path / "long.mkv", pan(2000))
    with subprocess.Popen([sys.executable, "-m", "neurofed", "upscale", str(clip)]) as process:
        next(True for _ in iter_attempts("a draft") if any(one.stat().st_size for one in tmp_path.glob(".long*")))
        os.kill(process.pid, signal.SIGKILL)
    assert [path.name for path in tmp_path.glob("[!.]*")] == ["long.mkv"]


def test_a_clip_gives_its_sharp_frames_and_none_twice_while_it_has_others(tmp_path):
    sharp = pan(12, 32, 32)[::3]
    blurred = [np.asarray(Image.fromarray(one).reduce(4).resize((32, 32))) for one in sharp]
    frames = [one for pair in zip(blurred, sharp, blurred, strict=True) for one in pair]
    assert np.array_equal(PictureReader(16)(write_clip(tmp_path / "a.mkv", frames)), sharp)
    with_pause = PictureReader(16)(write_clip(tmp_path / "b.mkv", [sharp[0]] * 9 + [sharp[1]] * 3))
    assert np.array_equal(with_pause, [sharp[0], sharp[1]] * 2)


def test_the_classifiers_clips_train_an_upscaler_that_enlarges_them_everywhere(tmp_path):
    need("onnxruntime", "onnx")
    write_parts(tmp_path / "parts", write_video, [2, 2], test_data=True)
    options = {"data": tmp_path / "parts", "workers": 2, "rounds": 1, "out": tmp_path / "runs"}
    report = CliRunner().invoke(
        cli,
        ["simulate", "--workload=super-resolution", "--processes=1", "--run-id=up", "--json"]
        + [f"--{name}={value}" for name, value in options.items()],
    )
    assert report.exit_code == 0, report.stderr
    assert json.loads(report.stdout)["rounds"][0]["metrics"]["psnr-db"] > 20
    run, clips = tmp_path / "runs/up", sorted((tmp_path / "parts/test").rglob("*.avi"))
    assert len(neurofed.evaluate(tmp_path / "parts/test", run=run).comparison.files) == len(clips)

    wanted = enlarge(clips[0], run=run, output=tmp_path / "wanted.mp4")
    (predicted,) = neurofed.predict(clips[0], run=run, output=tmp_path / "enlarged")
    assert predicted.energy_j == pytest.approx(wanted.video.energy_j)
    printed = CliRunner().invoke(cli, ["predict", str(clips[0]), f"--run={run}", f"-o{tmp_path}/enlarged"])
    second = predicted.enlarged_video.with_stem(f"{clips[0].stem}-2")
    assert printed.stdout == f"{clips[0]}: {second}\n"
    assert np.array_equal(show(predicted.enlarged_video, 8), show(wanted.target, 8))

    assert CliRunner().invoke(cli, ["upscale", f"--run={run}", f"--onnx={tmp_path}/up.onnx"]).exit_code == 0
    subprocess.run([sys.executable, tmp_path / "up-onnx/predict.py", clips[0].parent], check=True)
    exported = clips[0].with_name(f"{clips[0].stem}-x4.mp4")
    assert np.abs(show(exported, 8) - show(wanted.target, 8)).mean() < 0.5


def test_a_clip_beside_pairs_is_named_as_left_out(tmp_path):
    for name in "ab":
        write_image_pair(tmp_path / name, "left", np.random.default_rng(ord(name)))
    write_clip(tmp_path / "c.mkv", pan(2))
    listing = read_folder(tmp_path, Settings.takes)
    assert [example.partner for example in listing.examples] == ["a_LR.png", "b_LR.png"]
    assert list(listing.left_out) == ["c.mkv"]

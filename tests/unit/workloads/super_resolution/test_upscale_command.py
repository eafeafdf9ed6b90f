from __future__ import annotations

from pathlib import Path

import numpy as np
import pytest
from click.testing import CliRunner
from PIL import Image, ImageDraw, ImageFont
from support.predict import stored_run

import neurofed
from neurofed.cli import cli
from neurofed.errors import ConfigError, DataError
from neurofed.v1.control_pb2 import RunSpec
from workloads.notices import collect_warnings
from workloads.super_resolution.photos.images import generate_leaves
from workloads.super_resolution.photos.resize import shrink

LOW = generate_leaves(0, 0, 32)[:9, :14]


@pytest.fixture(autouse=True)
def photo(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    save("photo.jpg")


def save(name, pixels=LOW, **options):
    Path(name).parent.mkdir(parents=True, exist_ok=True)
    Image.fromarray(pixels).save(name, **options)


def read(name):
    with Image.open(name) as image:
        return np.asarray(image)


def upscale(*arguments):
    return CliRunner().invoke(cli, ["upscale", *arguments])


def test_a_photo_needs_no_option_and_nothing_is_overwritten():
    assert upscale("photo.jpg").stdout == "photo-x4.png: 56x36\n"
    Path("photo-x4.png").write_text("mine")
    assert "exists already" in upscale(".").stderr
    assert Path("photo-x4.png").read_text() == "mine"


def test_a_folder_is_enlarged_in_spite_of_a_broken_file():
    save("in/May/a.jpg")
    save("in/May/a.png")
    Path("in/broken.png").write_text("no picture")
    done = upscale("in", "-o", "large")
    assert done.stdout.splitlines() == ["large/May/a-jpg-x4.png: 56x36", "large/May/a-png-x4.png: 56x36"]
    assert str(done.exception) == "1 of 3 files could not be enlarged"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("first", "second", "given"),
    [
        ("in/a.png", "in/a.jpg", ["in"]),
        ("in/a.png", "in/a.jpg", ["in/a.jpg"]),
        ("in/a.png", "other/a.png", ["other/a.png", "in/a.png"]),
    ],
)
def test_an_image_is_not_skipped_for_the_result_of_another(first, second, given):
    save(first)
    neurofed.upscale(first, output="large")
    save(second, np.full((4, 4, 3), 200, np.uint8))
    sizes = {str(image.source): image.size for image in neurofed.upscale(given, output="large")}
    assert sizes[second] == (16, 16)
    assert not any(image.size or image.error for image in neurofed.upscale(given, output="large"))


@pytest.mark.slow
def test_all_that_is_left_out_is_named():
    save("in/car-x4.jpg")
    save("in/scan.tif", save_all=True, append_images=[Image.fromarray(LOW)])
    with collect_warnings() as warnings:
        assert [image.source.name for image in neurofed.upscale("in")] == ["scan.tif"]
    assert "car-x4.jpg" in warnings[0]
    assert "only the first" in warnings[1]
    assert neurofed.upscale("in/car-x4.jpg")[0].size == (56, 36)


@pytest.mark.parametrize(("name", "ending"), [("png", "png"), ("jpeg", "jpg"), ("webp", "webp"), ("tiff", "tif")])
def test_scale_and_format_are_chosen(name, ending):
    assert upscale(".", "--scale", "2", "--format", name).stdout == f"photo-x2.{ending}: 28x18\n"
    with Image.open(f"photo-x2.{ending}") as image:
        assert image.format == name.upper()


@pytest.mark.slow
def test_the_model_of_a_run_is_halved_for_a_scale_of_2():
    stored_run(Path("runs"), "mine", RunSpec(workload="super-resolution", preset="photos"))
    save("dim.png", LOW // 2 + 64)
    with collect_warnings() as warnings:
        large, half = (read(neurofed.upscale("dim.png", run="mine", scale=scale)[0].target) for scale in (4, 2))
    assert warnings == ["mine enlarges by 4, so its results are halved: this takes as long as a scale of 4"]
    assert np.abs(shrink(large, 2).astype(int) - half)[:-4].max() <= 1


@pytest.mark.parametrize(
    ("options", "message"),
    [
        (["--model=shipped:x2", "--scale=4"], "enlarges only by 2, got 4"),
        (["--model=shipped:x4", "--scale=2", "--onnx=a.onnx"], "leave out --scale"),
        (["--model=shipped:x3"], "there is no upscaler 'shipped:x3'"),
        (["--format=jpeg", "-o", "a.png"], "a.png has another ending"),
    ],
)
def test_options_that_contradict_each_other_are_refused(options, message):
    assert message in str(upscale("photo.jpg", *options).exception)
    assert [path.name for path in Path().iterdir()] == ["photo.jpg"]


def test_python_gets_an_entry_for_each_image():
    missing, photo = neurofed.upscale(["missing.png", "photo.jpg"], model="shipped:x2")
    assert isinstance(missing.error, DataError)
    assert (photo.target, photo.size, photo.error) == (Path("photo-x2.png"), (28, 18), None)
    with pytest.raises(ConfigError, match="expected 2 or 4, got 3"):
        neurofed.upscale("photo.jpg", scale=3)


def test_a_log_shows_progress(monkeypatch):
    monkeypatch.setattr("neurofed.system.progress._LINE_INTERVAL_S", 0.0)
    save("wide.png", np.zeros((4, 300, 3), np.uint8))
    assert upscale("wide.png").stderr == "wide.png: 50 %\n"


@pytest.mark.slow
def test_another_workload_enlarges_nothing(tmp_path: Path) -> None:
    run = stored_run(tmp_path, "clips", neurofed.run_spec("video-classification", preset="tiny"))
    (tmp_path / "in.png").touch()
    arguments = ["upscale", str(tmp_path / "in.png"), "--run", str(run), "-o", str(tmp_path / "out.png")]
    with pytest.raises(ConfigError, match="'video-classification' does not upscale images"):
        cli(arguments, standalone_mode=False)


@pytest.mark.parametrize("file_format", ["png", "jpeg", "webp", "tiff"])
def test_only_a_result_of_this_image_and_model_is_skipped(file_format):
    exif = Image.Exif()
    exif[0x013B] = "an artist"
    save("photo.jpg", exif=exif)
    (first,) = neurofed.upscale("photo.jpg", file_format=file_format)
    with Image.open(first.target) as result:
        assert result.getexif()[0x013B] == "an artist"
    with collect_warnings() as warnings:
        (again,) = neurofed.upscale("photo.jpg", file_format=file_format, overwrite=True)
    assert (again.size, again.error, warnings) == (None, None, [])
    content = first.target.read_bytes()
    save("photo.jpg", LOW[::-1])
    assert "another image" in str(neurofed.upscale("photo.jpg", file_format=file_format)[0].error)
    assert first.target.read_bytes() == content
    assert upscale("photo.jpg", f"--format={file_format}", "--overwrite").exit_code == 0
    assert first.target.read_bytes() != content


def test_another_model_is_refused_and_a_file_of_the_user_is_kept():
    upscale("photo.jpg")
    assert "photo-x4.png is the result of another model" in str(upscale("photo.jpg", "--model=shipped:x4").exception)
    save("photo-x4.png")
    with collect_warnings() as warnings:
        assert neurofed.upscale("photo.jpg", overwrite=True)[0].error is None
    assert "does not record its image and model" in warnings[0]
    np.testing.assert_array_equal(read("photo-x4.png"), LOW)


def test_a_logo_is_as_sharp_on_a_transparent_ground_as_on_white():
    def put_on_white(image):
        return Image.alpha_composite(Image.new("RGBA", image.size, "white"), image.convert("RGBA")).convert("RGB")

    large = Image.new("RGBA", (256, 256))
    ImageDraw.Draw(large).ellipse((20, 20, 150, 150), fill=(230, 40, 30))
    ImageDraw.Draw(large).text((20, 150), "Logo", fill="black", font=ImageFont.load_default(80))
    small = large.resize((64, 64), Image.Resampling.BICUBIC)
    small.save("clear.png")
    put_on_white(small).save("white.png")
    results = [Image.fromarray(read(one.target)) for one in neurofed.upscale(["clear.png", "white.png"])]
    clear, white = (np.mean((np.float32(put_on_white(one)) - put_on_white(large)) ** 2) for one in results)
    assert 10 * np.log10(255**2 / clear) >= 28
    assert clear < 1.2 * white
    alpha = np.asarray(results[0])[..., 3]
    assert (alpha[:120, 190:].max(), alpha[65:105, 65:105].min()) == (0, 255)

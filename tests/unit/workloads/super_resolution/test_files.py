from __future__ import annotations

from pathlib import Path

import numpy as np
import pytest
from PIL import ExifTags, ImageCms, PngImagePlugin
from PIL import Image as Pillow

from neurofed.errors import ConfigError, DataError
from workloads.data import image_files
from workloads.notices import collect_warnings
from workloads.readers.images import read_image
from workloads.super_resolution.common.inference import upscale_file
from workloads.super_resolution.photos.resize import enlarge


def squares(low: np.ndarray) -> np.ndarray:
    assert low.ndim == 3
    assert low.shape[2] == 3
    return low.repeat(4, 0).repeat(4, 1).astype(float)


@pytest.mark.parametrize("mode", ["L", "LA", "RGB", "RGBA"])
def test_grey_and_alpha_are_kept(tmp_path: Path, mode: str) -> None:
    channels = len(mode)
    pixels = np.random.default_rng(0).integers(1, 256, (6, 5, channels), dtype=np.uint8)
    Pillow.fromarray(pixels[..., 0] if channels == 1 else pixels).save(tmp_path / "in.png")
    before = (tmp_path / "in.png").read_bytes()
    assert upscale_file(squares, tmp_path / "in.png", tmp_path / "out.png") == (24, 20)
    with Pillow.open(tmp_path / "out.png") as result:
        assert result.mode == mode
        found = np.atleast_3d(np.asarray(result))
    colours = 1 if mode.startswith("L") else 3
    assert np.array_equal(found[::4, ::4, :colours], pixels[..., :colours])
    if mode.endswith("A"):
        assert np.abs(found[2::4, 2::4, -1].astype(int) - pixels[..., -1]).mean() < 60
    assert (tmp_path / "in.png").read_bytes() == before


@pytest.mark.parametrize(
    ("kind", "content", "is_srgb"), [(b"cICP", b"\x0c\x0d\0\1", False), (b"gAMA", b"\0\0\xb1\x8f", True)]
)
def test_the_colour_space_of_a_png_is_kept_or_its_loss_is_named(tmp_path, kind, content, is_srgb):
    info = PngImagePlugin.PngInfo()
    info.add(kind, content)
    Pillow.new("RGB", (6, 6)).save(tmp_path / "in.png", pnginfo=info)
    with collect_warnings() as warnings:
        for name in ("out.png", "out.jpg"):
            upscale_file(squares, tmp_path / "in.png", tmp_path / name)
    assert kind + content in (tmp_path / "out.png").read_bytes()
    assert ["out.jpg" in text and "colour space" in text for text in warnings] == ([] if is_srgb else [True])


def test_the_invisible_does_not_tint_the_outline(tmp_path: Path) -> None:
    pixels = np.zeros((12, 12, 4), np.uint8)
    pixels[3:9, 3:9] = 255
    Pillow.fromarray(pixels).save(tmp_path / "in.png")
    upscale_file(lambda low: enlarge(low, 4), tmp_path / "in.png", tmp_path / "out.png")
    with Pillow.open(tmp_path / "out.png") as result:
        found = np.asarray(result)
    assert (found[found[..., 3] > 0][:, :3] == 255).all()


@pytest.mark.parametrize("name", ["in.jpg", "in.png", "in.tif"])
def test_the_result_is_upright_and_keeps_the_colour_profile(tmp_path: Path, name: str) -> None:
    lying = Pillow.new("RGB", (8, 16))
    lying.paste("white", (0, 0, 8, 8))
    exif = Pillow.Exif()
    exif[ExifTags.Base.Orientation] = 6  # to be turned clockwise
    profile = ImageCms.ImageCmsProfile(ImageCms.createProfile("sRGB")).tobytes()
    lying.save(tmp_path / name, exif=exif, icc_profile=profile)
    assert upscale_file(squares, tmp_path / name, tmp_path / "out.png") == (32, 64)
    with Pillow.open(tmp_path / "out.png") as result:
        assert result.info["icc_profile"] == profile
        assert np.asarray(result)[16, [0, -1], 0].tolist() == [0, 255]
    assert read_image(tmp_path / name)[4, [0, -1], 0].tolist() == [0, 255]


@pytest.mark.parametrize(
    ("source", "target"),
    [("a.jpg", "b.png"), ("a.png", "b.jpg"), ("a.jpg", "b.webp"), ("a.jpg", "b.tif"), ("a.tif", "b.jpg")],
)
def test_camera_place_and_dpi_are_kept(tmp_path: Path, source: str, target: str) -> None:
    base, ifd, exif = ExifTags.Base, ExifTags.IFD, Pillow.Exif()
    exif.update({base.Orientation: 6, base.Make: "Box", ifd.GPSInfo: {ExifTags.GPS.GPSLatitudeRef: "N"}})
    exif[ifd.Exif] = {base.DateTimeOriginal: "2020:01:02 03:04:05", base.ExifImageWidth: 8, base.ExifImageHeight: 16}
    Pillow.new("RGB", (8, 16)).save(tmp_path / source, exif=exif.tobytes(), dpi=(300, 300))
    upscale_file(squares, tmp_path / source, tmp_path / target)
    with Pillow.open(tmp_path / target) as result:
        found = result.getexif()
        assert (result.size, found.get(base.Orientation, 1), found[base.Make]) == ((64, 32), 1, "Box")
        assert found.get_ifd(ifd.Exif) == {**exif[ifd.Exif], base.ExifImageWidth: 64, base.ExifImageHeight: 32}
        assert found.get_ifd(ifd.GPSInfo) == exif[ifd.GPSInfo]
        dpi = result.info.get("dpi") or (found[base.XResolution], found[base.YResolution])
        assert [*map(float, dpi)] == pytest.approx([300, 300], abs=0.01)


def test_metadata_that_a_format_cannot_store_are_named(tmp_path: Path) -> None:
    exif = Pillow.Exif()
    exif[ExifTags.Base.ImageDescription] = "long " * 20_000
    Pillow.new("RGB", (8, 8)).save(tmp_path / "in.png", exif=exif)
    with collect_warnings() as warnings:
        for name in ("out.bmp", "out.jpg"):
            upscale_file(squares, tmp_path / "in.png", tmp_path / name)
    assert "BMP cannot store the EXIF data" in warnings[0]
    assert "bytes of EXIF data" in warnings[1]


def test_a_result_that_cannot_be_stored_is_refused_before_the_work(tmp_path: Path) -> None:
    Pillow.new("RGB", (4096, 4)).save(tmp_path / "in.png")
    for name, message in (("out.webp", "at most 16383 pixels on a side, got 16384"), ("out.xbm", "cannot store")):
        with pytest.raises(ConfigError, match=message):
            upscale_file(lambda _: pytest.fail("the work began"), tmp_path / "in.png", tmp_path / name)


def test_a_palette_is_taken_as_its_colours(tmp_path: Path, image: np.ndarray) -> None:
    Pillow.fromarray(image).quantize(16).save(tmp_path / "in.gif")
    upscale_file(squares, tmp_path / "in.gif", tmp_path / "out.png")
    with Pillow.open(tmp_path / "out.png") as result:
        assert result.size == (128, 160)


@pytest.mark.parametrize(("mode", "clear"), [("L", 9), ("RGB", (9, 9, 9))])
def test_a_transparent_colour_stays_transparent(tmp_path: Path, mode: str, clear: object) -> None:
    image = Pillow.new(mode, (8, 8), "white")
    image.paste(clear, (0, 0, 4, 8))  # type: ignore[arg-type]
    image.save(tmp_path / "in.png", transparency=clear)
    upscale_file(squares, tmp_path / "in.png", tmp_path / "out.png")
    with Pillow.open(tmp_path / "out.png") as result:
        assert result.mode == f"{mode}A"
        assert [result.getpixel((x, 9))[-1] for x in (2, 30)] == [0, 255]  # type: ignore[index]


def test_prints_and_opaque_palettes_are_written_as_jpeg(tmp_path: Path) -> None:
    orange = Pillow.new("RGB", (8, 8), (250, 120, 10))
    orange.quantize(2).save(tmp_path / "palette.png")
    orange.convert("CMYK").save(tmp_path / "print.tif", icc_profile=b"for four inks")
    for name in ("palette.png", "print.tif"):
        upscale_file(squares, tmp_path / name, tmp_path / "out.JPG")
        with Pillow.open(tmp_path / "out.JPG") as result:
            assert result.size == (32, 32)
            assert "icc_profile" not in result.info
            assert result.getpixel((9, 9)) == pytest.approx((250, 120, 10), abs=3)


def test_bad_input_is_refused_and_nothing_is_written(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def saved(name: str, picture: object) -> Path:
        picture.save(tmp_path / name)  # type: ignore[attr-defined]
        return tmp_path / name

    good = saved("good.png", Pillow.new("RGB", (8, 8)))
    (tmp_path / "text.png").write_text("no image")
    cases = [
        (saved("one.png", Pillow.new("RGB", (1, 1))), ConfigError, "at least 4x4 pixels, got 1x1"),
        (tmp_path / "text.png", DataError, "cannot be read as an image"),
        (tmp_path / "absent.png", DataError, "cannot be read as an image"),
    ]
    for source, error, text in cases:
        with pytest.raises(error, match=text):
            upscale_file(squares, source, tmp_path / "out.png")
    with pytest.raises(ConfigError, match="unknown image format"):
        upscale_file(squares, good, tmp_path / "out.xyz")
    with pytest.raises(ConfigError, match="original image, which is not overwritten"):
        upscale_file(squares, good, good)
    with pytest.raises(ConfigError, match=r"good\.png is the original image"):
        upscale_file(squares, good, tmp_path / "." / "good.png")
    alpha = saved("alpha.png", Pillow.new("RGBA", (8, 8)))
    with pytest.raises(ConfigError, match=r"cannot store transparency: use \.png"):
        upscale_file(squares, alpha, tmp_path / "out.jpg")
    monkeypatch.setattr(image_files, "MAX_PIXELS", 63)
    with pytest.raises(ConfigError, match="at most 63 pixels, got 64"):
        upscale_file(squares, good, tmp_path / "out.png")
    assert not [path.name for path in tmp_path.iterdir() if "out" in path.name]


def test_a_failure_leaves_the_old_result(tmp_path: Path) -> None:
    Pillow.new("RGB", (8, 8)).save(tmp_path / "in.png")
    (tmp_path / "out.png").write_bytes(b"old")

    def fails(low: np.ndarray) -> np.ndarray:
        raise RuntimeError("in the middle")

    with pytest.raises(RuntimeError):
        upscale_file(fails, tmp_path / "in.png", tmp_path / "out.png")
    assert (tmp_path / "out.png").read_bytes() == b"old"

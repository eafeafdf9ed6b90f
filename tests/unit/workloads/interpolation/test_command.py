import json

import numpy as np
import pytest
from click.testing import CliRunner

from neurofed.cli import cli
from neurofed.errors import ConfigError, DataError, StorageError

Pillow = pytest.importorskip("PIL.Image", reason="needs the package pillow")


def run(*arguments):
    return CliRunner().invoke(cli, ["interpolate", *map(str, arguments)])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("dtype", "shape"),
    [
        (np.uint8, (9, 8)),
        (np.uint8, (9, 8, 3)),
        (np.uint16, (9, 8)),
        (np.uint8, (9, 8, 2)),
        (np.uint8, (9, 8, 4)),
    ],
)
def test_an_image_is_enlarged_and_its_pixels_are_kept(tmp_path, dtype, shape):
    image = np.random.default_rng(0).integers(0, np.iinfo(dtype).max, shape, dtype=dtype)
    if shape[2:] in [(2,), (4,)]:
        image[:4, :4, -1] = 0  # what cannot be seen is kept too
    Pillow.fromarray(image).save(tmp_path / "in.png")
    done = run(tmp_path / "in.png", "--scale", 3, "--passes", 1, "-o", tmp_path / "out.png")
    assert done.exit_code == 0, done.output
    assert "out.png: 24x27" in done.output
    with Pillow.open(tmp_path / "out.png") as file:
        result = np.asarray(file)
    assert result.shape == (27, 24, *shape[2:])
    assert result.dtype == dtype
    assert np.array_equal(result[::3, ::3], image)


def test_palettes_are_taken_as_colour_and_json_says_what_came_out(tmp_path):
    pixels = np.random.default_rng(0).integers(0, 255, (6, 7, 3), dtype=np.uint8)
    picture = Pillow.fromarray(pixels).quantize(4)
    picture.save(tmp_path / "in.png")
    done = run(tmp_path / "in.png", "--passes", 0, "-o", tmp_path / "out.png", "--json")
    assert done.exit_code == 0, done.output
    found = json.loads(done.stdout)
    assert found == {
        "output": str(tmp_path / "out.png"),
        "scale": 2,
        "passes": 0,
        "height": 12,
        "width": 14,
        "channels": 4,
        "bits": 8,
    }
    with Pillow.open(tmp_path / "out.png") as file:
        assert np.array_equal(np.asarray(file)[::2, ::2], np.asarray(picture.convert("RGBA")))


@pytest.mark.parametrize(
    ("name", "output", "mode"),
    [
        ("big-endian.tif", "out.tif", "I;16"),
        ("deep.pgm", "out.png", "I;16"),
        ("palette.png", "out.bmp", "RGB"),
        ("opaque.png", "out.ppm", "RGB"),
        ("print.tif", "out.png", "RGB"),
        ("bits.png", "out.png", "L"),
    ],
)
def test_images_of_ordinary_kinds_are_enlarged(tmp_path, name, output, mode):
    levels = np.random.default_rng(0).integers(0, 65536, (9, 9), dtype=np.uint16)
    colours = Pillow.fromarray((levels[..., None] >> np.array([8, 4, 0])).astype(np.uint8))
    images = {
        "big-endian.tif": Pillow.fromarray(levels.astype(">u2")),
        "deep.pgm": Pillow.fromarray(levels),
        "palette.png": colours.quantize(4),
        "opaque.png": colours.convert("RGBA"),
        "print.tif": colours.convert("CMYK"),
        "bits.png": colours.convert("1"),
    }
    images[name].save(tmp_path / name)
    done = run(tmp_path / name, "--passes", 0, "-o", tmp_path / output)
    assert done.exit_code == 0, done.output
    right = levels if mode == "I;16" else np.asarray(images[name].convert(mode))
    with Pillow.open(tmp_path / output) as file:
        assert file.mode == mode
        assert np.array_equal(np.asarray(file)[::2, ::2], right)


def sixteen_bit_colour(path):
    """A PNG of 16 bits in colour, which the library would silently read with 8."""
    import struct
    import zlib

    def chunk(kind, data):
        return struct.pack(">I", len(data)) + kind + data + struct.pack(">I", zlib.crc32(kind + data))

    header = chunk(b"IHDR", struct.pack(">IIBBBBB", 5, 5, 16, 2, 0, 0, 0))
    rows = chunk(b"IDAT", zlib.compress((b"\0" + bytes(5 * 6)) * 5))
    path.write_bytes(b"\x89PNG\r\n\x1a\n" + header + rows + chunk(b"IEND", b""))


@pytest.mark.parametrize(
    ("name", "output", "error", "text"),
    [
        ("text.png", "out.png", DataError, "cannot be read as an image"),
        ("cut.png", "out.png", DataError, "cannot be read as an image"),
        ("float.tif", "out.png", ConfigError, "got mode F: convert the image"),
        ("deep.png", "out.png", ConfigError, "got mode RGB of 16 bits"),
        ("small.png", "out.png", ConfigError, "at least 4x4"),
        ("grey.png", "out.xyz", ConfigError, "unknown image format"),
        ("grey.png", "out.jpg", ConfigError, "lossless"),
        ("grey.png", "out.gif", ConfigError, "lossless"),
        ("alpha.png", "out.bmp", ConfigError, "BMP cannot store transparency: use .png"),
        ("grey.png", "grey.png", ConfigError, "not overwritten"),
        ("grey16.png", "out.tga", ConfigError, "use .png"),
        ("grey.png", "grey.png/out.png", StorageError, "cannot write to"),
    ],
)
def test_bad_input_is_one_line_and_leaves_no_file(tmp_path, name, output, error, text):
    (tmp_path / "text.png").write_text("no image")
    Pillow.new("RGBA", (9, 9)).save(tmp_path / "alpha.png")
    Pillow.new("F", (9, 9)).save(tmp_path / "float.tif")
    Pillow.new("L", (9, 9)).save(tmp_path / "grey.png")
    Pillow.new("I;16", (9, 9)).save(tmp_path / "grey16.png")
    Pillow.new("L", (3, 9)).save(tmp_path / "small.png")
    sixteen_bit_colour(tmp_path / "deep.png")
    noise = np.random.default_rng(0).integers(0, 255, (90, 90), dtype=np.uint8)
    Pillow.fromarray(noise).save(tmp_path / "whole.png")
    (tmp_path / "cut.png").write_bytes((tmp_path / "whole.png").read_bytes()[:2000])
    before = sorted(tmp_path.iterdir())
    done = run(tmp_path / name, "--passes", 0, "-o", tmp_path / output)
    assert isinstance(done.exception, error)
    assert text in str(done.exception)
    assert "\n" not in str(done.exception)
    assert sorted(tmp_path.iterdir()) == before


def test_a_scale_or_an_image_that_is_not_there_is_refused(tmp_path):
    assert "'5' is not one of" in run(tmp_path, "--scale", 5, "-o", tmp_path / "o.png").output
    assert "does not exist" in run(tmp_path / "none.png", "-o", tmp_path / "o.png").output

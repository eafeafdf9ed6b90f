"""Pictures as people save them, read for training with the right brightness, colour and side up."""

from __future__ import annotations

import io
import struct
import zlib

import numpy as np
import pytest
from PIL import ExifTags, TiffImagePlugin
from PIL import Image as Pillow

from neurofed.errors import DataError
from workloads.readers import images
from workloads.readers.images import read_image

GREY = np.arange(0, 240, dtype=np.uint8).reshape(12, 20)
"""Pixels that every kind below shows."""


def saved(folder, name, image, **options):
    image = Pillow.fromarray(image) if isinstance(image, np.ndarray) else image
    image.save(folder / name, **options)
    return folder / name


def png(bits, kind, rows, clear):
    """A PNG of raw rows with a transparent colour, which Pillow writes for 8 bits only."""

    def chunk(name, data):
        return struct.pack(">I", len(data)) + name + data + struct.pack(">I", zlib.crc32(name + data))

    width = len(rows[0]) * 8 // bits // {0: 1, 2: 3}[kind]
    head = struct.pack(">IIBBBBB", width, len(rows), bits, kind, 0, 0, 0)
    data = zlib.compress(b"".join(b"\0" + row for row in rows))
    chunks = ((b"IHDR", head), (b"tRNS", clear), (b"IDAT", data), (b"IEND", b""))
    return b"\x89PNG\r\n\x1a\n" + b"".join(chunk(*parts) for parts in chunks)


@pytest.mark.parametrize(
    ("name", "pixels"),
    [
        ("8.png", GREY),
        ("16.png", GREY.astype(np.uint16) << 8),
        ("16.tif", GREY.astype(np.uint16) << 8),
        ("big-endian.tif", (GREY.astype(np.uint16) << 8).astype(">u2")),
        ("12-of-16.tif", GREY.astype(np.uint16) << 4),
        ("8-of-16.png", GREY.astype(np.uint16)),
        ("8-of-32.tif", GREY.astype(np.int32)),
        ("16-of-32.tif", GREY.astype(np.int32) << 8),
        ("float.tif", GREY / np.float32(255)),
        ("float-of-255.tif", GREY.astype(np.float32)),
        ("float-of-65535.tif", GREY.astype(np.float32) * 257),
        ("float-of-12-bits.tif", GREY / np.float32(255) / 16),
    ],
)
def test_grey_of_any_depth_is_as_bright_as_with_8_bits(tmp_path, name, pixels):
    found = read_image(saved(tmp_path, name, pixels))
    assert found.dtype == np.uint8
    assert found.flags.writeable
    assert np.array_equal(found, GREY[..., None].repeat(3, 2))


@pytest.mark.parametrize(
    "pixels", [GREY.astype(np.int32) * 1000, GREY / np.float32(80), GREY / np.float32(120) - 1, GREY * np.float32(1e6)]
)
def test_pixels_of_no_usual_range_span_black_to_white_and_the_log_says_so(tmp_path, caplog, monkeypatch, pixels):
    monkeypatch.setattr(images, "_logged_guesses", set())
    path = saved(tmp_path, "a.tif", pixels)
    for _ in range(2):
        assert read_image(path)[..., 0] == pytest.approx(GREY / 239 * 255, abs=1)
    (record,) = caplog.records
    assert str(path) in record.getMessage()


@pytest.mark.parametrize("bits", [8, 16, 32])
def test_a_tiff_in_which_0_is_white(tmp_path, bits):
    tags = TiffImagePlugin.ImageFileDirectory_v2()
    pixels = {8: GREY, 16: GREY.astype(np.uint16) << 8, 32: GREY / np.float32(239)}[bits]
    content = io.BytesIO()
    Pillow.fromarray(pixels).save(content, "TIFF", tiffinfo=tags)
    tag = struct.pack("<HHI", 262, 3, 1)
    assert content.getvalue().count(tag + b"\1\0") == 1
    (tmp_path / "a.tif").write_bytes(content.getvalue().replace(tag + b"\1\0", tag + b"\0\0"))
    assert read_image(tmp_path / "a.tif")[..., 0] == pytest.approx(255.0 - GREY, abs=16 if bits == 32 else 1)


@pytest.mark.parametrize(
    ("bits", "kind", "row", "clear", "right"),
    [
        (1, 0, b"\x55", struct.pack(">H", 0), [255] * 8),
        (2, 0, b"\x1b", struct.pack(">H", 1), [0, 255, 170, 255]),
        (4, 0, b"\x12", struct.pack(">H", 2), [17, 255]),
        (8, 0, bytes([0, 10, 20]), struct.pack(">H", 0), [255, 10, 20]),
        (16, 0, struct.pack(">3H", 256, 2560, 65535), struct.pack(">H", 256), [255, 10, 255]),
        (8, 2, bytes([1, 2, 3, 1, 2, 4]), struct.pack(">3H", 1, 2, 3), [255, 1]),
        (16, 2, struct.pack(">6H", 256, 512, 768, 25600, 0, 0), struct.pack(">3H", 256, 512, 768), [255, 100]),
    ],
)
def test_the_transparent_colour_of_a_png_is_white(tmp_path, bits, kind, row, clear, right):
    (tmp_path / "a.png").write_bytes(png(bits, kind, [row], clear))
    assert read_image(tmp_path / "a.png")[0, :, 0].tolist() == right


@pytest.mark.parametrize(("raw_mode", "levels"), [("1", 2), ("L;2", 4), ("L;4", 16)])
def test_the_transparent_grey_is_the_same_whether_or_not_pillow_has_scaled_it(raw_mode, levels):
    image = Pillow.new("L", (1, 1))
    for level in range(levels):
        pixel = level * 255 // (levels - 1)
        for told in (level, pixel):
            image.info["transparency"] = told
            assert images._find_transparent_colour(image, raw_mode) == pixel


def test_what_is_transparent_is_over_white(tmp_path):
    pixels = np.zeros((1, 3, 4), np.uint8)
    pixels[0, :, 3] = 0, 51, 255
    right = [255, 204, 0]
    assert read_image(saved(tmp_path, "a.png", pixels))[0, :, 0].tolist() == right
    assert read_image(saved(tmp_path, "la.png", np.ascontiguousarray(pixels[..., 2:])))[0, :, 0].tolist() == right
    indexed = Pillow.fromarray(np.array([[0, 1, 2]], np.uint8), "L")
    indexed.putpalette([0] * 9)
    assert read_image(saved(tmp_path, "p.png", indexed, transparency=bytes([0, 51, 255])))[0, :, 0].tolist() == right
    assert read_image(saved(tmp_path, "p.gif", indexed, transparency=0))[0, :, 0].tolist() == [255, 0, 0]


@pytest.mark.parametrize(
    ("mode", "name"),
    [("1", "a.png"), ("1", "a.tif"), ("P", "a.bmp"), ("CMYK", "a.jpg"), ("CMYK", "a.tif"), ("YCbCr", "a.tif")],
)
def test_any_mode_has_its_colours(tmp_path, mode, name):
    colours = Pillow.new("RGB", (16, 16), "white")
    colours.paste("black", (0, 0, 8, 16))
    found = read_image(saved(tmp_path, name, colours.convert(mode)))
    assert found[8, [2, 13]] == pytest.approx(np.array([[0] * 3, [255] * 3]), abs=2)


@pytest.mark.parametrize("name", ["a.jpg", "a.png", "a.tif", "a.webp"])
def test_pictures_are_upright(tmp_path, name):
    upright = np.zeros((16, 32), np.uint8)
    upright[:, 16:] = 255
    turned = {2: upright[:, ::-1], 3: upright[::-1, ::-1], 5: upright.T, 6: np.rot90(upright), 8: np.rot90(upright, 3)}
    for orientation, pixels in turned.items():
        exif = Pillow.Exif()
        exif[ExifTags.Base.Orientation] = orientation
        image = Pillow.fromarray(np.ascontiguousarray(pixels)).convert("RGB")
        options = {"compression": "tiff_lzw"} if name == "a.tif" else {}
        found = read_image(saved(tmp_path, name, image, exif=exif, **options))
        assert found.shape == (16, 32, 3)
        assert found[8, [3, 28], 0] == pytest.approx([0, 255], abs=3), orientation


def test_a_large_jpeg_is_decoded_no_smaller_than_asked(tmp_path):
    ramp = np.linspace(0, 255, 400).astype(np.uint8)[None].repeat(300, 0)
    path = saved(tmp_path, "a.JPG", ramp)
    assert read_image(path, at_least=64).shape == (75, 100, 3)
    assert read_image(path, at_least=80).shape == (150, 200, 3)
    assert read_image(path, at_least=301).shape == (300, 400, 3)
    assert read_image(path, at_least=64)[40, ::10, 0] == pytest.approx(ramp[0, ::40], abs=5)
    assert read_image(saved(tmp_path, "a.png", ramp), at_least=10).shape == (300, 400, 3)


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore::UserWarning")  # Pillow's, of damaged TIFFs
def test_what_cannot_be_read_is_a_data_error_with_the_name(tmp_path):
    noise = np.random.default_rng(0).integers(0, 256, (64, 64, 3), dtype=np.uint8)
    for name in ("a.jpg", "a.png", "a.tif", "a.webp", "a.bmp", "a.gif"):
        path = saved(tmp_path, name, noise)
        content = path.read_bytes()
        for part in (b"", b"text", content[:20], content[: len(content) // 2]):
            path.write_bytes(part)
            with pytest.raises(DataError, match=f"{name}: cannot be read as an image"):
                read_image(path)
    (tmp_path / "IMG_1.cr3").write_bytes(b"\0\0\0\x18ftypcrx ")
    with pytest.raises(DataError, match=r"IMG_1\.cr3: cannot be read as an image: unknown format"):
        read_image(tmp_path / "IMG_1.cr3")
    with pytest.raises(DataError, match=r"absent\.png"):
        read_image(tmp_path / "absent.png")
    with pytest.raises(DataError, match="finite"):
        read_image(saved(tmp_path, "nan.tif", np.full((4, 4), np.nan, np.float32)))


def test_colours_of_12_bits_in_16_are_refused_because_their_lower_bits_are_lost(tmp_path):
    (tmp_path / "a.png").write_bytes(png(16, 2, [struct.pack(">3H", 4095, 2000, 1000)], struct.pack(">3H", 1, 1, 1)))
    with pytest.raises(DataError, match="colours do not use all 16 bits"):
        read_image(tmp_path / "a.png")

"""Images of any format, shape and size, with odd metadata, or without their end."""

import io
import struct
import subprocess
import sys
import zlib

import numpy as np
import pytest
from PIL import Image, ImageOps, PngImagePlugin, features
from support.common import need

from neurofed.errors import DataError
from neurofed.system import memory
from workloads.data.private import photos
from workloads.readers import images, squares
from workloads.readers.images import ENDINGS, read_image
from workloads.readers.squares import SquareReader, fit_image


def noise(rows, columns, channels=3):
    return np.random.default_rng(0).integers(0, 256, (rows, columns, channels), np.uint8)


def jpeg(**options):
    stream = io.BytesIO()
    Image.fromarray(noise(240, 320)).save(stream, "JPEG", **options)
    return stream.getvalue()


@pytest.mark.parametrize("ending", sorted(set(ENDINGS) - {".fits", ".heic", ".heif", ".hif", ".pfm", ".psd", ".ras"}))
def test_each_ending_that_pillow_can_write_is_read(tmp_path, ending):
    if ending == ".avif" and "avif" not in features.get_supported():
        pytest.skip("this Pillow has no AVIF")
    Image.new("RGB", (24, 16), (200, 100, 50)).save(tmp_path / f"a{ending}")
    assert read_image(tmp_path / f"a{ending}") == pytest.approx(np.full((16, 24, 3), (200, 100, 50)), abs=3)


def test_a_heic_photo_is_upright(tmp_path):
    need("pillow_heif", "heic").register_heif_opener()
    pixels, exif = np.zeros((64, 128, 3), np.uint8), Image.Exif()
    pixels[:, :64], exif[274] = 255, 6
    Image.fromarray(pixels).save(tmp_path / "a.heic", exif=exif.tobytes())
    assert read_image(tmp_path / "a.heic")[[30, 100], 32, 0] == pytest.approx([255, 0], abs=4)


def test_heic_names_its_extra(tmp_path, monkeypatch):
    monkeypatch.setitem(sys.modules, "pillow_heif", None)
    (tmp_path / "a.jpg").write_bytes(b"\0\0\0\x18ftypheic\0\0\0\0mif1heic")
    with pytest.raises(DataError, match=r"a\.jpg: HEIC images need an extra: run .*pip install .*\[heic\]'"):
        read_image(tmp_path / "a.jpg")


def test_postscript_is_not_run(tmp_path):
    Image.new("RGB", (8, 8)).save(tmp_path / "a.png", "EPS")
    with pytest.raises(DataError, match="unknown format"):
        read_image(tmp_path / "a.png")


@pytest.mark.parametrize("progressive", [False, True])
def test_a_jpeg_may_lack_its_last_bytes_but_not_more(tmp_path, progressive):
    path, content = tmp_path / "a.jpg", jpeg(progressive=progressive)
    whole = np.array(Image.open(io.BytesIO(content)))
    for same in (content[:-2], content + bytes(999), content + b"a phone's \xff\xda trailer\0"):
        path.write_bytes(same)
        assert np.array_equal(read_image(path), whole)
    path.write_bytes(content[:-20])
    assert np.array_equal(read_image(path)[:220], whole[:220])
    start = content[: len(content) // 3]
    for cut_off in (start, start.ljust(len(content), b"\0")):
        path.write_bytes(cut_off)
        with pytest.raises(DataError, match=r"a\.jpg: cannot be read as an image: the file is truncated"):
            read_image(path, at_least=32)


def test_metadata_of_a_png_may_be_large_or_damaged(tmp_path):
    path, pixels = tmp_path / "caf\udce9:1.png", noise(8, 8)
    for text in ("x" * (2 << 20), "comment"):
        metadata = PngImagePlugin.PngInfo()
        metadata.add_text("note", text, zip=len(text) > 99)
        Image.fromarray(pixels).save(path, pnginfo=metadata)
        path.write_bytes(path.read_bytes().replace(b"comment", b"damaged"))
        assert np.array_equal(read_image(path), pixels)


@pytest.mark.slow
def test_pillow_prints_no_warning(tmp_path):
    Image.new("L", (12000, 9000)).save(tmp_path / "large.jpg")
    (tmp_path / "exif.jpg").write_bytes(jpeg(exif=b"Exif\0\0II*\0\x08\0\0\0\x09\0damaged"))
    code = "import sys, workloads.readers.images as i\nfor n in sys.argv[1:]: i.read_image(i.Path(n), at_least=8)"
    done = subprocess.run(
        [sys.executable, "-c", code, *tmp_path.iterdir()], capture_output=True, text=True, check=False
    )
    assert (done.returncode, done.stderr) == (0, "")


@pytest.mark.parametrize("orientation", range(1, 9))
def test_strips_give_the_same_as_the_whole_image(tmp_path, monkeypatch, orientation):
    path, exif = tmp_path / "a.png", Image.Exif()
    exif[274] = orientation
    Image.fromarray(noise(70, 101, 4)).save(path, exif=exif)
    whole = read_image(path)
    with Image.open(path) as image:
        opaque = np.array(ImageOps.exif_transpose(image))
    assert np.array_equal(whole[opaque[..., 3] == 255], opaque[opaque[..., 3] == 255][:, :3])
    monkeypatch.setattr(images, "_STRIP_PIXELS", 1)
    monkeypatch.setattr(photos, "REDUCED_SIDE", 16)
    assert np.array_equal(read_image(path), whole)
    assert np.array_equal(photos.PhotoReader(4)(path), photos._halve(photos._halve(whole)))
    box = (15.5, 0, 85.5, 70) if orientation < 5 else (0, 15.5, 70, 85.5)
    released = Image.fromarray(whole).resize((32, 32), Image.Resampling.BOX, box)
    monkeypatch.setattr(squares, "MAX_WHOLE_PIXELS", 1)
    assert np.array_equal(SquareReader(32)(path), released)
    assert np.array_equal(fit_image(whole, 32), released)


def test_a_lamp_at_the_side_is_seen_with_pad_and_stretch():
    frame = np.full((90, 180, 3), 100, np.uint8)
    frame[:, :18] = 255
    shares = {fit: [(fit_image(frame, 20, fit) == n).mean() for n in (255, 0)] for fit in ("crop", "pad", "stretch")}
    assert shares == {"crop": [0, 0], "pad": [0.05, 0.5], "stretch": [0.1, 0]}
    assert fit_image(frame[:1], 20, "pad").shape == (20, 20, 3)


def png_header(path, width, height):
    """A PNG without pixels: decoding it would fail with another error."""
    chunks = [b"IHDR" + struct.pack(">IIBBBBB", width, height, 8, 6, 0, 0, 0), b"IDAT"]
    body = b"".join(struct.pack(">I", len(c) - 4) + c + struct.pack(">I", zlib.crc32(c)) for c in chunks)
    path.write_bytes(b"\x89PNG\r\n\x1a\n" + body)
    return path


def test_the_size_limit_follows_the_memory(tmp_path, monkeypatch):
    monkeypatch.setattr(memory, "available_bytes", lambda: 500_000_000)
    with pytest.raises(DataError, match=r"12000x9000 pixels needs 432 MB of memory, but 400 MB can be used: scale it"):
        SquareReader(32)(png_header(tmp_path / "a.png", 12000, 9000))
    with pytest.raises(DataError, match="truncated"):
        SquareReader(32)(png_header(tmp_path / "a.png", 8000, 6000))
    for size in ((20000, 20000), (1, 70000), (2**30, 2**30)):
        with pytest.raises(DataError, match="expected at most 268 megapixels and 65536 pixels on a side"):
            SquareReader(32)(png_header(tmp_path / "a.png", *size))

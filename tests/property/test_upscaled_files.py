"""An enlarged file, reduced again, shows what its original shows, or the user is told."""

import io
import itertools
import struct

import numpy as np
import pytest
from PIL import Image, ImageCms

import neurofed
from workloads.notices import collect_warnings
from workloads.readers.images import read_image

SIDE = 16
ENDINGS = {
    "L": ("png", "jpg", "tif", "bmp"),
    "LA": ("png", "tif"),
    "P": ("png", "gif"),
    "RGB": ("png", "jpg", "tif", "webp"),
    "grey RGB": ("png", "jpg"),
    "RGBA": ("png", "tif", "webp"),
    "CMYK": ("jpg", "tif"),
    "I;16": ("png", "tif"),
    "F": ("tif",),
}


def make_press_profile():
    """Each ink darkens the paper and tints it, quite unlike the plain formula."""
    inks = np.array([(0.6, -35, -45), (0.5, 70, -5), (0.9, -5, 85), (0.15, 0, 0)])
    corners = [inks[list(used)] for used in itertools.product((False, True), repeat=4)]
    table = np.uint8([(255 * used[:, 0].prod(), *(128 + used[:, 1:].sum(0))) for used in corners]).tobytes()
    ramp = bytes(range(256))
    lut = b"mft1\0\0\0\0\4\3\2\0" + (65536 * np.eye(3)).astype(">i4").tobytes() + 4 * ramp + table + 3 * ramp
    header = bytearray(128)
    struct.pack_into(">I4xI4s4s4s", header, 0, 144 + len(lut), 0x02100000, b"prtr", b"CMYK", b"Lab ")
    header[36:40] = b"acsp"
    struct.pack_into(">3i", header, 68, 63190, 65536, 54061)
    return bytes(header) + struct.pack(">I4sII", 1, b"A2B0", 144, len(lut)) + lut


def draw_image(mode, rng):
    def draw_channels(count):
        coarse = (Image.fromarray(rng.integers(30, 226, (2, 2), np.uint8)) for _ in range(count))
        return np.dstack([one.resize((SIDE, SIDE), Image.Resampling.BILINEAR) for one in coarse])

    if mode in ("I;16", "F"):
        grey = draw_channels(1)[..., 0]
        return Image.fromarray(np.uint16(257) * grey if mode == "I;16" else np.float32(grey / 255))
    if mode in ("P", "grey RGB"):
        return draw_image("RGB", rng).quantize() if mode == "P" else draw_image("L", rng).convert("RGB")
    pixels = draw_channels(len(mode))
    if mode.endswith("A"):
        pixels[:, :6, -1] = 0
        pixels[:, -5:, -1] = 255
    return Image.frombytes(mode, (SIDE, SIDE), pixels.tobytes())


def show(path):
    """RGBA of the original's size, as a viewer with colour management has it. Hidden colours stay."""
    with Image.open(path) as file:
        image = file.copy()
    if image.mode in ("I;16", "F"):
        image = Image.fromarray(np.uint8(np.asarray(image) * (255 if image.mode == "F" else 1 / 257)))
    if image.mode == "CMYK" and (profile := image.info.get("icc_profile")):
        image = ImageCms.profileToProfile(image, io.BytesIO(profile), ImageCms.createProfile("sRGB"), outputMode="RGB")
    factor = image.width // SIDE
    return np.asarray(image.convert("RGBA"), float).reshape(SIDE, factor, SIDE, factor, 4).mean((1, 3))


@pytest.mark.parametrize("mode", ENDINGS)
def test_the_result_shows_what_the_original_shows(tmp_path, mode):
    rng = np.random.default_rng(list(ENDINGS).index(mode))
    srgb = ImageCms.ImageCmsProfile(ImageCms.createProfile("sRGB")).tobytes()
    for number in range(4):
        profile = {"CMYK": make_press_profile(), "RGB": srgb, "RGBA": srgb}.get(mode) if number % 2 else None
        source = tmp_path / f"{number}.{rng.choice(ENDINGS[mode])}"
        options = {"quality": 95, "exact": True} if source.suffix in (".jpg", ".webp") else {}
        draw_image(mode, rng).save(source, icc_profile=profile, **options)
        file_format = str(rng.choice(["png", "tiff", "webp", "jpeg"]))
        with collect_warnings() as warnings:
            (result,) = neurofed.upscale(source, scale=int(rng.choice([2, 4])), file_format=file_format)
        if mode.endswith("A") and file_format == "jpeg":
            assert "cannot store transparency" in str(result.error)
            continue
        before, after = show(source), show(result.target)
        assert np.abs(after - before)[..., :3].mean((0, 2)).max() < 6
        assert np.abs(after - before)[..., 3].mean() < 3
        assert (after[:, [0, 4, -4, -1], 3] == before[:, [0, 4, -4, -1], 3]).all()
        assert np.abs(read_image(source) - (255 - (255 - before[..., :3]) * before[..., 3:] / 255)).max() < 2
        assert bool(warnings) == (mode in ("I;16", "F") or (mode == "CMYK" and not profile)), warnings
        if mode in ("L", "LA", "grey RGB") and file_format != "webp":
            assert np.ptp(after[..., :3], axis=2).max() == 0

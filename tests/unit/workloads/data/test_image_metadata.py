"""An enlarged photo keeps its colour space and its texts."""

import io

import pytest
from PIL import Image, ImageCms
from PIL.ExifTags import IFD, Base
from PIL.PngImagePlugin import PngInfo

from workloads.data.image_files import MAX_PIXELS, prepare_enlarging
from workloads.data.image_origin import ImageOrigin

ENDINGS = ["png", "jpg", "webp", "tif"]
TEXT = "© Café Zürich"
PHOTO = Image.new("RGB", (8, 8), (200, 0, 0))


def convert(source, ending):
    origin = ImageOrigin.of_source(source, "0" * 64 + "-x4")
    target = source.with_name(f"{source.stem}-x4.{ending}")
    colour, _, writer = prepare_enlarging(source, target, 4, MAX_PIXELS, origin=origin)
    writer.write(Image.fromarray(colour))
    assert ImageOrigin.read(target) == origin
    return target


@pytest.mark.parametrize("ending", ENDINGS)
@pytest.mark.parametrize(("index", "encoding", "red"), [("R03", "utf-8", 234), ("R98", "latin-1", 200)])
def test_the_exif_data_of_a_camera_survive_two_conversions(tmp_path, ending, index, encoding, red):
    text = TEXT.encode(encoding)
    placeholder = "x" * len(text)
    exif = Image.Exif()
    exif[Base.Copyright] = placeholder
    exif[IFD.Exif] = {Base.ColorSpace: 0xFFFF, Base.CameraOwnerName: placeholder, IFD.Interop: {1: index}}
    PHOTO.save(tmp_path / "photo.jpg", exif=exif.tobytes().replace(placeholder.encode(), text))
    with Image.open(convert(convert(tmp_path / "photo.jpg", ending), ending)) as result:
        tags = result.getexif()
        assert tags[Base.Copyright] == tags.get_ifd(IFD.Exif)[Base.CameraOwnerName] == text.decode("latin-1")
        assert tags.get_ifd(IFD.Interop) == {1: index}
        profile = result.info.get("icc_profile")
    shown = ImageCms.profileToProfile(PHOTO, io.BytesIO(profile), ImageCms.createProfile("sRGB")) if profile else PHOTO
    assert shown.getpixel((0, 0)) == pytest.approx((red, 0, 0), abs=1)  # Adobe's red is 1.398 times as bright


@pytest.mark.parametrize("ending", ENDINGS)
def test_the_texts_of_png_and_a_comment_are_kept_or_named(tmp_path, caplog, ending):
    info = PngInfo()
    info.add_text("Copyright", "© 東京")
    info.add_text("Disclaimer", "none")
    PHOTO.save(tmp_path / "a.png", pnginfo=info)
    PHOTO.save(tmp_path / "b.jpg", comment="© 東京".encode(), xmp=b"<dc:rights>Ann</dc:rights>")
    for name in ("a.png", "b.jpg"):
        assert "© 東京".encode() in convert(tmp_path / name, ending).read_bytes()
    assert ("cannot store the text 'Disclaimer'" in caplog.text) == (ending != "png")
    assert "XMP data are not kept" in caplog.text

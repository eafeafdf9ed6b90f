"""Photos of a worker's own: how they are read, and which of the held-out ones are scored."""

import numpy as np
import pytest
from PIL import Image

from neurofed.errors import DataError
from workloads.data.private.examples import iter_held_out
from workloads.data.private.photos import REDUCED_SIDE, PhotoReader
from workloads.own_data import Example, OwnData


def waves(height, width):
    rows, columns = np.ogrid[:height, :width]
    grey = 127 + 60 * np.sin(rows / 40) + 60 * np.cos(columns / 55)
    return grey.astype(np.uint8)[..., None].repeat(3, axis=2)


@pytest.mark.slow
@pytest.mark.parametrize("ending", ["jpg", "bmp"])
def test_a_cameras_photo_is_halved_and_a_smaller_one_kept(tmp_path, ending):
    large = waves(2 * REDUCED_SIDE + 7, 3 * REDUCED_SIDE)
    Image.fromarray(large).save(tmp_path / f"large.{ending}")
    read = PhotoReader(32)(tmp_path / f"large.{ending}")
    assert read.shape[0] in (REDUCED_SIDE + 3, REDUCED_SIDE + 4)
    assert read.shape[1:] == (3 * REDUCED_SIDE // 2, 3)
    assert np.abs(read[: REDUCED_SIDE + 3].astype(int) - large[1:-1:2, ::2][: REDUCED_SIDE + 3]).max() <= 6
    Image.fromarray(waves(900, 1500)).save(tmp_path / f"small.{ending}")
    assert PhotoReader(32)(tmp_path / f"small.{ending}").shape == (900, 1500, 3)


def test_a_photo_has_to_have_enough_pixels(tmp_path):
    Image.fromarray(waves(31, 90)).save(tmp_path / "thin.png")
    with pytest.raises(DataError, match="expected at least 32x32 pixels, got 31x90"):
        PhotoReader(32)(tmp_path / "thin.png")


def test_the_scored_photos_stay_when_others_come(tmp_path):
    names = [f"{number}.png" for number in range(12)]
    for name in names:
        Image.fromarray(waves(40, 40)).save(tmp_path / name)
    (tmp_path / "3.png").write_bytes(b"no photo")

    def chosen(count):
        own = OwnData(tmp_path, [Example(name, "", True, name.removesuffix(".png")) for name in names[:count]])
        return [example.path for example, _ in iter_held_out(own, PhotoReader(32), 6)]

    few, many = chosen(8), chosen(12)
    assert len(few) == len(many) == 6
    assert "3.png" not in few
    stayed = [name for name in many if name in few]
    assert stayed == few[: len(stayed)]
    assert len(stayed) >= 6 - 4

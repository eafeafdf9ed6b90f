"""Boxes of a user's detector land on the objects in the frames that the model sees."""

import numpy as np
import pytest

from neurofed.errors import ConfigError, DataError
from workloads.training.parameters import state_arrays
from workloads.video_captioning import WORKLOAD
from workloads.video_captioning.clips.detections import read_detections
from workloads.video_captioning.datasets import read_clip

av = pytest.importorskip("av", reason="it comes with the extra video")
SETTINGS = WORKLOAD.settings("tiny", {"frames": "3", "size": "48", "regions": "motion"})
ROWS = [f"{n + 1},-1,{16 * n},20,32,40,0.9,-1,-1,-1" for n in range(9)]


@pytest.fixture
def video(tmp_path):
    with av.open(str(tmp_path / "clip.mkv"), "w") as container:
        stream = container.add_stream("ffv1", rate=10, width=192, height=96, pix_fmt="gray")
        for n in range(9):
            picture = np.zeros((96, 192), np.uint8)
            picture[20:60, 16 * n : 16 * n + 32] = 255
            container.mux(stream.encode(av.VideoFrame.from_ndarray(picture, format="gray")))
        container.mux(stream.encode())
    return tmp_path / "clip.mkv"


def table(video, text, encoding="utf-8"):
    video.with_suffix(".txt").write_bytes(text.encode(encoding))
    return video.with_suffix(".txt")


@pytest.mark.parametrize(("title", "between", "encoding"), [("", ",", "utf-8"), ("frame,id,x,y,w,h", ";", "utf-16")])
def test_the_best_box_covers_the_object(video, title, between, encoding):
    text = "\r\n".join([title, "1,-1,8,20,32,40,0.2", *ROWS]).replace(",", between)
    regions = read_detections(table(video, text, encoding), video, SETTINGS)
    assert regions.present.sum(1).tolist() == [1, 1, 1]
    for frame, box in zip(read_clip(video, 3, 48), regions.boxes[:, 0], strict=True):
        rows, columns = np.nonzero(frame > 0.5)
        assert box.tolist() == [columns.min(), rows.min(), columns.max() + 1, rows.max() + 1]


@pytest.mark.parametrize("row", ["-1,1,2,3,4,5", "1,1,2,3,4", "1,1,2,3,-4,5", "1,1,nan,3,4,5", "1.5,1,2,3,4,5"])
def test_a_wrong_row_is_named(video, row):
    with pytest.raises(DataError, match=r"line 2: expected (FRAME,ID|a number for left|a whole number for frame)"):
        read_detections(table(video, f"{ROWS[0]}\n{row}"), video, SETTINGS)


@pytest.mark.parametrize(
    ("title", "row", "first"),
    [
        ("", "{frame} -1 {left} 20 32 40", 1),
        ("", "{frame};car;{left},0;20;32,0;40;0,9", 1),
        ("frame,id,bb_left,bb_top,bb_width,bb_height,conf,x,y,z", "{frame},1,{left},20,32,40,1,-1,-1,-1", 1),
        (",xmin,ymin,xmax,ymax,confidence,width,height,frame", "7,{left},20,{right},60,0.9,192,96,{frame}", 0),
    ],
)
def test_other_forms_give_the_same_boxes(video, title, row, first):
    expected = read_detections(table(video, "\n".join(ROWS)), video, SETTINGS).boxes
    rows = [row.format(frame=n + first, left=16 * n, right=16 * n + 32) for n in range(9)]
    np.testing.assert_array_equal(
        read_detections(table(video, "\n".join([title, *rows])), video, SETTINGS).boxes, expected
    )


def test_a_column_that_may_be_an_index_needs_titles(video):
    with pytest.raises(DataError, match="frames from 0 or numbers of rows"):
        read_detections(table(video, "\n".join(f"{n},{row}" for n, row in enumerate(ROWS))), video, SETTINGS)


def test_centres_are_not_taken_for_corners(video):
    with pytest.raises(DataError, match="'x_center' is the centre"):
        read_detections(table(video, "\n".join(["frame,id,x_center,y_center,w,h", *ROWS])), video, SETTINGS)


def test_boxes_of_every_third_frame_serve_their_neighbours(video):
    assert read_detections(table(video, "\n".join(ROWS[::3])), video, SETTINGS).present.sum(1).tolist() == [1, 1, 1]
    assert read_detections(table(video, "\n".join(ROWS[:4])), video, SETTINGS).present.sum(1).tolist() == [1, 0, 0]


def test_boxes_in_fractions_of_the_frame_are_refused(video):
    with pytest.raises(DataError, match=r"no box inside the frames 1, 5, 9 of clip\.mkv"):
        read_detections(table(video, "1,1,0.1,0.1,0.5,0.5"), video, SETTINGS)


@pytest.mark.slow
def test_a_caption_uses_the_boxes_also_after_training_without_any(video):
    task, boxes = WORKLOAD.prepare(SETTINGS, 0), table(video, "1,1,100,50,60,40")
    arrays = state_arrays(task.build_model())
    assert task.caption(arrays, {}, str(video), boxes).png != task.caption(arrays, {}, str(video)).png
    with pytest.raises(ConfigError, match="--boxes needs a video file"):
        task.caption(arrays, {}, "test:0", boxes)

"""Events, recordings in published formats made by hand, and the second tier of clips."""

import math
import os
import struct
import tarfile
from itertools import combinations
from pathlib import Path

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st
from support.common import clip_inputs

from neurofed.errors import ConfigError, DataError
from workloads.data.event_sets import list_dvs_gesture, list_nmnist
from workloads.data.synthetic.actions import ALL_MOTIONS, MOTIONS, Actions, draw_digit, trace_motion
from workloads.readers.events.frames import Events, clips_to_inputs, emulate_events, events_to_input
from workloads.readers.events.packed import read_aedat31, read_nmnist
from workloads.tclsta import WORKLOAD
from workloads.tclsta.data.datasets import load_splits
from workloads.tclsta.data.spool import Spool

HEADER = b"#!AER-DAT3.1\r\n#Format: RAW\r\n#Source 1: DVS128\r\n#!END-HEADER\r\n"


def nmnist_bytes(events):
    """(x, y, on, time) each, as the set's paper has it: 40 bits, big-endian."""
    return b"".join((x << 32 | y << 24 | on << 23 | time).to_bytes(5, "big") for x, y, on, time in events)


def packet(kind, events, overflows=0, event_bytes=8):
    """One AEDAT 3.1 packet of (data, time) pairs."""
    head = struct.pack("<HHIIIIII", kind, 1, event_bytes, 4, overflows, len(events), len(events), len(events))
    return head + b"".join(struct.pack("<II", data, time) for data, time in events)


def polarity(x, y, on, valid=1):
    return x << 17 | y << 2 | on << 1 | valid


def write(path, content):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(content)
    return path


def settings(preset, **overrides):
    return WORKLOAD.settings(preset, {k: str(v) for k, v in overrides.items()})


def events(*rows):
    x, y, on, time = (np.array(column) for column in zip(*rows, strict=True))
    return Events(x, y, on.astype(bool), time)


def test_events_are_changes_of_log_intensity():
    frames = np.array([0.1, 0.3, 0.3, 0.05], dtype=np.float32).reshape(4, 1, 1, 1)
    # ln(0.4 / 0.2) = 0.693, 0, ln(0.15 / 0.4) = -0.98
    assert emulate_events(frames, 0.6).reshape(4, 2).tolist() == [[0, 0], [1, 0], [0, 0], [0, 1]]
    assert emulate_events(frames, 0.7).reshape(4, 2).tolist() == [[0, 0], [0, 0], [0, 0], [0, 1]]
    assert emulate_events(frames, math.inf).sum() == 0


def test_clips_become_a_frame_and_its_events_time_first():
    clips = np.random.default_rng(0).random((2, 5, 4, 4), dtype=np.float32)
    inputs = clips_to_inputs(clips, 0.2)
    assert inputs.shape == (5, 2, 3, 4, 4)
    assert inputs.dtype == np.float32
    np.testing.assert_array_equal(inputs[:, :, 0].swapaxes(0, 1), clips)
    np.testing.assert_array_equal(inputs[:, :, 1:], emulate_events(np.ascontiguousarray(clips.swapaxes(0, 1)), 0.2))


def test_a_recording_becomes_counts_and_spikes():
    seen = events((0, 0, 1, 100), (1, 1, 1, 101), (3, 2, 0, 149), (3, 2, 0, 150), (3, 2, 1, 199))
    inputs = events_to_input(seen, frames=2, sensor=4, size=2)
    assert inputs.shape == (2, 3, 2, 2)
    assert inputs[0].tolist() == [[[0.5, 0], [0, 0.25]], [[1, 0], [0, 0]], [[0, 0], [0, 1]]]
    assert inputs[1].tolist() == [[[0, 0], [0, 0.5]], [[0, 0], [0, 1]], [[0, 0], [0, 1]]]


def test_a_recording_without_events_is_dark():
    empty = events((0, 0, 1, 100)).between(0, 100)
    assert events_to_input(empty, 3, 4, 2).sum() == 0


@pytest.mark.slow
@given(
    st.lists(
        st.tuples(st.integers(0, 33), st.integers(0, 33), st.integers(0, 1), st.integers(0, (1 << 23) - 1)), min_size=1
    )
)
def test_nmnist_files_are_read_event_by_event(tmp_path_factory, rows):
    path = write(tmp_path_factory.getbasetemp() / "one.bin", nmnist_bytes(rows))
    got = read_nmnist(path)
    assert list(zip(got.x, got.y, got.on, got.time_us, strict=True)) == rows


def test_nmnist_by_hand(tmp_path):
    got = read_nmnist(write(tmp_path / "one.bin", bytes([3, 33, 0x80 | 0x01, 0x02, 0x03])))
    assert (got.x[0], got.y[0], got.on[0], got.time_us[0]) == (3, 33, True, 0x010203)


def test_nmnist_rows_that_mark_an_overflow_shift_the_times_after_them(tmp_path):
    rows = [(1, 2, 1, 8000), (0, 240, 0, 0), (3, 4, 0, 10), (5, 6, 1, 20), (9, 240, 1, 8191), (7, 8, 0, 5)]
    got = read_nmnist(write(tmp_path / "one.bin", nmnist_bytes(rows)))
    assert got.time_us.tolist() == [8000, 8192 + 10, 8192 + 20, 2 * 8192 + 5]
    assert got.x.tolist() == [1, 3, 5, 7]
    assert got.y.tolist() == [2, 4, 6, 8]
    assert got.on.tolist() == [True, False, True, False]


@pytest.mark.parametrize(
    ("content", "says"),
    [
        (b"", "empty or cut off: 0 bytes"),
        (bytes([0, 240, 0, 0, 0]), "no events, only 1 overflows of the clock"),
        (b"1234567", "cut off: 7 bytes, in events of 5"),
        (bytes([34, 0, 0, 0, 0]), "expected a column below 34, got 34"),
        (bytes([0, 200, 0, 0, 0]), "expected a row below 34, got 200"),
    ],
)
def test_a_damaged_nmnist_file_is_named(tmp_path, content, says):
    path = write(tmp_path / "bad.bin", content)
    with pytest.raises(DataError, match=says) as caught:
        read_nmnist(path)
    assert str(path) in str(caught.value)


def test_aedat_by_hand(tmp_path):
    first = packet(1, [(polarity(5, 7, 1), 10), (polarity(127, 0, 0), 20), (polarity(1, 1, 1, valid=0), 30)])
    other = packet(0, [(0, 0)])  # another kind of event: left out
    late = packet(1, [(polarity(0, 127, 0), 5)], overflows=1)
    got = read_aedat31(write(tmp_path / "one.aedat", HEADER + first + other + late))
    assert got.x.tolist() == [5, 127, 0]
    assert got.y.tolist() == [7, 0, 127]
    assert got.on.tolist() == [True, False, False]
    assert got.time_us.tolist() == [10, 20, (1 << 31) + 5]


@pytest.mark.parametrize(
    ("content", "says"),
    [
        (b"#!AER-DAT2.0\r\n", "the AEDAT 3.1 header is missing or incomplete"),
        (b"#!AER-DAT3.1\r\n", "the AEDAT 3.1 header is missing or incomplete"),
        (HEADER, "has no polarity events"),
        (HEADER + b"\x01\x00", "the file is cut off in the header of a packet"),
        (HEADER + packet(1, [(1, 1)])[:-1], "the file is cut off: expected 8 more bytes, got 7"),
        (HEADER + packet(1, [(1, 1)] * 2, event_bytes=4), "expected polarity events of 8 bytes, got 4"),
        (HEADER + packet(1, [(polarity(128, 0, 1), 1)]), "expected a column below 128, got 128"),
    ],
)
def test_a_damaged_aedat_file_is_named(tmp_path, content, says):
    path = write(tmp_path / "bad.aedat", content)
    with pytest.raises(DataError, match=says) as caught:
        read_aedat31(path)
    assert str(path) in str(caught.value)


@pytest.mark.slow
@given(st.binary(max_size=200))
def test_no_bytes_make_the_aedat_reader_fail_otherwise(tmp_path_factory, tail):
    path = write(tmp_path_factory.getbasetemp() / "fuzz.aedat", HEADER + tail)
    try:
        got = read_aedat31(path)
    except DataError:
        return
    assert all(value < 128 for value in (*got.x, *got.y))


def gesture_folder(folder, table="class,startTime_usec,endTime_usec\n2,0,50\n11,50,101\n"):
    rows = [(polarity(10, 20, 1), 10), (polarity(30, 40, 0), 60), (polarity(30, 40, 0), 100), (polarity(1, 1, 0), 200)]
    for split in ("train", "test"):
        write(folder / f"trials_to_{split}.txt", f"user_{split}.aedat\n\n".encode())
        write(folder / f"user_{split}.aedat", HEADER + packet(1, rows))
        write(folder / f"user_{split}_labels.csv", table.encode())
    return folder


def test_gestures_are_the_labelled_parts_of_a_file(tmp_path):
    source = load_splits(settings("dvs-gesture", folder=gesture_folder(tmp_path), frames=2), 0)
    assert source.train.labels.tolist() == [1, 10]
    inputs = clip_inputs(source.train, [0, 1])
    assert inputs.shape == (2, 2, 3, 32, 32)
    assert np.argwhere(inputs[:, 0, 1:]).tolist() == [[0, 0, 5, 2]]  # one ON event at (10, 20) of 128 pixels
    assert np.argwhere(inputs[:, 1, 1:]).tolist() == [[0, 1, 10, 7], [1, 1, 10, 7]]


def test_a_labelled_part_without_events_is_no_example(tmp_path, caplog):
    table = "class,startTime_usec,endTime_usec\n2,0,50\n3,110,190\n11,50,101\n"
    source = load_splits(settings("dvs-gesture", folder=gesture_folder(tmp_path, table), frames=2), 0)
    assert source.train.labels.tolist() == [1, 10]
    assert clip_inputs(source.train, [0, 1])[:, :, 1:].sum((0, 2, 3, 4)).tolist() == [1, 2]
    assert source.train.dataset.skipped == [tmp_path / "user_train.aedat"]
    assert "no events from 110 to 190 us" in caplog.text


@pytest.mark.parametrize(
    "table",
    [
        "2,0,50\n11,50,101\n",
        "\ufeffclass;startTime_usec;endTime_usec\r\n2;0;50\r\n11;50;101\r\n;;\r\n",
        "Gestures of a user,,\n\nclass,start,end\n2.0,0.0,50.0,,\n,,\n11,50,101\n",
    ],
    ids=["no title row", "Excel", "two title rows"],
)
@pytest.mark.parametrize("encoding", ["utf-8", "utf-16"])
def test_a_table_of_labels_as_spreadsheets_save_it(tmp_path, table, encoding):
    folder = gesture_folder(tmp_path)
    write(folder / "user_train_labels.csv", table.encode(encoding))
    write(folder / "trials_to_train.txt", "user_train.aedat\r\n".encode(encoding))
    assert [part[1:] for part in list_dvs_gesture(folder, "train")] == [(1, 0, 50), (10, 50, 101)]


def test_a_recording_without_labels_is_left_out_counted_and_named(tmp_path, caplog):
    folder = gesture_folder(tmp_path)
    write(folder / "trials_to_train.txt", b"other.aedat\nuser_train.aedat\nempty.aedat")
    write(folder / "empty_labels.csv", b"class,startTime_usec,endTime_usec\n")
    assert {part.path.name for part in list_dvs_gesture(folder, "train")} == {"user_train.aedat"}
    assert "2 of 3 files have no labels and are left out: empty.aedat, other.aedat" in caplog.text
    (folder / "user_train_labels.csv").unlink()
    with pytest.raises(ConfigError, match="lists no labelled recordings"):
        list_dvs_gesture(folder, "train")


@pytest.mark.parametrize("row", ["0,0,50", "12,0,50", "3,50,50", "3,4", "2,0,50\na,b,c"])
def test_a_wrong_label_is_a_data_error(tmp_path, row):
    folder = gesture_folder(tmp_path, f"class,startTime_usec,endTime_usec\n{row}\n")
    with pytest.raises(DataError, match=r"user_train_labels\.csv, line [23]: expected a (class|whole number)"):
        list_dvs_gesture(folder, "train")


def nmnist_folder(folder, per_digit=2):
    for split in ("Train", "Test"):
        for digit in range(10):
            for n in range(per_digit):
                write(
                    folder / split / str(digit) / f"{n:05}.bin",
                    nmnist_bytes([(10 + digit, 12 + n, 1, 10), (20, 20, 0, 99)]),
                )
    return folder


def test_nmnist_is_found_by_its_folders(tmp_path):
    found = list_nmnist(nmnist_folder(tmp_path), "test")
    assert [r.label for r in found] == [d for d in range(10) for _ in range(2)]
    source = load_splits(settings("nmnist", folder=tmp_path), 0)
    assert source.train.labels.tolist() == [r.label for r in found]
    assert source.classes == tuple("0123456789")
    assert clip_inputs(source.train, [3]).shape == (8, 1, 3, 17, 17)


def test_recordings_are_divided_by_class_but_have_no_groups(tmp_path):
    given = {"folder": nmnist_folder(tmp_path), "partition": "classes"}
    task = WORKLOAD.prepare(settings("nmnist", **given), 0)
    classes = [{int(t) for batch in task.train_batches(part, 5, 1, 0) for t in batch.targets} for part in range(5)]
    assert [len(mine) for mine in classes] == [2] * 5
    with pytest.raises(ConfigError, match="these examples have no groups"):
        WORKLOAD.prepare(settings("nmnist", **given | {"partition": "group"}), 0).partition_sizes(2)


def test_a_damaged_recording_is_skipped_counted_and_named(tmp_path, caplog):
    folder = nmnist_folder(tmp_path)
    bad = write(folder / "Train" / "4" / "00000.bin", b"123")
    source = load_splits(settings("nmnist", folder=folder), 0)
    assert np.bincount(source.train.labels).tolist() == [2, 2, 2, 2, 1, 2, 2, 2, 2, 2]
    assert source.train.dataset.skipped == [bad]
    assert str(bad) in caplog.text


def test_strays_beside_recordings_are_left_out(tmp_path, caplog):
    folder = nmnist_folder(tmp_path)
    (folder / "Train" / "4" / "00000.bin").rename(folder / "Train" / "4" / "00000.BIN")
    write(folder / "Train" / "4" / "._00000.bin", bytes([0, 5, 22, 7, 0]))
    write(folder / "Train" / "notes.txt", b"")
    assert [r.label for r in list_nmnist(folder, "train")] == [d for d in range(10) for _ in range(2)]
    assert "left out 1 of 3 files: ._00000.bin" in caplog.text


def test_another_take_of_a_recording_is_shifted(tmp_path):
    source = load_splits(settings("nmnist", folder=nmnist_folder(tmp_path)), 0)
    plain = clip_inputs(source.train, range(20))
    takes = [clip_inputs(source.train, range(20), take) for take in (1, 1, 2)]
    np.testing.assert_array_equal(takes[0], takes[1])
    assert not np.array_equal(takes[0], takes[2])
    for n in range(20):
        moves = [(r, c) for r in range(-2, 3) for c in range(-2, 3)]
        shifted = [np.roll(plain[0, n, 1], move, (0, 1)) for move in moves]
        assert any(np.array_equal(takes[0][0, n, 1], s) for s in shifted)


@pytest.mark.parametrize(
    ("preset", "overrides", "says"),
    [
        ("nmnist", {}, "needs an existing folder, got ''"),
        ("tiny", {"folder": "/clips"}, "data 'actions12' does not use a folder, got '/clips'"),
        ("nmnist", {"folder": "/no/such/folder"}, "got '/no/such/folder': set workload.folder"),
        ("nmnist", {"folder": ".", "size": 35}, "at most 34 pixels, the sensor's size, got 35"),
    ],
)
def test_a_wrong_folder_is_a_config_error(preset, overrides, says):
    with pytest.raises(ConfigError, match=says):
        load_splits(settings(preset, **overrides), 0)


def test_an_empty_folder_is_a_config_error(tmp_path):
    source = load_splits(settings("nmnist", folder=tmp_path), 0)
    with pytest.raises(ConfigError, match=r"no N-MNIST recordings match .*Train/0\.\.9/\*\.bin"):
        len(source.train)
    source = load_splits(settings("dvs-gesture", folder=tmp_path), 0)
    with pytest.raises(ConfigError, match=r"trials_to_train\.txt is missing"):
        len(source.train)


def test_real_recordings_are_read(tmp_path):
    archive = Path(os.environ.get("NEUROFED_DATA", "absent")) / "video" / "nmnist_small" / "train.tar.gz"
    if not archive.is_file():
        pytest.skip("needs N-MNIST recordings in NEUROFED_DATA")
    with tarfile.open(archive) as tar:
        for _, member in zip(range(20), (m for m in tar if m.name.endswith(".bs2")), strict=False):
            write(tmp_path / "Train" / "0" / Path(member.name).name, tar.extractfile(member).read())
    source = load_splits(settings("nmnist", folder=tmp_path), 0)
    inputs = clip_inputs(source.train, range(20))
    assert source.train.dataset.skipped == []
    # A saccade moves a digit over the sensor: everywhere some pixels see it, and nowhere most.
    density = inputs[:, :, 1:].mean((0, 2, 3, 4))
    assert (density > 0.01).all()
    assert (density < 0.4).all()


def path_of(motion, frames=9, phase=0.1):
    return trace_motion(ALL_MOTIONS.index(motion), 0.4, (0.0, 0.0), phase, frames)


def test_the_second_tier_has_24_balanced_classes():
    tier = Actions(0, 4, 16)
    assert np.bincount(tier.labels(range(240))).tolist() == [10] * 24
    assert (tier.classes[0], tier.classes[13]) == ("012-left", "347-counter-clockwise")


def test_the_third_tier_has_42_balanced_classes():
    source = load_splits(settings("actions42", test_clips=420), 0)
    assert np.bincount(source.test.labels).tolist() == [10] * 42
    assert (source.classes[13], source.classes[-2]) == ("012-part", "568-meet")


@pytest.mark.parametrize("pair", range(7))
def test_motions_of_an_order_pair_are_each_other_played_backwards(pair):
    there, back = (path_of(ALL_MOTIONS[2 * pair + k]) for k in (0, 1))
    for name in ("x", "y", "scale"):
        np.testing.assert_allclose(getattr(there, name)[::-1], getattr(back, name), atol=1e-6)
    assert max(np.abs(getattr(there, n) - getattr(back, n)).max() for n in ("x", "y", "scale")) > 0.1


def test_motions_go_where_their_names_say():
    assert np.all(np.diff(path_of("left").x) < 0)
    assert np.all(np.diff(path_of("right").x) > 0)
    assert np.all(np.diff(path_of("up").y) < 0)
    assert np.all(np.diff(path_of("down").y) > 0)
    assert np.all(np.diff(path_of("in").scale) > 0)
    assert np.all(np.diff(path_of("out").scale) < 0)
    for motion, sign in (("clockwise", 1), ("counter-clockwise", -1)):
        path = path_of(motion)
        # From x to y, and rows grow downwards: a positive turn is clockwise on the screen.
        turn = path.x[:-1] * path.y[1:] - path.y[:-1] * path.x[1:]
        assert np.all(np.sign(turn) == sign)


def test_a_digit_is_drawn_where_its_pose_is_and_as_large():
    digit = np.ones((8, 8), dtype=np.float32)
    image = draw_digit(digit, trace_motion(MOTIONS.index("right"), 0.0, (0.125, 0.0), 0.0, 2), 16)[0]
    # A square of half the frame's side, two pixels to the right of the middle.
    np.testing.assert_allclose(image[5:11, 7:13], 1)
    assert image[:, :5].sum() == 0
    assert (image > 0).sum() <= 64 + 36


def test_clips_of_the_second_tier_depend_on_their_numbers_only():
    data = Actions(3, 4, 16)
    some = data.clips("train", [77, 5])
    np.testing.assert_array_equal(some, data.clips("train", range(78))[[77, 5]])
    assert some.shape == (2, 4, 16, 16)
    assert some.dtype == np.float32
    assert some.min() >= 0
    assert some.max() <= 1
    variants = [
        Actions(s, 4, 16).clips(split, [i], take).tobytes()
        for s, split, i, take in [(3, "train", 77, 0), (4, "train", 77, 0), (3, "test", 77, 0), (3, "train", 77, 1)]
    ]
    assert all(a != b for a, b in combinations(variants, 2))


def test_zigzags_turn_and_who_stops_goes_on():
    zigzag, halting = path_of("zigzag-right"), path_of("stop-and-go-right")
    assert np.all(np.diff(zigzag.x) > 0)
    assert np.sign(np.diff(zigzag.y)).tolist() == [-1, -1, 1, 1, -1, -1, 1, 1]
    np.testing.assert_allclose(np.diff(halting.x), [0.1, 0.1, 0, 0, 0, 0, 0.1, 0.1], atol=1e-6)


def test_two_digits_meet_or_part():
    rows = Actions(0, 9, 32, motions=ALL_MOTIONS)
    meet, part = (rows.clips("test", range(ALL_MOTIONS.index(name), 42 * 9, 42)) for name in ("meet", "part"))
    # Where they are apart, nothing is between them: the middle columns of the frame are dark.
    middle = [clips[:, :, :, 13:19].mean((0, 2, 3)) for clips in (meet, part)]
    assert middle[0][0] < middle[0][-1] / 2
    assert middle[1][-1] < middle[1][0] / 2


@pytest.mark.parametrize("memory_bytes", [100, 1 << 20])
def test_spooled_examples_come_back_from_disk_and_from_memory(memory_bytes):
    spool, examples = Spool(memory_bytes), np.random.default_rng(0).random((5, 2, 3, 4, 4)).astype(np.float16)
    for example in examples:
        spool.append(example)
        assert np.array_equal(spool[0], examples[0])
    assert np.array_equal([spool[n] for n in (4, 1, 2)], examples[[4, 1, 2]])


@pytest.mark.slow
@pytest.mark.parametrize("preset", ["fed-nmnist", "fed-dvs-gesture"])
def test_a_published_protocol_learns_its_recordings_from_their_events(tmp_path, preset):
    table = "class,startTime_usec,endTime_usec\n2,0,50\n11,50,101\n"
    folder = nmnist_folder(tmp_path) if preset == "fed-nmnist" else gesture_folder(tmp_path, table)
    task = WORKLOAD.prepare(settings(preset, folder=folder, width=0.05, frames=2), 0)
    model, batch, losses = task.build_model(), next(task.train_batches(0, 1, 1, 0)), []
    task.calibrate(model)
    optimizer = task.optimizer(model)
    batch.inputs[:, :, 0] = float("nan")  # the static stream
    for _ in range(15):
        optimizer.zero_grad()
        losses.append(task.loss(model(batch.inputs), batch.targets))
        losses[-1].backward()
        optimizer.step()
    assert losses[-1] < losses[0]
    assert set(task.evaluate(model)) == {"accuracy", "loss"}


@pytest.mark.slow
@pytest.mark.parametrize("name", ["vgg9", "vgg11", "sew_resnet18", "dvs_gesture", "nmnist"])
def test_a_published_network_is_the_backbone_of_both_streams(name):
    task = WORKLOAD.prepare(settings("tiny", model=name, width=0.05, size=34, test_clips=2, batch_size=2), 0)
    model, batch = task.build_model(), next(task.train_batches(0, 1, 1, 0))
    task.calibrate(model)
    optimizer = task.optimizer(model)
    for _ in range(2):  # the heads start with zeros, which pass no gradient on
        task.loss(model(batch.inputs), batch.targets).backward()
        optimizer.step()
    backbones = model.layers["backbones"]
    assert all(stream["conv1"].weight.grad.any() for stream in (backbones.static, backbones.motion))
    side = backbones.static.spec.map_size(34)
    assert backbones(batch.inputs).shape[3:] == (backbones.static.out_channels, side, side)
    assert task.evaluate(model)["host-macs/inference"] > 0
    assert task.samples(model)


@pytest.mark.parametrize(
    ("given", "text"),
    [
        ({"model": "vgg11"}, "'size': vgg11: expected an input of at least 32"),
        ({"model": "transformer"}, "needs workload.streams=motion"),
        ({"streams": "motion"}, "set workload.model"),
        ({"model": "vgg9", "neuron": "relu"}, "needs workload.model=conv3"),
    ],
)
def test_settings_that_do_not_go_with_the_model_are_named(given, text):
    with pytest.raises(ConfigError, match=text):
        WORKLOAD.prepare(settings("tiny", **given), 0).build_model()

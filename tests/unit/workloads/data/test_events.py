"""Event recordings: each format as its specification has it, sizes, clocks, and files that are damaged."""

import io
import struct
import zipfile

import numpy as np
import pytest
import support.events as write
from hypothesis import given, settings
from hypothesis import strategies as st
from support.common import need

from neurofed.errors import ConfigError, DataError
from workloads.readers.events import Sensor, common, prophesee, read_recording


def made(count=400, seed=0, columns=128, rows=128, last_us=300_000):
    """Events in the order of time, among them some of neighbours at one time."""
    rng = np.random.default_rng(seed)
    rows_of = []
    for time in np.sort(rng.integers(0, last_us, count)).tolist():
        x, y, on = (int(rng.integers(0, side)) for side in (columns - 20, rows, 2))
        run = rng.choice(20, int(rng.integers(3, 15)), replace=False) if rng.random() < 0.2 else [0]
        rows_of += [(time, x + int(n), y, on) for n in sorted(run)]
    return rows_of


def read(path, content, sensor=None):
    path.write_bytes(content)
    return read_recording(path, sensor)


def rows_of(recorded):
    events = recorded.events
    return list(zip(events.time_us.tolist(), events.x.tolist(), events.y.tolist(), events.on.tolist(), strict=True))


def grouped(events):
    """EVT 2.1 gives the events of one time in the order of its groups."""
    return sorted(events)


@pytest.fixture(params=[1 << 20, 7])
def _blocks(request, monkeypatch):
    """Camera's words in one block, and in very small ones."""
    monkeypatch.setattr(prophesee, "_BLOCK_WORDS", request.param)


@pytest.mark.usefixtures("_blocks")
@pytest.mark.parametrize("legacy", [False, True])
@pytest.mark.parametrize("version", [2, 21, 3])
def test_raw_files_are_read_event_by_event(tmp_path, version, legacy):
    events = made(columns=640, rows=480)
    got = read(tmp_path / "one.raw", write.raw(version, events, legacy=legacy and version == 21))
    assert got.sensor == (480, 640)
    assert grouped(rows_of(got)) == grouped(events)
    if version != 21:
        assert rows_of(got) == events


@pytest.mark.usefixtures("_blocks")
def test_evt3_clocks_begin_anew_every_17_seconds(tmp_path):
    events = [(time, 1, 2, 1) for time in range(5_000_000, 60_000_000, 1_000_003)]
    assert rows_of(read(tmp_path / "one.raw", write.raw(3, events))) == events


@pytest.mark.usefixtures("_blocks")
@pytest.mark.parametrize("version", [2, 21])
def test_evt2_clocks_begin_anew_every_five_hours(tmp_path, version):
    events = [(time, 1, 2, 1) for time in range(1 << 33, 1 << 36, 3_000_000_001)]
    assert rows_of(read(tmp_path / "one.raw", write.raw(version, events))) == events


def with_header(lines, version, events, legacy=False):
    body = write.raw(version, events, legacy=legacy).partition(b"% end\n")[2]
    return "".join(f"% {line}\n" for line in [*lines.split(","), "end"]).encode() + body


@pytest.mark.parametrize(
    ("lines", "version", "legacy", "sensor"),
    [
        ("plugin_name hal_plugin_gen3_fx3,system_ID 21,evt 2.0", 2, False, "640x480"),
        ("integrator_name Prophesee,system_ID 28", 2, False, "640x480"),
        ("system_ID 48", 3, False, "1280x720"),
        ("system_ID 39,evt 3.0", 3, False, "1280x720"),
        ("plugin_name hal_plugin_gen41_evk3,evt 3.0", 3, False, "1280x720"),
        ("integrator_name Other,system_ID 48,sensor_generation 3.1,evt 3.0", 3, False, "640x480"),
        ("format EVT21,endianness legacy,geometry 320x320", 21, True, "320x320"),
        ("format EVT21,system_ID 49", 21, True, "1280x720"),
        ("format EVT21,system_ID 49,endianness little", 21, False, "1280x720"),
        ("format EVT21,system_ID 64,sensor_name GenX320", 21, False, "320x320"),
    ],
)
def test_older_headers_name_only_the_camera(tmp_path, lines, version, legacy, sensor):
    events = made(40)
    got = read(tmp_path / "one.raw", with_header(lines, version, events, legacy))
    assert (grouped(rows_of(got)), str(got.sensor)) == (grouped(events), sensor)


def test_a_given_sensor_replaces_that_of_the_camera_if_the_events_fit(tmp_path):
    content = with_header("system_ID 21", 2, made(40))
    assert read(tmp_path / "one.raw", content, Sensor(128, 128)).sensor == (128, 128)
    assert read(tmp_path / "one.raw", content, Sensor(34, 34)).sensor == (480, 640)


@pytest.mark.parametrize("header", [b"% Version 1\n", b"% Data file containing TD events\n"])
def test_dat_files_of_version_1(tmp_path, header):
    events = made(columns=304, rows=240)
    body = b"".join(struct.pack("<II", time, on << 17 | y << 9 | x) for time, x, y, on in events)
    got = read(tmp_path / "one.dat", header + b"\0\x08" + body)
    assert (rows_of(got), got.sensor) == (events, (240, 304))


def evt3(*words):
    return b"% evt 3.0\n% geometry 640x480\n" + struct.pack(f"<{len(words)}H", *words)


def test_evt3_by_hand(tmp_path):
    unknown = (0x2005, 0x4FFF, 0x0003)  # no time yet
    words = (*unknown, 0x8001, 0x6002, 0x0007, 0x2805, 0xA000, 0x300A, 0x4005, 0x5081, 0x8002, 0x2006, 0x6003, 0x2006)
    assert rows_of(read(tmp_path / "one.raw", evt3(*words))) == [
        *((4096 + 2, 5, 7, True), (4096 + 2, 10, 7, False), (4096 + 2, 12, 7, False)),
        *((4096 + 2, 22, 7, False), (4096 + 2, 29, 7, False)),
        *((8192, 6, 7, False), (8192 + 3, 6, 7, False)),  # the low part of the time is 0 until it is told
    ]


def test_evt2_by_hand(tmp_path):
    head = b"% geometry 640x480\n% evt 2.0\n% end\n% "  # the data begin like a line
    words = struct.pack("<I", 8 << 28 | 3) + struct.pack("<I", 1 << 28 | 5 << 22 | 600 << 11 | 479)
    got = read(tmp_path / "one.raw", head + b"\0\0" + words)
    assert rows_of(got) == [(3 * 64 + 5, 600, 479, True)]


def test_dat_files(tmp_path):
    events = made(columns=304, rows=240)
    got = read(tmp_path / "one.dat", write.dat(events))
    assert rows_of(got) == events
    assert got.sensor == (240, 304)
    late = [(2**32 - 5, 1, 1, 0), (3, 2, 2, 1)]
    assert read(tmp_path / "one.dat", write.dat(late)).events.time_us.tolist() == [2**32 - 5, 2**32 + 3]


@pytest.mark.parametrize(
    ("chip", "sides", "other"),
    [
        ("ch.unizh.ini.jaer.chip.retina.DVS128", (128, 128), (0x8000, 0x80000000)),
        ("eu.seebetter.ini.chips.davis.DAVIS240C", (240, 180), (0x400, 0x80000000)),
        ("eu.seebetter.ini.chips.davis.Davis346blue", (346, 260), (0x23000400,)),
        ("ch.unizh.ini.jaer.chip.retina.DVS640", (640, 480), (0x80000000,)),
        ("eu.seebetter.ini.chips.davis.Davis640", (640, 480), (0x400,)),
    ],
)
def test_aedat2_files_are_turned_upright(tmp_path, chip, sides, other):
    events = made(columns=sides[0], rows=sides[1])
    got = read(tmp_path / "one.aedat", write.aedat2(events, chip, sides, other))
    assert rows_of(got) == events
    assert got.sensor == sides[::-1]
    without_camera = write.aedat2(events, chip, sides, other).replace(f"# AEChip: {chip}\r\n".encode(), b"")
    assert rows_of(read(tmp_path / "v2e.aedat", without_camera, got.sensor)) == events


def test_aedat2_with_the_bits_of_another_camera_is_refused(tmp_path):
    content = write.aedat2(made(columns=640, rows=480), "DVS640", (640, 480))
    for camera in (b"Davis346", b"Davis640", b"Cochlea"):
        with pytest.raises(DataError, match="no rows where a DAVIS"):
            read(tmp_path / "one.aedat", content.replace(b"DVS640", camera), Sensor(720, 1280))


def test_aedat2_by_hand(tmp_path):
    content = b"#!AER-DAT2.0\r\n" + bytes([0, 0, 0x01, 0x04, 0, 0, 1, 0])
    got = read(tmp_path / "one.aedat", content, Sensor(128, 128))
    assert rows_of(got) == [(256, 127 - 2, 127 - 1, True)]


def test_aedat3_files(tmp_path):
    events = made(columns=346, rows=260)
    got = read(tmp_path / "one.aedat", write.aedat3(events, "DAVIS346"))
    assert (rows_of(got), got.sensor) == (events, (260, 346))
    with pytest.raises(DataError, match="with 'Format: SerializedTS' is not supported"):
        read(tmp_path / "one.aedat", write.aedat3(events, form="SerializedTS"))


@pytest.mark.slow
def test_aedat4_files(tmp_path):
    need("aedat", "events")
    events = made(columns=346, rows=260)
    content = write.aedat4(events)
    got = read(tmp_path / "one.aedat4", content)
    assert (rows_of(got), got.sensor) == (events, (260, 346))
    with pytest.raises(DataError, match=r"one\.aedat4: cannot be read as AEDAT 4: .*failed to fill whole buffer"):
        read(tmp_path / "one.aedat4", content[:-9])
    # The decoder ends its process when it is to tell of a text that is none.
    with pytest.raises(DataError, match=r"one\.aedat4: cannot be read as AEDAT 4"):
        read(tmp_path / "one.aedat4", content.replace(b"</node></dv>", b"</n\xc1de></dv>"))


def nmnist(events):
    return b"".join((x << 32 | y << 24 | on << 23 | time).to_bytes(5, "big") for time, x, y, on in events)


def test_nmnist_files_may_have_a_larger_sensor(tmp_path):
    small, large = [(10, 33, 33, 1)], [(10, 230, 170, 1)]
    assert read(tmp_path / "one.bin", nmnist(small)).sensor == (34, 34)
    assert rows_of(read(tmp_path / "one.bs2", nmnist(large), Sensor(180, 240))) == large
    with pytest.raises(DataError, match="expected a column below 34, got 230"):
        read(tmp_path / "one.bin", nmnist(large))


def saved(save, *args, **kwargs):
    stream = io.BytesIO()
    save(stream, *args, **kwargs)
    return stream.getvalue()


def arrays(events):
    t, x, y, p = np.array(events).T
    fields = np.zeros(len(t), [("x", "<u2"), ("y", "<u2"), ("polarity", "?"), ("timestamp", "<i8")])
    fields["x"], fields["y"], fields["polarity"], fields["timestamp"] = x, y, p, t
    return {
        "fields.npy": saved(np.save, fields),
        "columns.npy": saved(np.save, np.array(events, np.float64)),
        "fields.npz": saved(np.savez_compressed, fields),
        "named.npz": saved(np.savez, t=t / 1e6, x=x.astype("u1"), y=y, p=2 * p - 1),
    }


@pytest.mark.parametrize("name", ["fields.npy", "columns.npy", "fields.npz", "named.npz"])
def test_arrays(tmp_path, name):
    events = made()
    assert rows_of(read(tmp_path / name, arrays(events)[name], Sensor(128, 128))) == events
    with pytest.raises(DataError, match=r"does not contain the size of the sensor: set workload\.sensor"):
        read_recording(tmp_path / name)


@pytest.mark.parametrize("last_us", [100, 300_000])
@pytest.mark.parametrize("order", ["txyp", "xytp", "xypt"])
def test_the_order_of_four_columns_is_recognised(tmp_path, order, last_us):
    events = made(last_us=last_us)
    table = np.array(events)[:, ["txyp".index(name) for name in order]]
    assert rows_of(read(tmp_path / "one.npy", saved(np.save, table), Sensor(128, 128))) == events


def test_events_in_any_order_keep_their_columns_and_times(tmp_path):
    events = np.random.default_rng(0).permutation(made(last_us=2**32 - 1)).astype("<u4")
    assert rows_of(read(tmp_path / "one.npy", saved(np.save, events), Sensor(128, 128))) == [
        *map(tuple, events.tolist())
    ]


@pytest.mark.parametrize(("kind", "restart"), [("<u4", 2**32), ("<i4", 2**31)])
def test_times_of_32_bits_restart(tmp_path, kind, restart):
    events = [(restart + step, 1, 2, 1) for step in (-9, -1, 3)]
    content = saved(np.save, np.array(events).astype(kind))
    assert rows_of(read(tmp_path / "one.npy", content, Sensor(8, 8))) == events


def test_prophesees_compression_is_named(tmp_path):
    h5py = pytest.importorskip("h5py", reason="needs h5py")
    with h5py.File(tmp_path / "one.h5", "w") as file:
        file.create_dataset("CD/events", (9, 4), "i4", compression=0x8ECF, allow_unknown_filter=True)
    with pytest.raises(DataError, match="compression ECF: use the RAW or DAT file"):
        read_recording(tmp_path / "one.h5")


@pytest.mark.parametrize("layout", ["CD/events", "events", "group"])
def test_hdf5_files(tmp_path, layout):
    h5py = pytest.importorskip("h5py", reason="needs h5py")
    events = made(columns=640, rows=480)
    with h5py.File(tmp_path / "one.h5", "w") as file:
        if layout == "group":
            for name, column in zip("txyp", np.array(events).T, strict=True):
                file[f"events/{name}"] = column
        else:
            file[layout] = np.array(events, np.uint32)
            file.attrs["geometry"] = "640x480"
    got = read_recording(tmp_path / "one.h5", Sensor(480, 640) if layout == "group" else None)
    assert (rows_of(got), got.sensor) == (events, (480, 640))


@pytest.mark.parametrize(
    ("array", "says"),
    [
        (np.zeros((3, 5)), r"expected four columns t, x, y, p, got the shape \(3, 5\)"),
        (np.zeros(3, [("t", "i4"), ("x", "i4")]), "t, x, y and p is missing; the file has t, x"),
        (np.array([[1, 2, 3, 4]]), "expected p to be 0 or -1 for OFF and 1 for ON, got 4 to 4"),
        (np.array([[1, 2.5, 3, 1]]), "expected whole numbers for x, got fractions"),
        (np.array([[np.nan, 2, 3, 1]]), "t has values that are NaN"),
        (np.array([["a", "b", "c", "d"]]), "numbers for t, got the shape"),
        (np.array([{}], object), "cannot be read as an array of events: Array can't be memory-mapped"),
        (np.zeros((0, 4)), "the recording has no events"),
        (np.array([[1, 128, 3, 1]] * 9), "9 of 9 events are outside the sensor of 128x128 pixels"),
    ],
)
def test_arrays_that_are_no_events_are_named(tmp_path, array, says):
    with pytest.raises(DataError, match=says) as caught:
        read(tmp_path / "one.npy", saved(np.save, array), Sensor(128, 128))
    assert str(tmp_path / "one.npy") in str(caught.value)


def test_few_events_outside_of_the_sensor_are_left_out(tmp_path):
    events = [(n, n % 640, n % 480, 1) for n in range(300)]
    got = read(tmp_path / "one.raw", write.raw(2, [*events, (400, 1, 500, 1), (401, 700, 1, 1)]))
    assert rows_of(got) == events


@pytest.mark.parametrize(
    ("name", "content", "says"),
    [
        ("a.raw", write.raw(3, [(1, 2, 3, 1)])[:-1], "7 bytes after the header are not whole words of 2 bytes"),
        ("a.raw", write.raw(2, [(1, 2, 3, 1)])[:-2], "6 bytes after the header are not whole words of 4 bytes"),
        ("a.raw", write.raw(2, [(1, 2, 3, 1)], geometry=False), "does not contain the size of the sensor"),
        ("a.raw", b"% format HISTO3D;height=1;width=1\n% end\n1234", "the encoding 'HISTO3D"),
        ("a.raw", b"% evt 4.0\n1234", "the encoding '4.0' is not supported"),
        ("a.raw", evt3(0x2001), "the recording has no events"),
        ("a.dat", b"% Version 2\n\x0e\x08", "got type 14 and 8 bytes"),
        ("a.dat", b"% Version 2\n", "got type 255 and 255 bytes"),
        ("a.aedat", b"#!AER-DAT2.0\r\n12345678", "the camera '' is not a DVS128, DVS640 or DAVIS"),
        ("a.aedat", write.aedat2([(1, 2, 3, 1)])[:-1], "7 bytes after the header are not whole words of 8 bytes"),
        ("a.aedat", b"#!AER-DAT1.0\r\n", "not a known event recording: the file begins with b'#!AER-DAT1.0"),
        ("a.npy", b"\x93NUMPY\x01\x00\x10", "cannot be read as an array of events"),
        ("a.npz", b"PK\x03\x04junk", "cannot be read as arrays of events"),
        ("a.h5", b"\x89HDF\r\n\x1a\njunk", "cannot be read as events in HDF5"),
        ("a.bin", b"", "empty or cut off: 0 bytes"),
        ("a.raw", b"", "the file begins with b''"),
    ],
)
def test_a_damaged_file_is_named(tmp_path, name, content, says):
    if name == "a.h5":
        pytest.importorskip("h5py", reason="needs h5py")
    with pytest.raises(DataError, match=says) as caught:
        read(tmp_path / name, content)
    assert str(tmp_path / name) in str(caught.value)


def test_sizes_are_bounded(tmp_path, monkeypatch):
    events = [(n, 1, 1, 1) for n in range(100)]
    packed = saved(np.savez_compressed, np.zeros((4000, 4)))
    monkeypatch.setattr(common, "MAX_EVENTS", 99)
    with pytest.raises(DataError, match="has more than 99 events"):
        read(tmp_path / "one.raw", write.raw(2, events))
    monkeypatch.setattr(common, "MAX_BYTES", 2000)
    assert len(packed) < 2000
    with pytest.raises(DataError, match="expected at most 2000 bytes, got 128"):
        read(tmp_path / "one.npz", packed)
    with pytest.raises(DataError, match="expected at most 2000 bytes, got 2001"):
        read(tmp_path / "one.bin", bytes(2001))


def test_an_array_that_claims_to_be_huge_takes_no_memory(tmp_path):
    head = saved(np.lib.format.write_array_header_1_0, {"descr": "<f8", "fortran_order": False, "shape": (1 << 40, 4)})
    with pytest.raises(DataError, match="cannot be read as an array of events"):
        read(tmp_path / "one.npy", head)
    with zipfile.ZipFile(tmp_path / "one.npz", "w") as packed:
        packed.writestr("arr_0.npy", head)
    with pytest.raises(DataError, match="cannot be read as arrays of events"):
        read_recording(tmp_path / "one.npz")


@pytest.mark.parametrize("text", ["", "640", "640x", "0x480", "99999x1", "-1x5"])
def test_a_sensor_is_columns_and_rows(text):
    assert Sensor.parse(" 640x480 ") == Sensor(rows=480, columns=640)
    with pytest.raises(ConfigError, match="such as 640x480"):
        Sensor.parse(text)


EVENTS = made(20)
FILES = {
    "one.raw": write.raw(2, EVENTS),
    "two.raw": write.raw(21, EVENTS),
    "three.raw": write.raw(3, EVENTS),
    "one.dat": write.dat(EVENTS),
    "two.aedat": write.aedat2(EVENTS),
    "three.aedat": write.aedat3(EVENTS),
    **arrays(EVENTS),
}


@pytest.mark.slow
@settings(max_examples=150, deadline=None)
@given(st.sampled_from(sorted(FILES)), st.integers(0, 1000), st.binary(max_size=6), st.integers(0, 6))
def test_whatever_is_damaged_gives_events_on_the_sensor_or_a_data_error(tmp_path_factory, name, at, put, lost):
    content = FILES[name]
    at %= len(content)
    path = tmp_path_factory.getbasetemp() / name
    try:
        events, sensor = read(path, content[:at] + put + content[at + lost :], Sensor(128, 128))
    except DataError as error:
        assert str(path) in str(error)  # noqa: PT017
        return
    assert len(events.x)
    assert events.x.min() >= 0
    assert events.x.max() < sensor.columns
    assert events.y.min() >= 0
    assert events.y.max() < sensor.rows

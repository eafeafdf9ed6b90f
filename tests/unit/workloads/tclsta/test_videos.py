"""Video clips in the field's layouts: lists, groups, decoding, flow, the cache, and clips that are broken."""

import os
import shutil
from pathlib import Path

import numpy as np
import pytest
import torch
from hypothesis import given
from hypothesis import strategies as st
from support.common import clip_inputs, need

from neuro_engine.chip import Chip
from neuro_engine.core_group import CoreGroup
from neurofed.errors import ConfigError, DataError
from workloads.partition import by_group
from workloads.tclsta import WORKLOAD
from workloads.tclsta.data.datasets import load_splits
from workloads.tclsta.data.videos import list_clips, parse_hmdb_group, parse_ucf_group

CLIPS = Path(os.environ.get("NEUROFED_DATA", "../shared/data")) / "video" / "ucf101_clips"


def touch(folder, *names):
    for name in names:
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).touch()


def found(data, folder, split, number=1):
    classes, clips = list_clips(data, folder, split, number)
    return [(classes[clip.label], clip.path.name, clip.group) for clip in clips]


def test_ucf101_follows_its_lists(tmp_path):
    touch(
        tmp_path, "UCF-101/Dive/v_Dive_g01_c01.avi", "UCF-101/Dive/v_Dive_g02_c01.avi", "UCF-101/Bow/v_Bow_g01_c01.avi"
    )
    lists = tmp_path / "ucfTrainTestlist"
    lists.mkdir()
    (lists / "trainlist02.txt").write_text("Dive/v_Dive_g01_c01.avi 2\nBow/v_Bow_g01_c01.avi 1\n")
    (lists / "testlist02.txt").write_text("Dive/v_Dive_g02_c01.avi\n\n")
    train = [("Dive", "v_Dive_g01_c01.avi", "Dive/g01"), ("Bow", "v_Bow_g01_c01.avi", "Bow/g01")]
    assert found("ucf101", tmp_path, "train", 2) == train
    assert found("ucf101", tmp_path, "test", 2) == [("Dive", "v_Dive_g02_c01.avi", "Dive/g02")]
    with pytest.raises(ConfigError, match=r"trainlist01\.txt"):
        list_clips("ucf101", tmp_path, "train", 1)
    (lists / "trainlist02.txt").write_text("../Dive/v_Dive_g01_c01.avi 2\n")
    with pytest.raises(DataError, match="in the folder of a class"):
        list_clips("ucf101", tmp_path, "train", 2)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize(
    "line",
    [
        "Ice Dancing/v_Ice Dancing_g01_c01.avi 44\n",
        "Ice Dancing\\v_Ice Dancing_g01_c01.avi 44\r\n",
        "Ice Dancing/v_Ice Dancing_g01_c01.avi",
        '"Ice Dancing/v_Ice Dancing_g01_c01.avi",44,\n,,\n',
    ],
    ids=["plain", "Windows", "test list", "spreadsheet"],
)
def test_a_list_of_ucf101_however_it_was_saved(tmp_path, line, encoding):
    touch(tmp_path, "Ice Dancing/v_Ice Dancing_g01_c01.avi", "ucfTrainTestlist/trainlist01.txt")
    (tmp_path / "ucfTrainTestlist" / "trainlist01.txt").write_bytes(line.encode(encoding))
    expected = [("Ice Dancing", "v_Ice Dancing_g01_c01.avi", "Ice Dancing/g01")]
    assert found("ucf101", tmp_path, "train") == expected


@pytest.mark.parametrize(
    "line", ["Dive/clip.avi 1", "video,class", "Swim/v_Swim_g01_c01.avi 2", "Dive\\..\\v_a_g1_c1.avi"]
)
def test_a_line_that_names_no_clip_is_told_with_its_list(tmp_path, line):
    touch(tmp_path, "Dive/v_Dive_g01_c01.avi", "ucfTrainTestlist/trainlist01.txt")
    (tmp_path / "ucfTrainTestlist" / "trainlist01.txt").write_text(f"Dive/v_Dive_g01_c01.avi 1\n\n{line}\n")
    with pytest.raises(DataError, match=r"trainlist01\.txt, line 3: (expected|the clip is in)"):
        list_clips("ucf101", tmp_path, "train", 1)


def test_ucf50_leaves_one_group_out(tmp_path):
    touch(tmp_path, *(f"{name}/v_{name}_g{g:02}_c01.avi" for name in ("Dive", "Bow") for g in (1, 2, 12)))
    assert [group for *_, group in found("ucf50", tmp_path, "test", 2)] == ["Bow/g02", "Dive/g02"]
    assert len(found("ucf50", tmp_path, "train", 2)) == 4
    with pytest.raises(ConfigError, match=r"has no test clips for split 7 of ucf50"):
        list_clips("ucf50", tmp_path, "test", 7)


def test_strays_beside_clips_are_left_out_counted_and_named_once(tmp_path, caplog):
    touch(tmp_path, "Dive/v_Dive_g01_c01.AVI", "Dive/v_Dive_g02_c01.mov", "Dive/._v_Dive_g01_c01.AVI", "Dive/.DS_Store")
    touch(tmp_path, "Dive/holiday.avi", "__MACOSX/._x.avi", ".Trashes/v_Dive_g01_c02.avi", "lists/classInd.txt")
    for _ in range(2):
        assert found("ucf50", tmp_path, "test", 1) == [("Dive", "v_Dive_g01_c01.AVI", "Dive/g01")]
    assert [record.getMessage() for record in caplog.records] == [
        f"{tmp_path / 'Dive'}: left out 2 of 5 files: .DS_Store, ._v_Dive_g01_c01.AVI",
        f"{tmp_path}: left out 1 clips whose names are not v_CLASS_gNN_cNN: holiday.avi",
    ]


def test_a_listed_clip_may_have_another_ending(tmp_path):
    touch(tmp_path, "UCF-101/Dive/v_Dive_g01_c01.AVI", "UCF-101/Dive/v_Dive_g02_c01.mp4", "vault/abc_01_02.MP4")
    touch(tmp_path, "ucfTrainTestlist/trainlist01.txt", "train_test_split/test/vault.txt")
    (tmp_path / "ucfTrainTestlist" / "trainlist01.txt").write_text(
        "Dive/v_Dive_g01_c01.avi 1\nDive/v_Dive_g02_c01.avi 1"
    )
    (tmp_path / "train_test_split" / "test" / "vault.txt").write_text("abc_01_02")
    assert [name for _, name, _ in found("ucf101", tmp_path, "train")] == ["v_Dive_g01_c01.AVI", "v_Dive_g02_c01.mp4"]
    assert found("olympic", tmp_path, "test") == [("vault", "abc_01_02.MP4", "abc")]


def test_hmdb51_takes_the_flags_of_its_lists(tmp_path):
    names = [f"Film{n}_wave_f_cm_np1_fr_med_{n}.avi" for n in range(3)]
    touch(tmp_path, *(f"wave/{name}" for name in names))
    lists = tmp_path / "testTrainMulti_7030_splits"
    lists.mkdir()
    (lists / "wave_test_split1.txt").write_text("".join(f"{name} {n} \n" for n, name in enumerate(names)))
    assert found("hmdb51", tmp_path, "train") == [("wave", names[1], "Film1_wave")]
    assert found("hmdb51", tmp_path, "test") == [("wave", names[2], "Film2_wave")]
    (lists / "wave_test_split1.txt").write_text("".join(f"{name}\t{n}\n" for n, name in enumerate(names)), "utf-16")
    assert found("hmdb51", tmp_path, "train") == [("wave", names[1], "Film1_wave")]
    (lists / "wave_test_split1.txt").write_text(f"{names[0]} train\n")
    with pytest.raises(DataError, match=r"wave_test_split1\.txt, line 1: expected NAME\.avi and 0, 1 or 2"):
        found("hmdb51", tmp_path, "train")


def test_olympic_sports_has_a_list_for_each_class(tmp_path):
    touch(tmp_path, "vault/abc_01_02.avi", "vault/xyz_03_04.avi")
    for split, name in (("train", "abc_01_02"), ("test", "xyz_03_04.seq")):
        touch(tmp_path, f"train_test_split/{split}/vault.txt")
        (tmp_path / "train_test_split" / split / "vault.txt").write_text(f"{name}\n")
    assert found("olympic", tmp_path, "train") == [("vault", "abc_01_02.avi", "abc")]
    assert found("olympic", tmp_path, "test") == [("vault", "xyz_03_04.avi", "xyz")]


def test_groups_are_scenes_of_a_class():
    assert parse_ucf_group("v_HandstandPushups_g25_c07") == "HandstandPushups/g25"
    assert parse_hmdb_group("A_Film_brush_hair_u_nm_np2_le_goo_9") == "A_Film_brush_hair"
    with pytest.raises(DataError, match="v_CLASS_gNN_cNN"):
        parse_ucf_group("clip")


@pytest.mark.slow
@given(st.lists(st.sampled_from("abcdefgh"), min_size=8, max_size=60), st.integers(1, 3), st.integers(0, 9))
def test_no_group_is_in_two_parts_and_no_clip_is_lost(groups, parts, seed):
    groups = [*groups, *"abc"]
    divided = by_group(groups, parts, np.random.default_rng(seed))
    assert sorted(np.concatenate(divided).tolist()) == list(range(len(groups)))
    held = [{groups[n] for n in part} for part in divided]
    assert all(held)
    assert sum(map(len, held)) == len(set(groups))
    with pytest.raises(ConfigError, match="at most"):
        by_group(groups, len(set(groups)) + 1, np.random.default_rng(seed))


@pytest.mark.slow
@pytest.mark.parametrize("method", ["dis", "farneback", "tvl1"])
def test_flow_of_a_moved_picture_is_its_movement(method):
    need("cv2", "video")
    from workloads.readers.clips.pairs import compute_flow

    noise = np.random.default_rng(0).random((13, 13))
    import cv2

    large = cv2.resize((255 * noise).astype(np.uint8), (104, 104), interpolation=cv2.INTER_CUBIC)
    moved = compute_flow(large[4:100, 4:100], large[3:99, 2:98], method)[:, 24:72, 24:72]
    assert np.median(moved[0]) == pytest.approx(2.0, abs=0.25)
    assert np.median(moved[1]) == pytest.approx(1.0, abs=0.25)


@pytest.fixture
def layout(tmp_path):
    """Real clips in UCF101's layout, among them two that are broken."""
    need("av", "video")
    need("cv2", "video")
    if not CLIPS.is_dir():
        pytest.skip("needs the clips in NEUROFED_DATA")
    lists = {"train": [], "test": []}
    for name in ("BenchPress", "Diving"):
        (tmp_path / name).mkdir()
        for take, split in ((1, "train"), (2, "train"), (3, "test")):
            file = f"v_{name}_g01_c{take:02}.avi"
            shutil.copyfile(CLIPS / name / file, tmp_path / name / file)
            lists[split].append(f"{name}/{file}")
    (tmp_path / "Diving" / "v_Diving_g02_c01.avi").write_bytes(b"")
    (tmp_path / "Diving" / "v_Diving_g02_c02.avi").write_bytes(b"no video at all" * 99)
    lists["train"] += ["Diving/v_Diving_g02_c01.avi", "Diving/v_Diving_g02_c02.avi"]
    (tmp_path / "ucfTrainTestlist").mkdir()
    for split, names in lists.items():
        (tmp_path / "ucfTrainTestlist" / f"{split}list01.txt").write_text("\n".join(names))
    return tmp_path


def settings(layout, **overrides):
    given = {"folder": str(layout), "frames": "3", "size": "16", "channels": "2", "hidden": "4", "batch_size": "2"}
    return WORKLOAD.settings("ucf101", given | overrides)


@pytest.mark.slow
def test_real_clips_are_decoded_trained_on_and_classified(layout, tmp_path):
    cache = tmp_path / "kept"
    task = WORKLOAD.prepare(settings(layout, cache=str(cache)), 0)
    assert task.classes == ("BenchPress", "Diving")
    assert task.partition_sizes(2) == [2, 2]
    assert [path.name for path in task.data.train.dataset.skipped] == ["v_Diving_g02_c01.avi", "v_Diving_g02_c02.avi"]
    model = task.build_model()
    task.calibrate(model)
    group = CoreGroup(model, Chip.load("core20_28nm"), precision=task.precision)
    before = [p.clone() for p in model.parameters()]
    batches = list(task.train_batches(0, 2, 1, 0))
    for batch in batches:
        assert batch.inputs.shape == (3, 2, 3, 16, 16)
        assert batch.inputs[:, :, 0].min() >= 0
        assert (batch.inputs[:, :, 1:] < 0).any(), "flow has a direction"
        group.train_step(batch.inputs, batch.targets, task.loss, task.optimizer(model))
    assert any(not torch.equal(a, b) for a, b in zip(before, model.parameters(), strict=True))
    assert 0 <= task.evaluate(model)["accuracy"] <= 1
    assert len(task.samples(model)) == 4, "a clip of each class, the confusion matrix, the weights of fusion"
    assert len(list(cache.glob("*.npy"))) == 6


@pytest.mark.slow
def test_the_cache_gives_the_same_and_a_damaged_one_is_made_anew(layout, tmp_path):
    cache = tmp_path / "kept"
    given = settings(layout, cache=str(cache), motion="events")
    first = clip_inputs(load_splits(given, 0).test, [0, 1])
    assert set(np.unique(first[:, :, 1:])) <= {0.0, 1.0}
    for path in cache.glob("*.npy"):
        path.write_bytes(path.read_bytes()[:-50])
    assert np.array_equal(clip_inputs(load_splits(given, 0).test, [0, 1]), first)
    assert np.array_equal(clip_inputs(load_splits(settings(layout, motion="events"), 0).test, [0, 1]), first)


def test_one_camera_is_one_group():
    task = WORKLOAD.prepare(WORKLOAD.settings("tiny", {"partition": "group"}), 0)
    with pytest.raises(ConfigError, match="at most 1 workers"):
        task.partition_sizes(2)

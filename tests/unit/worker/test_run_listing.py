"""A run keeps the reading rules that it began with."""

from dataclasses import replace

import pytest

from neurofed.errors import PrivateError
from neurofed.options.reading_rules import NEWEST_RULES, ReadingRules
from worker.data.offers import FolderWatch
from worker.data.own_data import OwnFolder
from worker.state import StateStore
from workloads.data.private.held_out import is_held_out
from workloads.data.private.listing import Layout
from workloads.video_captioning.datasets import read_own_captions

CAPTIONED = Layout(("clips",), by_class=False, captioned=True)
CLIPS = [f"v{number}.mp4" for number in range(12)]
BY_NAME = {clip for clip in CLIPS if is_held_out(clip.removesuffix(".mp4"))}
COLUMNS = {"split": ["test"] * 12 + ["train"] * 12, "group": sorted("abcdef" * 4), "subject": ["dog", "man"] * 12}


def write(root, title, cells, name="captions.csv"):
    (root / "data").mkdir()
    for clip in CLIPS:
        (root / "data" / clip).write_text(clip)
    rows = [f"{CLIPS[number // 2]},a dog runs,{cell}" for number, cell in enumerate(cells)]
    (root / "data" / name).write_text("\n".join([f"file,caption,{title}", *rows]))


def load(root, round_number, rules, run="run", initial=""):
    folder = OwnFolder("own", {"data-own": str(root / "data")})
    return folder.load_round(CAPTIONED, StateStore(root / "state"), run, round_number, initial, rules=rules)


def store_as_released(root, rules):
    """Versions 0.6 and 0.7 did not record their rules."""
    own = load(root, 1, rules)
    store = StateStore(root / "state")
    state = store.load("run", "data-own", 2)
    store.save("run", "data-own", replace(state, facts={k: v for k, v in state.facts.items() if k != "rules"}))
    return own


@pytest.mark.parametrize("title", COLUMNS)
@pytest.mark.parametrize("stated", [ReadingRules.V0_6, ReadingRules.V0_7], ids=["run of 0.6", "aggregator of 0.7"])
def test_a_worker_that_began_with_0_6_ignores_further_columns(tmp_path, title, stated):
    write(tmp_path, title, COLUMNS[title])
    before = store_as_released(tmp_path, ReadingRules.V0_6)
    assert {example.path for example in before.test} == BY_NAME
    watch = FolderWatch({"own": tmp_path / "data"}, state=tmp_path / "state")
    watch.look()
    assert watch.offers[0].examples == len(CLIPS)
    for round_number in (1, 2, 3):
        own = load(tmp_path, round_number, stated)
        assert (own.train, own.test) == (before.train, before.test)
        assert read_own_captions(own).keys() == set(CLIPS)


@pytest.mark.parametrize("stated", [ReadingRules.V0_6, ReadingRules.V0_7])
def test_a_worker_that_began_with_0_7_keeps_its_test_clips(tmp_path, stated):
    write(tmp_path, "split", COLUMNS["split"])
    store_as_released(tmp_path, ReadingRules.V0_7)
    assert [example.path for example in load(tmp_path, 2, stated).test] == CLIPS[:6]


def test_only_a_new_run_gets_the_stated_column(tmp_path):
    write(tmp_path, "german", ["ein Hund rennt"] * 24)
    (tmp_path / "data/neurofed-data.toml").write_text('label = "german"')
    store_as_released(tmp_path, ReadingRules.V0_7)
    rounds = load(tmp_path, 2, ReadingRules.V0_7), *(load(tmp_path, n, NEWEST_RULES, "new", "run") for n in (1, 2))
    assert [read_own_captions(own)["v0.mp4"][0][1] for own in rounds] == ["dog", "hund", "hund"]


def test_a_new_worker_joins_an_old_run_with_a_table_that_the_old_rules_miss(tmp_path):
    write(tmp_path, "split", COLUMNS["split"], "captions.txt")
    assert read_own_captions(load(tmp_path, 3, ReadingRules.V0_6)).keys() == set(CLIPS)


def test_unknown_rules_are_refused_only_beside_a_table(tmp_path):
    write(tmp_path, "split", COLUMNS["split"])
    with pytest.raises(PrivateError, match="newer rules than this worker"):
        load(tmp_path, 1, NEWEST_RULES + 1)
    (tmp_path / "data/captions.csv").unlink()
    assert load(tmp_path, 1, NEWEST_RULES + 1).train


def test_an_aggregator_cannot_dissolve_the_groups_of_differential_privacy(tmp_path):
    write(tmp_path, "group", COLUMNS["group"])
    folder = OwnFolder("own", {"data-own": str(tmp_path / "data")})
    for _ in range(2):
        own, _ = folder.load_units(CAPTIONED, StateStore(tmp_path / "state"), "run", ReadingRules.V0_4)
        assert len({example.unit for example in own.train}) == 6

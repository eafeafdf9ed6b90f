"""Folders have the examples, labels, splits and groups of version 0.9.0. Groups decide what epsilon covers."""

import pytest
from support.recorded_folders import REFUSED, describe_case, load_cases, write_case

from workloads.data.private import formats

NOW_REFUSED = {
    *(108, 109, 110, 111, 112, 113, 341, 347),  # times that were not read, so that a moment labelled its whole video
    *(115, 116),  # a file of time ranges that cannot be read
    120,  # 1.05 for 1:05
    *(122, 339),  # a timeline of Label Studio without its rate
    *(142, 144),  # seconds in a folder that has only some of the frames
    174,  # a list of classes in one cell
    286,  # an empty cell in a column of splits
    330,  # Something-Something's column `label`, which does not have the classes
}
"""The lines of the folders that 0.9.0 has misread with a warning."""
NOW_IN_TRACKS = {303, 332}
"""The lines of the folders whose frames were held out one by one."""


@pytest.fixture(scope="module")
def cases(tmp_path_factory):
    root = tmp_path_factory.mktemp("listings")
    return {line: (write_case(root / str(line), case), case) for line, case in enumerate(load_cases(), 1)}


def drop_sides(rows):
    """Paths, labels, groups and units of privacy."""
    return [[*cells[:2], *cells[4:]] for cells in (row.split("|") for row in rows)]


@pytest.mark.slow
def test_each_folder_has_its_recorded_listing(cases):
    for line, (folder, case) in cases.items():
        found = describe_case(folder, case)
        if line in NOW_IN_TRACKS:
            assert drop_sides(found) == drop_sides(case["listing"])
            assert all(row.split("|")[3] == row.split("|")[4] for row in found)
        else:
            assert found == (REFUSED if line in NOW_REFUSED else case["listing"]), (line, case["name"])


@pytest.mark.drill
@pytest.mark.parametrize("removed", formats.load_formats(), ids=lambda one: one.name)
def test_without_one_format_all_other_folders_are_read_alike(cases, monkeypatch, removed):
    others = tuple(one for one in formats.load_formats() if one is not removed)
    matched = []

    def watch(test):
        def call(*arguments):
            matched.append(True)  # it may raise an error
            matched[-1] = test(*arguments)
            return matched[-1]

        return call

    tests = {name: watch(getattr(removed, name)) for name in ("matches", "states_class") if hasattr(removed, name)}
    changed = 0
    for line, (folder, case) in cases.items():
        matched.clear()
        monkeypatch.setattr(formats, "load_formats", lambda: (*others, removed._replace(**tests)))
        before = describe_case(folder, case)
        is_its_own = any(matched)
        monkeypatch.setattr(formats, "load_formats", lambda: others)
        is_changed = describe_case(folder, case) != before
        assert is_its_own or not is_changed, line
        changed += is_its_own
    assert changed

"""Folders have the examples, labels, splits and groups of version 0.9.0. Groups decide what epsilon covers."""

import pytest
from support.formats import case_of
from support.recorded_folders import REFUSED, describe_case, load_cases, write_case

NOW_REFUSED = {
    *(108, 109, 110, 111, 112, 113, 341, 347),  # times that were not read, so that a moment labelled its whole video
    *(115, 116),  # a file of time ranges that cannot be read
    120,  # 1.05 for 1:05
    *(122, 339),  # a timeline of Label Studio without its rate
    *(142, 144),  # seconds in a folder that has only some of the frames
    166,  # a table of labels with unknown titles, which gave no class
    174,  # a list of classes in one cell
    286,  # an empty cell in a column of splits
    330,  # Something-Something's column `label`, which does not have the classes
}
"""The lines of the folders that 0.9.0 has misread."""
NOW_IN_TRACKS = {303, 332}
"""The lines of the folders whose frames were held out one by one."""
OF_FORMATS = {
    "activity_net": {107, 169},
    "edge_impulse": {418},
    "elan": {96, 97, 98, 100, 101, 102, 103, 136, 162, 163, 164, 165, 170},
    "hmdb51": {179, 180, 181, 182, 183},
    "label_studio": {105, 106, 122, 156, 157, 158, 159, 160, 161, 241, 242, 340},
    "roboflow": {29, 61, 62},
    "ucf101": {175, 176, 177, 178, 184, 189, 191},
}
"""The lines of the folders that need a format, by its module."""


@pytest.fixture(scope="module")
def cases(tmp_path_factory):
    root = tmp_path_factory.mktemp("listings")
    return {line: (write_case(root / str(line), case), case) for line, case in enumerate(load_cases(), 1)}


def drop_sides(rows):
    """Paths, labels, groups and units of privacy."""
    return [[*cells[:2], *cells[4:]] for cells in (row.split("|") for row in rows)]


@pytest.mark.slow
@pytest.mark.parametrize("module", ["no format", *(case_of(module, module) for module in OF_FORMATS)])
def test_each_folder_has_its_recorded_listing(cases, module):
    for line in sorted(OF_FORMATS.get(module) or set(cases).difference(*OF_FORMATS.values())):
        folder, case = cases[line]
        found = describe_case(folder, case)
        if line in NOW_IN_TRACKS:
            assert drop_sides(found) == drop_sides(case["listing"])
            assert all(row.split("|")[3] == row.split("|")[4] for row in found)
        else:
            assert found == (REFUSED if line in NOW_REFUSED else case["listing"]), (line, case["name"])

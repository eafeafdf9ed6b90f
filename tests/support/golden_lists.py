"""Lists of the names that programs rely on. `NEUROFED_EXTEND_GOLDEN=1 pytest ...` adds to them, and never removes."""

import json
import os
from collections import defaultdict
from pathlib import Path

GOLDEN = Path(__file__).parents[1] / "golden"
EXTEND = "NEUROFED_EXTEND_GOLDEN"
_DATA_TABLES = (
    ".energy_by_part",
    ".dram_by_class",
    ".spike_rates",
    ".gradient_densities",
    ".examples",
    ".resolved_settings",
)
"""Their keys depend on the workload, or on what was counted."""


def read_list(file):
    """The names in each place. A line is `PLACE: NAME, NAME`."""
    lines = (line.rpartition(": ") for line in (GOLDEN / file).read_text().splitlines())
    return {place: set(names.split(", ")) for place, _, names in lines}


def check_names(file, found, prefix=""):
    """Compare the places that begin with `prefix`."""
    listed = read_list(file)
    if os.environ.get(EXTEND):
        listed |= {place: names | listed.get(place, set()) for place, names in found.items()}
        lines = [f"{place}: {', '.join(sorted(names))}\n" for place, names in sorted(listed.items())]
        (GOLDEN / file).write_text("".join(lines))
    promised = {(place, name) for place, names in listed.items() if place.startswith(prefix) for name in names}
    present = {(place, name) for place, names in found.items() for name in names}
    assert not promised - present, f"programs rely on {sorted(promised - present)}"
    assert not present - promised, f"run this test with {EXTEND}=1 to promise {sorted(present - promised)}"


def check_json_keys(command, output):
    """Check the keys in what `neurofed COMMAND --json` has printed: a document, or one on each line."""
    try:
        documents = json.loads(output)
    except ValueError:
        documents = list(map(json.loads, output.splitlines()))
    found = defaultdict(set)
    for place, key in _iter_keys(documents, f"{command} $"):
        found[place].add(key)
    assert found, f"{command} has printed no keys"
    check_names("json_keys.txt", found, f"{command} $")


def _iter_keys(value, place):
    """Keys with spaces or slashes are data, such as the names of layers."""
    if isinstance(value, list):
        for item in value:
            yield from _iter_keys(item, place)
    elif isinstance(value, dict) and not place.endswith(_DATA_TABLES):
        for key, item in value.items():
            if key and " " not in key and "/" not in key:
                yield place, key
                yield from _iter_keys(item, f"{place}.{'*' if place.endswith('.presets') or '.' in key else key}")

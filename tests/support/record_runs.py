"""Shows whether a refactoring has changed the weights or the events of any run that tests train in their process.

    RECORD_RUNS=/tmp/before PYTHONPATH=tests pytest -p support.record_runs tests/property/test_option_pairs.py
    RECORD_RUNS=/tmp/after ...                                   (the same, after the change)
    python tests/support/record_runs.py /tmp/before /tmp/after   (prints the differences)

Times, progress, salted hashes and the sizes of replies, which contain compressed times, are left out. Of a run with
secret noise, only the kinds of events count. Events are sorted, because scores are logged by another thread.
"""

import difflib
import hashlib
import json
import os
import re
import sys
from pathlib import Path

import pytest
from google.protobuf.json_format import MessageToDict

_TIME = re.compile(r"(^|[-_])(s|unix_s|seq|commit|version)$|^own/list$|^bytes_up$")
_IGNORED_EVENTS = ("task_progress",)


def _hash_arrays(arrays):
    digest = hashlib.sha256()
    for name in sorted(arrays):
        digest.update(name.encode() + arrays[name].tobytes())
    return digest.hexdigest()[:16]


@pytest.fixture(autouse=True)
def record_runs(request, monkeypatch):
    from server.runs.run import Run

    lines = []
    train_with = Run.train_with

    def train_and_record(run, work):
        events = []

        def record(event):
            if event.WhichOneof("payload") not in _IGNORED_EVENTS:
                events.append(MessageToDict(event, preserving_proto_field_name=True))
            if event.WhichOneof("payload") in ("checkpoint_written", "model_chosen") and run.checkpoints.newest():
                saved = run.checkpoints.newest()
                events.append({"weights": [saved.round_number, _hash_arrays(saved.model), _hash_arrays(saved.memory)]})

        run.log.subscribe(record)
        try:
            train_with(run, work)
        finally:
            lines.append(list(events))

    monkeypatch.setattr(Run, "train_with", train_and_record)
    yield
    if lines:
        folder = Path(os.environ["RECORD_RUNS"])
        folder.mkdir(parents=True, exist_ok=True)
        (folder / re.sub(r"\W+", "-", request.node.nodeid)[-200:]).write_text(json.dumps(lines))


def _omit_times(value):
    if not isinstance(value, dict):
        return value
    return {name: _omit_times(one) for name, one in value.items() if not _TIME.search(name)}


def _format_events(events):
    if any("epsilon" in str(event.get("round_aggregated", "")) for event in events):
        events = [dict.fromkeys(event) for event in events]
    return sorted(json.dumps(_omit_times(event), sort_keys=True) for event in events)


def _read_lines(path):
    runs = json.loads(path.read_text())
    return [f"run {number}: {line}" for number, events in enumerate(runs) for line in _format_events(events)]


def compare(before, after):
    """Print the differences of the tests that both folders have. Returns whether there are none."""
    names = sorted({path.name for path in before.iterdir()} & {path.name for path in after.iterdir()})
    differing = 0
    for name in names:
        changes = list(difflib.unified_diff(_read_lines(before / name), _read_lines(after / name), name, n=0))
        differing += bool(changes)
        for line in changes:
            print(line.rstrip())
    print(f"{differing} of {len(names)} tests differ")
    return not differing


if __name__ == "__main__":
    sys.exit(not compare(*map(Path, sys.argv[1:])))

"""Each file that a federation writes is cut to nothing and to half, as a power cut or a broken copy can leave it.

The code that reads the file must then give the same result as before, or name the file in an error or a warning. A new
kind of file fails this test until `READERS` has its reader. The hub's cache is in `unit/neuro_engine/test_hub.py`.
"""

import fnmatch
import functools
import json
import re
import shutil
from datetime import timedelta
from pathlib import Path

import numpy as np
import pytest
from support.backbones import write_tiny_resnet
from support.folders import write_image

from neuro_engine.kernels import build
from neurofed.errors import NeuroFedError
from neurofed.events.log import fold_log
from neurofed.link.enrolment import EnrolmentClient
from neurofed.options import spec
from neurofed.report import write_report
from neurofed.security.options import Security
from neurofed.security.pki import Pki
from neurofed.security.private import write_private
from neurofed.security.revocation import RevocationList, read_serials
from neurofed.security.tokens import JoinToken, TokenStore
from neurofed.storage import frozen_store
from server.fleet.certificates import FleetCertificates
from server.fleet.roster_file import load_roster
from server.rounds.checkpoint import CheckpointStore
from server.runs.index import RunStore
from server.runs.models_in_use import ModelsInUse
from worker.continual.corrections import CorrectionCounter
from worker.continual.turnover import DeletionCounter
from worker.data.own_data import compute_data_metrics
from worker.state import StateStore
from worker.trainer import Trainer
from workloads import registry
from workloads.data.private.held_out import SIDES_FILE
from workloads.data.private.reading_options import RECORD_FILE
from workloads.data.private.split import partition_folder, write_partition
from workloads.own_data import Layout, OwnData, list_examples
from workloads.prediction import model_file
from workloads.pretrained import frozen

pytestmark = [pytest.mark.e2e, pytest.mark.slow]
RUNS, RUN, STATE = Path("runs"), Path("runs/r"), Path("state")


def _find_library(path):
    found, _ = build.find.__wrapped__(build.ENGINES if "kernels" in path.name else build.AGGREGATION)
    return found.read_bytes()


@functools.cache
def _prepare_task():
    task = Trainer(spec.to_run_config(fold_log(RUN / "events.jsonl").spec), spec.DEFAULT_CHIP).task
    return task, task.build_model()


def _read_features(_):
    (task, network), folder = _prepare_task(), Path("parts/board").absolute()
    task.use_own_data(OwnData(folder, list_examples(folder, Layout(("images",)))))
    return task.compute_sums(network, 0, 0, 1, lambda *_: None).tobytes()


def _convert_backbone(_):
    run = fold_log(RUN / "events.jsonl").spec
    run.settings["backbone"] = str(Path("tiny.safetensors").absolute())
    return frozen.read(registry.read_settings(run), "backbone")


def _read_index(_):
    store = RunStore(RUNS)
    store.close()
    return [(row.entry.run_id, row.entry.state) for row in store.rows()]


def _read_checkpoint(path):
    skipped = []
    newest = CheckpointStore(path.parent).newest(lambda _, reason: skipped.append(reason))
    return skipped[0] if skipped else newest.round_number


def _write_report(path):
    write_report(RUN, fold_log(RUN / "events.jsonl"))
    return path.read_bytes()


def _begin_run(path):
    StateStore(STATE).begin("r", fold_log(RUN / "events.jsonl").started_unix_s)
    return sorted(path.parent.rglob("*"))


def _load_state(path):
    state = StateStore(path.parents[2]).load(path.parts[-3], path.parent.name, int(path.stem.partition("-")[2]) + 1)
    return state and state.round_number


def _load_credentials(path):
    return Security(path.parent).credentials("127.0.0.1").certificate


def _open_certificates(path):
    certificates = FleetCertificates(Security(path.parent).credentials("127.0.0.1"), path.parent, RevocationList(None))
    return certificates.list_expiries([]), certificates.load_issuer()[1]


def _redeem_token(path):
    token = JoinToken.read(Path("board.token"))
    return TokenStore(path.parent).redeem(token.secret, token.name, json.loads(ORIGINALS[path])["used_by"])


def _compute_digest(path):
    return compute_data_metrics(OwnData(Path(), []), path.parent)


ORIGINALS = {}
READERS = {
    "cache/*.lock": None,  # empty
    "cache/*.so": _find_library,
    "cache/*.sha256": _find_library,
    "cache/decoded-examples/*": _read_features,
    "cache/frozen/*": _convert_backbone,
    "*/frozen/*": lambda path: frozen_store.FrozenStore(path.parent.parent).adopt(path.name) or path.read_bytes(),
    f"parts/*/{SIDES_FILE}": lambda path: list_examples(path.parent, Layout(("images",))),
    f"parts/*/{RECORD_FILE}": lambda path: list_examples(path.parent, Layout(("images",))),
    "runs/index.sqlite*": _read_index,
    "runs/fleet.json": lambda path: sorted(load_roster(path, None)),
    "runs/*in-use.json*": lambda _: ModelsInUse(RUNS, list).list_models(),
    "runs/r/events.jsonl": fold_log,
    "runs/r/report.*": _write_report,
    "runs/r/checkpoints/*": _read_checkpoint,
    "*model.safetensors": lambda path: model_file.read(path).round_number,
    "state/r/begun": _begin_run,
    "state/r/*/round-*": _load_state,
    "state/_sites/told-sets/*/round-*": _load_state,
    "state/files-*": lambda path: DeletionCounter(path).count_deleted(path.parent, {}),
    "state/labels-*": lambda path: CorrectionCounter(path).count_corrected(path.parent, {}),
    "state/own.key": _compute_digest,
    "*.token": JoinToken.read,
    "board/token*.sha256": lambda path: EnrolmentClient("", Path("board.token"), path.parent)._read_unused_token(),
    "pki/ca/tokens/*": _redeem_token,
    "pki/ca/*": lambda _: Pki(Path("pki")).ca.list_issued(),
    "pki/server/revoked.txt": read_serials,
    "pki/server/*": _open_certificates,
    "*/ca.crt": _load_credentials,
    "*/tls.*": _load_credentials,
}


def _federate(federation):
    """One board with a token and private photos trains a model on a backbone, and serves it."""
    rng = np.random.default_rng(0)
    for label, session in (("left", "9"), ("left", "a"), ("right", "b")):
        Path("photos", label, session).mkdir(parents=True)
        for number in range(2):
            write_image(Path("photos", label, session, str(number)), label, rng)
    write_partition(
        partition_folder(Path("photos"), ["board"], "iid", 0, alpha=1, classes=1), Path("parts"), lambda: None
    )
    backbone = write_tiny_resnet(Path("tiny.safetensors").absolute())
    pki = Pki.create(Path("pki"), [], ["gone"])
    pki.revoke(["gone"])
    pki.token("board", timedelta(hours=1), Path("board.token"))
    enrolment = ("--enrol-dir", "pki/ca", "--enrol-listen", "127.0.0.1:0")
    server = federation.start_server("--out", "runs", "--tls-dir", "pki/server", *enrolment)
    address = re.search(r"enrolling workers at (\S+)", federation.log_of(server))[1]
    worker = federation.start(
        *("worker", "join", federation.address, "--tls-dir", "board", "--state-dir", "state", "--serve", "0"),
        *("--token-file", "board.token", "--enrol-address", address, "--data", "camera=parts/board"),
    )
    submitted = federation.command(
        *("submit", "--address", federation.address, "--tls-dir", "pki/operator", "--run-id", "r", "--workers", "1"),
        *("--workload", "image-classification", "--preset", "pretrained", "--data", "camera", "--rounds", "5"),
        *("--codec", "top-k", "--set", f"workload.backbone={backbone}", "--set", "workload.size=32"),
    )
    assert submitted.returncode == 0, submitted.stderr
    assert federation.report("r")["state"] == "completed"
    federation.wait_until((STATE / "model.safetensors").exists, "the board's model")
    assert federation.command("export", "r", "--model", "model.safetensors").returncode == 0
    for process in (worker, server):
        process.terminate()
        process.wait(60)
    shutil.rmtree("photos")


def _restore():
    for path, content in ORIGINALS.items():
        if not path.exists() or path.read_bytes() != content:
            write_private(path, content)


@pytest.mark.skipif(build.find()[0] is None, reason="no kernels for this machine and no compiler")
def test_each_cut_file_is_made_again_or_named(federation, monkeypatch, caplog):
    monkeypatch.chdir(federation.folder)
    library = build.find()[0]
    cache = Path("cache").absolute()
    cache.mkdir()
    compiler = Path("cc").absolute()  # the real one needs ten seconds for the engines
    compiler.write_text(
        f'#!/bin/sh\ncase "$*" in */fixed.[co]*) exec {build.compiler()} "$@";; esac\n'
        f'until [ "$1" = -o ]; do shift; done\ncp {library} "$2"\n'
    )
    compiler.chmod(0o755)
    monkeypatch.setenv("CC", str(compiler))
    for name in ("NEUROFED_CACHE", "NEUROFED_EXAMPLE_CACHE", "NEUROFED_FROZEN_CACHE"):
        monkeypatch.setenv(name, str(cache))
    _federate(federation)

    folders = ("cache", "runs", "state", "pki", "board", "parts")
    files = [path for folder in folders for path in Path(folder).rglob("*") if path.is_file() and path.suffix != ".png"]
    ORIGINALS.clear()
    ORIGINALS.update({path: path.read_bytes() for path in (*files, Path("board.token"), Path("model.safetensors"))})
    kinds = {path: next((kind for kind in READERS if fnmatch.fnmatch(str(path), kind)), "") for path in ORIGINALS}
    assert [path for path, kind in kinds.items() if not kind] == [], "add their readers"
    faults = []
    for path, kind in kinds.items():
        if (read := READERS[kind]) and ORIGINALS[path]:  # an empty file cannot be cut
            _restore()
            expected = read(path)
            for size in (0, len(ORIGINALS[path]) // 2):
                _restore()
                write_private(path, ORIGINALS[path][:size])
                caplog.clear()
                try:
                    found = read(path)
                except NeuroFedError as error:
                    found = error
                if found != expected and str(path) not in f"{found} {caplog.text}":
                    faults.append(f"{path} with {size} bytes: {str(found)[:200]}")
    assert faults == []
    assert set(READERS) - set(kinds.values()) <= {"cache/*.lock"}, "the federation no longer writes these"

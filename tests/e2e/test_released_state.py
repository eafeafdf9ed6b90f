"""The workers' state and the certificates of each released version open.

Certificates expire and have secret keys, so none are stored: the code of each release makes them.
"""

import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from support.common import need
from support.releases import COMMITS, unpack_release

from neurofed.security.options import Security
from neurofed.security.pki import Pki
from neurofed.security.tokens import JoinToken
from worker.privacy.budget import list_budgets
from worker.state import StateStore

pytestmark = pytest.mark.e2e

RELEASED = Path(os.environ.get("NEUROFED_DATA", "../shared/data")).parent / "released"
PROVISION = """
import datetime, json, pathlib, sys
import neurofed.security.pki as module
assert pathlib.Path(module.__file__).is_relative_to(pathlib.Path.cwd())
root = pathlib.Path(sys.argv[1])
pki = module.Pki.create(root, ["127.0.0.1"], ["kept", "lost"], 365)
pki.token("new", datetime.timedelta(hours=1), root / "new.token")
print(json.dumps({"ca": pki.ca.fingerprint, "revoked": [peer.serial for peer in pki.revoke(["lost"])]}))
"""


def copy_runs(commit, folder):
    if not (RELEASED / commit).is_dir():
        pytest.skip("needs the samples of stored runs beside the folder of NEUROFED_DATA")
    return shutil.copytree(RELEASED / commit / "runs", folder / "runs", copy_function=shutil.copyfile)


@pytest.mark.parametrize("commit", COMMITS.values())
def test_each_stored_state_of_a_worker_loads(tmp_path, commit):
    files = list(copy_runs(commit, tmp_path).glob("*/state/worker-*/*/*/round-*.safetensors"))
    for state in (RELEASED / commit).glob("state-*"):  # of workers that had joined an aggregator
        files += shutil.copytree(state, tmp_path / state.name).glob("*/*/round-*.safetensors")
    assert files
    for file in files:
        store, run_id, name = StateStore(file.parents[2]), file.parents[1].name, file.parent.name
        number = int(file.stem.removeprefix("round-"))
        assert store.load(run_id, name, before_round=number + 1).round_number == number, file


def test_a_stored_privacy_budget_is_still_spent(tmp_path):
    need("dp_accounting", "privacy")
    workers = list(copy_runs("11feaa6a", tmp_path).glob("cut-private/state/worker-*"))
    spent = [budget.summarize() for worker in workers for budget in list_budgets(worker)]
    assert [(one["data"], one["runs"]) for one in spent] == [("camera", 1)] * 3
    assert [one["epsilon"] for one in spent] == pytest.approx([8] * 3, abs=0.05)


def provision(version, folder):
    """Let a release make the folder `pki`. Returns its authority's fingerprint, and the revoked serial numbers."""
    source = folder / "source"
    source.mkdir()
    unpack_release(version, source)
    return json.loads(subprocess.check_output([sys.executable, "-c", PROVISION, folder / "pki"], cwd=source))


@pytest.mark.parametrize("version", COMMITS)
def test_certificates_revocations_and_tokens_keep_their_meaning(tmp_path, version):
    made = provision(version, tmp_path)
    pki = Pki(tmp_path / "pki")
    assert (pki.ca.fingerprint, pki.list_revoked()) == (made["ca"], set(made["revoked"]))
    assert {peer.name for peer in pki.list_issued()} == {"server", "operator", "viewer", "kept", "lost"}
    for holder in ("server", "operator", "viewer", "worker-kept"):
        assert Security(tmp_path / "pki" / holder).credentials("127.0.0.1")
    token = JoinToken.read(tmp_path / "pki/new.token")
    assert pki.ca.tokens.redeem(token.secret, "new", "key").holders == {"key": "new"}


@pytest.mark.parametrize("version", ["0.1.0", "0.9.0"])
def test_workers_join_with_a_certificate_or_a_token_unless_it_is_revoked(federation, version):
    provision(version, federation.folder)
    enrols = ("--enrol-dir", "pki/ca", "--enrol-listen", "127.0.0.1:0")
    server = federation.start_server("--out", "runs", "--tls-dir", "pki/server", *enrols)
    enrolment = re.search(r"enrolling workers at (\S+)", federation.log_of(server))[1]
    join = ("worker", "join", federation.address, "--give-up-after-s", "1", "--tls-dir")
    by_token = ("new", "--token-file", "pki/new.token", "--enrol-address", enrolment)
    for worker in (federation.start(*join, "pki/worker-kept"), federation.start(*join, *by_token)):
        federation.wait_for_join(worker)
    assert "is revoked" in federation.command(*join, "pki/worker-lost").stderr
    listed = federation.command("workers", "--address", federation.address, "--tls-dir", "pki/operator", "--json")
    assert {worker["name"] for worker in json.loads(listed.stdout)} == {"kept", "new"}

"""Each `--json` keeps its keys. Commands that need more, such as `cluster`, are checked in their own tests."""

import pytest
from PIL import Image
from support.golden_lists import check_json_keys

pytestmark = [pytest.mark.e2e, pytest.mark.slow]

TINY = "--preset tiny --workers 2 --rounds 1"


@pytest.fixture
def check(federation):
    def run(command, arguments=""):
        done = federation.command(*command.split(), *arguments.split(), "--json")
        assert done.stdout, done.stderr
        check_json_keys(command, done.stdout)

    return run


def test_catalogues_and_the_chip(check):
    check("workloads")
    check("workloads tclsta")
    check("workloads tclsta --preset fused")
    check("chips list")
    check("chips show", "core20_28nm")
    check("profile", "nmnist_fc")
    check("sweep", "nmnist_fc --vary cores.count=5,10,20")
    check("claims")
    check("estimate", TINY)
    check("doctor")
    check("init", "mine")


def test_certificates(check):
    check("provision init", "pki --host agg.example")
    check("provision issue", "pki worker board")
    check("provision token", "pki other")
    check("provision list", "pki")
    check("provision renew", "pki")
    check("provision revoke", "pki board")


def test_from_a_folder_to_a_prediction(federation, check):
    for number in range(24):
        file = federation.folder / "photos" / ("train" if number > 3 else "test") / "ab"[number % 2] / f"{number}.png"
        file.parent.mkdir(parents=True, exist_ok=True)
        Image.new("L", (16, 16), number + 200 * (number % 2)).save(file)
    check("data check", "photos")
    check("data split", "photos parts --workers 2")
    check("run", f"--workload image-classification {TINY} --data parts --run-id a --http off")
    check("simulate", f"--workload video-captioning {TINY} --processes 0 --run-id b")
    check("report", "a")
    check("compare", "a b")
    check("models", "a")
    check("predict", "photos/test --run a")
    check("evaluate", "photos/test --run a")
    check("caption", "test:0 --run b")
    check("interpolate", "photos/test/a/0.png -o large.png")


def test_an_aggregator(federation, check):
    federation.start_server()
    federation.start_workers(2)
    address = f"--address {federation.address}"
    check("submit", f"{address} {TINY} --run-id a")
    federation.report("a")
    events = federation.command("monitor", federation.address, "a", "--json").stdout.splitlines()
    check_json_keys("monitor", events[0])  # the other keys are fields of monitor.proto too
    check("runs", address)
    check("workers", address)
    check("use", f"a {address}")

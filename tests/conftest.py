"""Orders the tests, chooses Triton's interpreter, restores Ctrl-C, sets the environment, and adds the options of CI."""

import gc
import os
import signal
import sys
import tempfile
import uuid
from collections import Counter
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings
from xdist.scheduler import LoadFileScheduling

LONGEST_FILES = (
    "property/test_option_pairs.py",
    "e2e/test_compose.py",
    "e2e/test_three_uses.py",
    "e2e/test_cluster.py",
    "e2e/test_tutorials.py",
    "browser/test_mission.py",
    "e2e/test_version_rule.py",
    "e2e/test_keep_learning.py",
    "e2e/test_round_of_sums.py",
    "e2e/test_package.py",
    "e2e/test_flower_engines.py",
    "unit/docs/test_examples.py",
)
LONGEST_TEST = "test_each_option_meets_each_other"
STATES = pytest.StashKey[Path]()

# A busy machine must not fail a property test, and a developer gets the examples of CI. Drills draw new ones
settings.register_profile("untimed", deadline=None, suppress_health_check=[HealthCheck.too_slow], derandomize=True)
settings.register_profile("drill", settings.get_profile("untimed"), derandomize=False, print_blob=True)
settings.load_profile("drill" if os.environ.get("NEUROFED_NEW_EXAMPLES") else "untimed")

# Without a GPU, the interpreter runs the kernels for GPUs. It must be chosen before anything imports triton
if not Path("/dev/nvidiactl").exists():
    os.environ["TRITON_INTERPRET"] = "1"

# A shell's background job ignores Ctrl-C, and so would the processes that tests end with it
if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    signal.signal(signal.SIGINT, signal.default_int_handler)


def pytest_addoption(parser):
    parser.addoption("--full", action="store_true", help="give each drill its full length, which takes hours in all")
    parser.addoption(
        "--passed", type=Path, metavar="FILE", help="leave out the tests that FILE lists, and add those that pass to it"
    )
    parser.addoption("--times", type=Path, metavar="FILE", help="append the seconds of each file of tests to FILE")


@pytest.hookimpl(tryfirst=True)  # before -m selects by the marks
def pytest_collection_modifyitems(items):
    """The longest files start first, so that no process works alone at the end."""
    for item in items:
        if item.path.parent.name == "drills":
            item.add_marker("drill")
        if item.path.parent.name in ("browser", "e2e") and not item.get_closest_marker("quick"):
            item.add_marker("slow")
    rank = {Path(__file__).parent / name: index for index, name in enumerate(LONGEST_FILES)}
    items.sort(key=lambda item: rank.get(item.path, len(rank)))


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config, log):
    return FileScheduler(config, log) if config.getoption("dist") == "loadfile" else None


@pytest.hookimpl(wrapper=True)
def pytest_collection():
    gc.disable()  # imports make millions of objects, and hardly any garbage
    try:
        return (yield)
    finally:
        gc.freeze()  # else each full garbage collection visits all modules and tests
        gc.enable()


def pytest_unconfigure():
    gc.unfreeze()  # Triton reports objects that outlive it as leaks


def pytest_configure(config):
    # Tests and the processes that they start keep decoded examples and frozen files out of the user's home
    cache = tempfile.TemporaryDirectory(prefix="neurofed-tests-", ignore_cleanup_errors=True)
    config.add_cleanup(cache.cleanup)
    os.environ["NEUROFED_EXAMPLE_CACHE"] = os.environ["NEUROFED_FROZEN_CACHE"] = cache.name
    states = tempfile.TemporaryDirectory(prefix="neurofed-states-", ignore_cleanup_errors=True)
    config.add_cleanup(states.cleanup)
    config.stash[STATES] = Path(states.name)
    for name in ("NEUROFED_IMDN_URL", "NEUROFED_REALESRGAN_URL"):
        os.environ[name] = f"file://{cache.name}/tests-download-nothing"
    os.environ.pop("NEUROFED_EXAMPLE_CACHE_MIB", None)
    # Printed commands have the program's whole path, unless a shell finds it
    os.environ["PATH"] += os.pathsep + os.path.dirname(sys.executable)  # noqa: PTH120
    os.environ["RAY_worker_niceness"] = "0"  # noqa: SIM112  # with Ray's 15, the other tests starve its workers
    is_controller = not hasattr(config, "workerinput")  # with xdist, it gets all reports
    if path := config.getoption("--passed"):
        config.pluginmanager.register(PassedTests(path, writes=is_controller))
    if (path := config.getoption("--times")) and is_controller:
        config.pluginmanager.register(FileTimes(path))


@pytest.hookimpl(tryfirst=True)  # before any fixture starts a worker
def pytest_runtest_setup(item):
    """Most tests have a `worker-0`. It must not find the state of another test's, or that of the user's own."""
    os.environ["XDG_STATE_HOME"] = str(item.config.stash[STATES] / uuid.uuid4().hex[:12])


class FileScheduler(LoadFileScheduling):
    """Gives each file to one process. The longest test counts as a file, so that two processes share the pairs."""

    def _split_scope(self, nodeid):
        return LONGEST_TEST if LONGEST_TEST in nodeid else super()._split_scope(nodeid)


class PassedTests:
    """Lets a second session run the rest: tests that were skipped, deselected, or not reached before a kill."""

    def __init__(self, path, *, writes):
        self._path, self._writes, self._passing = path, writes, set()
        self._passed = set(path.read_text().splitlines()) if path.exists() else set()

    def pytest_collection_modifyitems(self, config, items):
        config.hook.pytest_deselected(items=[item for item in items if item.nodeid in self._passed])
        items[:] = [item for item in items if item.nodeid not in self._passed]

    def pytest_runtest_logreport(self, report):
        if report.when == "call" and (report.passed or hasattr(report, "wasxfail")):
            self._passing.add(report.nodeid)
        elif self._writes and report.when == "teardown" and report.passed and report.nodeid in self._passing:
            with self._path.open("a") as file:
                print(report.nodeid, file=file)


class FileTimes:
    """Shows what to shrink when CI is over its budget. The slowest single tests hide files of many short ones."""

    def __init__(self, path):
        self._path, self._seconds = path, Counter()

    def pytest_runtest_logreport(self, report):
        self._seconds[report.fspath] += report.duration

    def pytest_sessionfinish(self):
        with self._path.open("a") as file:
            file.writelines(f"{seconds:5.0f} s  {name}\n" for name, seconds in self._seconds.items())

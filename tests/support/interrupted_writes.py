"""Kills or starves a command at each of its writes, and checks that its target is then the old one or the new one.

    python -m support.interrupted_writes NAME

It runs in an empty working folder. Each attempt is a fork, in which an audit hook counts the writes.
"""

import contextlib
import errno
import itertools
import os
import random
import shutil
import signal
import sys
from pathlib import Path

import numpy as np

from neurofed.cli import cli
from neurofed.errors import NeuroFedError
from neurofed.storage import whole_folders

_CHANGES = {"os.mkdir", "os.rename", "os.link", "os.symlink", "os.remove", "os.rmdir", "os.chmod", "os.chown"}
_NEEDS_SPACE = {"open", "os.mkdir", "os.rename", "os.link", "os.symlink"}
_REPORTED, _CRASHED, _UNDISTURBED = 1, 2, 3
WORK, TARGET = Path("work"), Path("work/target")


def run_command(*arguments):
    with contextlib.suppress(SystemExit):
        cli(list(map(str, arguments)), standalone_mode=False)


def prepare_split():
    rng = random.Random(0)
    for number in range(8):
        (file := Path(f"photos/class{number % 2}/photo{number}.png")).parent.mkdir(parents=True, exist_ok=True)
        file.write_bytes(rng.randbytes(20))
    return [TARGET], lambda: run_command("data", "split", "photos", TARGET, "--workers", 2)


def prepare_split_into_empty_folder():
    TARGET.mkdir()
    return prepare_split()


def prepare_init():
    return [TARGET], lambda: run_command("init", TARGET)


def prepare_provision_init():
    return [TARGET], lambda: run_command("provision", "init", TARGET)


def prepare_provision_issue():
    run_command("provision", "init", TARGET)
    return [TARGET / "worker-gate"], lambda: run_command("provision", "issue", TARGET, "worker", "gate")


def prepare_sweep():
    return [TARGET], lambda: run_command("sweep", "nmnist_fc", "--vary=cores.count=5,10", "--out", TARGET)


def prepare_export():
    """A graph of one node replaces another. Its check would take a second in each attempt, and writes nothing."""
    from onnx import TensorProto, helper

    from workloads.export import folder
    from workloads.readers.exported.inputs import ArrayInput

    def export(operation):
        ports = [[helper.make_tensor_value_info(name, TensorProto.FLOAT, [1, 2])] for name in "xy"]
        graph = helper.make_model(helper.make_graph([helper.make_node(operation, ["x"], ["y"])], "one", *ports))

        def write_samples(place):
            np.save(place / "one.npy", np.ones(2))
            return [place / "one.npy"]

        answer = {"answers": operation}
        model = folder.Exportable(lambda: graph, {}, ArrayInput(), [".npy"], 0, write_samples, lambda *_: answer)
        folder.write_export(model, WORK / "m.onnx")

    folder._check = lambda *_: []
    export("Identity")
    (WORK / "m-onnx/samples/mine.txt").write_text("the user's")
    return [WORK / "m-onnx", WORK / "m.onnx"], lambda: export("Neg")


def describe(target):
    """Names and contents. Keys and certificates are random, so of these it has only whether they are complete."""
    if not target.is_dir():
        return target.read_bytes() if target.exists() else None
    files = {str(path.relative_to(target)): path.is_file() and path.read_bytes() for path in target.rglob("*")}
    if any(name.endswith(".key") for name in files):
        return sorted(
            ("".join(Path(name).parts[:-1]), bool(content), b"-----END" in (content or b""))
            for name, content in files.items()
        )
    return files


def attempt(command, fault=None, at=0):
    """The exit code of a fork that has the fault at this write. A disk that is full stays so."""
    sys.stdout.flush()
    if child := os.fork():
        return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    writes = 0

    def disturb(event, arguments):
        nonlocal writes
        if event in _CHANGES or (event == "open" and arguments[2] & (os.O_WRONLY | os.O_RDWR)):
            writes += 1
            if fault == "kill" and writes == at:
                os.kill(os.getpid(), signal.SIGKILL)
            if fault == "starve" and writes >= at and event in _NEEDS_SPACE:
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    code = _CRASHED
    try:
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        sys.addaudithook(disturb)
        command()
        code = _UNDISTURBED if fault and writes < at else 0
    except NeuroFedError:
        code = _REPORTED
    except BaseException:
        sys.excepthook(*sys.exc_info())
    finally:
        os._exit(code)


def main(name):
    sys.dont_write_bytecode = True
    WORK.mkdir()
    targets, command = globals()[f"prepare_{name}"]()
    shutil.copytree(WORK, "before")

    def restore():
        shutil.rmtree(WORK)
        shutil.copytree("before", WORK)

    old = list(map(describe, targets))
    command()  # the forks then have its imports
    new = list(map(describe, targets))
    assert all(before != after for before, after in zip(old, new, strict=True))
    for fault in ("kill", "starve"):
        for at in itertools.count(1):
            restore()
            code = attempt(command, fault, at)
            found = list(map(describe, targets))
            assert code != _CRASHED, (fault, at)
            assert all(one in pair for one, *pair in zip(found, old, new, strict=True)), (fault, at)
            assert code not in (0, _UNDISTURBED) or found == new, (fault, at)
            if code == _UNDISTURBED:
                break
            if found[0] == old[0] and random.Random(at).random() < 0.2:
                assert attempt(command) == 0, (fault, at)
                assert list(map(describe, targets)) == new, (fault, at)
                assert not list(WORK.rglob(f"{whole_folders.UNFINISHED}*")), (fault, at)
        print(f"{name}: {fault} at each of {at - 1} writes")


if __name__ == "__main__":
    main(sys.argv[1])

"""What is installed on a board: the script's refusals, the unit, and the hand-over of secrets. No systemd runs here."""

from __future__ import annotations

import os
import re
import shutil
import stat
import subprocess
import sys
import zipfile
from collections.abc import Callable
from pathlib import Path

import pytest
from support.common import need_program
from support.edge import SYSTEM, SYSTEM_PROGRAMS, TRIAL, make_board

from neurofed import errors

EDGE = Path(__file__).resolve().parents[3] / "deploy" / "edge"
UNIT = (EDGE / "neurofed-worker.service").read_text()


def _value(key: str) -> str:
    (found,) = re.findall(rf"^{key}=(.*)$", UNIT, re.MULTILINE)
    return str(found)


def _install(tmp_path: Path, *arguments: str, **answers: str) -> subprocess.CompletedProcess[str]:
    """Run install.sh where some programs give other answers, with the settings in `tmp_path`."""
    (tmp_path / "install.sh").write_text((EDGE / "install.sh").read_text().replace("/etc/neurofed", str(tmp_path)))
    for program, answer in answers.items():
        (tmp_path / program).write_text(f"#!/bin/sh\necho {answer}\n")
        (tmp_path / program).chmod(0o755)
    path = f"{tmp_path}:{os.environ['PATH']}"
    return subprocess.run(
        ["sh", str(tmp_path / "install.sh"), *arguments],
        env={**os.environ, "PATH": path},
        capture_output=True,
        text=True,
        check=False,
        timeout=60,
    )


@pytest.mark.parametrize(
    ("answers", "hint"),
    [
        ({"uname": "armv7l"}, "expected 64-bit ARM, got armv7l: there is no torch for 32-bit ARM"),
        ({"uname": "riscv64"}, "got riscv64"),
        ({"uname": "aarch64", "getconf": "32"}, "got a 32-bit one on aarch64"),
    ],
)
def test_a_board_that_torch_does_not_know_is_refused(tmp_path: Path, answers: dict[str, str], hint: str) -> None:
    done = _install(tmp_path, "--check", **answers)
    assert done.returncode == errors.MachineError.exit_code
    assert hint in done.stderr


@pytest.mark.slow
def test_a_64_bit_board_is_fit(tmp_path: Path) -> None:
    done = _install(tmp_path, "--check", uname="aarch64", getconf="64")
    assert done.returncode == 0, done.stderr
    assert "aarch64" in done.stdout


def test_a_python_that_makes_no_environments_is_none(tmp_path: Path) -> None:
    pythons = {f"python3{minor}": "1" for minor in ("", ".11", ".12", ".13")}
    for name in pythons:  # as Debian has it without python3-venv
        (tmp_path / name).write_text("#!/bin/sh\ncase $2 in *ensurepip*) exit 1 ;; esac\n")
        (tmp_path / name).chmod(0o755)
    done = _install(tmp_path, "--check")
    assert done.returncode == errors.MachineError.exit_code
    assert "apt-get install python3 python3-venv" in done.stderr


@pytest.mark.slow
def test_wheels_need_their_version_of_python(tmp_path: Path) -> None:
    (tmp_path / "torch-2.9.1-cp399-cp399-manylinux_2_28_aarch64.whl").touch()
    done = _install(tmp_path, "--check", "--wheels", str(tmp_path))
    assert done.returncode == errors.MachineError.exit_code
    assert f"expected python3.99, as the wheels in {tmp_path}, with venv, got none" in done.stderr


@pytest.mark.slow
def test_another_version_is_installed_beside_the_one_in_use(
    tmp_path: Path, board: Callable[..., subprocess.CompletedProcess[str]]
) -> None:
    unit, command = tmp_path / "etc/systemd/system/neurofed-worker.service", tmp_path / "opt/neurofed/bin/neurofed"
    assert board("agg:9050", "--token", str(tmp_path / "token"), "--rest-above", "80").returncode == 0
    first = unit.read_text()
    programs = f"{tmp_path}/opt/neurofed/a/bin"
    assert f"ExecStart={programs}/neurofed-credentials {programs}/python -m neurofed worker join" in first
    done = board("--chip", "fpga_worker")
    assert done.returncode == 0, done.stderr
    assert unit.read_text() == first.replace("/neurofed/a/", "/neurofed/b/")
    assert f"exec {tmp_path}/opt/neurofed/b/bin/python" in command.read_text()
    settings = (tmp_path / "etc/neurofed/worker.env").read_text()
    for line in ("AGGREGATOR=agg:9050", "WORKER_JOIN_MAX_TEMPERATURE_C=80", "WORKER_JOIN_CHIP=fpga_worker"):
        assert f"NEUROFED_{line}\n" in settings, "what is not given stays"
    assert board("--back").returncode == 0
    assert unit.read_text() == first


@pytest.mark.slow
@pytest.mark.parametrize(
    ("state", "hint"),
    [
        ("ActiveState=failed ExecMainStatus=23", "got exit code 23"),
        ("ActiveState=activating SubState=auto-restart NRestarts=1", "got one failure after the other"),
    ],
)
def test_a_version_that_does_not_start_leaves_the_one_before(
    tmp_path: Path, board: Callable[..., subprocess.CompletedProcess[str]], state: str, hint: str
) -> None:
    assert board("agg:9050", "--token", str(tmp_path / "token")).returncode == 0
    unit, trial = (tmp_path / f"{folder}/neurofed-worker.service" for folder in (SYSTEM, TRIAL))
    before = unit.read_text()
    done = board(bad="b", state=state)
    assert done.returncode == errors.MachineError.exit_code
    assert hint in done.stderr
    assert "The version before is back, and the worker has joined again" in done.stderr
    assert unit.read_text() == before
    assert not trial.exists()
    assert "expected a version before this one" in board("--back").stderr


@pytest.mark.slow
@pytest.mark.parametrize(
    ("state", "hint"),
    [
        ("ActiveState=failed ExecMainStatus=54", "got exit code 54"),
        ("ActiveState=activating SubState=auto-restart NRestarts=1", "got one failure after the other"),
    ],
)
def test_a_first_installation_fails_if_its_worker_does_not_run(tmp_path, board, state, hint) -> None:
    done = board("agg:9050", "--token", str(tmp_path / "token"), bad="a", state=state)
    assert done.returncode == errors.MachineError.exit_code
    assert hint in done.stderr
    assert "shows what it does" not in done.stdout


@pytest.mark.slow
@pytest.mark.parametrize(("machine", "has_pinned_torch"), [("x86_64", True), ("aarch64", False)])
def test_a_board_gets_the_pinned_dependencies_and_on_arm_a_torch_without_cuda(
    tmp_path, board, machine, has_pinned_torch
) -> None:
    (tmp_path / "bin/uname").write_text(f"#!/bin/sh\necho {machine}\n")
    (tmp_path / "bin/uname").chmod(0o755)
    assert board("agg:9050", "--token", str(tmp_path / "token")).returncode == 0
    used = set((tmp_path / "opt/neurofed/a/constraints.txt").read_text().splitlines())
    assert used - set((tmp_path / "constraints.txt").read_text().splitlines()) == (
        set() if has_pinned_torch else {"torch==2.9.1"}
    )
    assert ("--torch-backend cpu" in (tmp_path / "calls").read_text()) == has_pinned_torch


@pytest.mark.slow
def test_a_version_that_is_not_fit_is_never_started(
    tmp_path: Path, board: Callable[..., subprocess.CompletedProcess[str]]
) -> None:
    assert board("agg:9050", "--token", str(tmp_path / "token")).returncode == 0
    (tmp_path / "unfit").touch()
    done = board("--memory", "2G")
    assert done.returncode == errors.MachineError.exit_code
    assert "the worker goes on as before" in done.stderr
    assert "1G" in (tmp_path / SYSTEM / "neurofed-worker.service.d/memory.conf").read_text()


@pytest.mark.slow
def test_a_half_made_environment_is_not_copied(
    tmp_path: Path, board: Callable[..., subprocess.CompletedProcess[str]]
) -> None:
    assert board("agg:9050", "--token", str(tmp_path / "token")).returncode == 0
    (used,) = (tmp_path / "opt/neurofed/a").glob("lib/python*/site-packages")
    (used / "module.py").touch()
    assert board().returncode == 0
    (copy,) = (tmp_path / "opt/neurofed/b").glob("lib/python*/site-packages")
    assert (copy / "module.py").samefile(used / "module.py")
    (tmp_path / "opt/neurofed/b/bin/python").write_text('#!/bin/sh\n[ "$2" != pip ]\n')
    assert board().returncode == 0
    assert not (used / "module.py").exists()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("arguments", "hint"),
    [
        ((), "expected HOST:PORT"),
        (("agg:9050",), "expected --token or --tls"),
        (("agg:9050", "--token"), "expected a value after --token"),
        (("agg:9050", "--token", "-"), "only an invitation of `neurofed invite`"),
        (("agg:9050", "--tokn", "x"), "got --tokn"),
        *((("agg:9050", "--serve", port), "expected --serve PORT") for port in ("http", "a:", "a b:1", "1" * 20)),
        (("agg:9050", "--serve", "65535"), "expected a port below 65535"),
        *((("--privacy-budget", epsilon), "from 0.1 to 1000") for epsilon in ("0", "1001", "3,5", ".", "1.2.3")),
        (("agg:9050", "--page", "http"), "expected --page PORT"),
        (("agg:9050", "--camera", "rtsp://cam/a\nB=c"), "expected --camera without spaces"),
        (("agg:9050", "--camera", "missing.txt"), "expected --camera rtsp://"),
        (("agg:9050", "--camera", "/dev/video0"), "expected --data NAME=FOLDER for the frames"),
        (("agg:9050", "--device", "gpu"), "expected --device cpu, cuda or cuda:N, got gpu"),
        *((("--memory", size), "such as 1200M or 2G") for size in ("2GB", "1200", "2gigs", "10M", "G", "120%")),
        *((("--rest-above", heat), "--rest-above from 30 to 120") for heat in ("80C", "hot", "176")),
        *(((address,), "expected the aggregator's") for address in ("agg:", "agg:port", "http://agg:9050", "a b")),
        *((("--proxy", url), "expected --proxy http://") for url in ("proxy:3128", "http://a b", "http://p/x")),
        (("agg:9050", "--token", "missing"), "expected a file for --token"),
        (("agg:9050", "--tls", "missing"), "expected ca.crt in the folder of --tls"),
        (("--uninstall", "--memory", "2G"), "expected --uninstall alone"),
    ],
)
def test_wrong_use_changes_nothing_and_says_why(tmp_path: Path, arguments: tuple[str, ...], hint: str) -> None:
    done = _install(tmp_path, *arguments)
    assert done.returncode == errors.MachineError.exit_code
    assert hint in done.stderr


@pytest.mark.slow
@pytest.mark.parametrize("kept", ["join.token", "tls.crt"])
def test_a_board_that_has_joined_is_set_up_again_without_them(tmp_path: Path, kept: str) -> None:
    (tmp_path / kept).write_text("secret")
    done = _install(tmp_path, "agg:9050", id="nobody")
    assert "expected root, got nobody" in done.stderr, "it has come as far as this"


# Makes environments in which nothing is installed. They note their calls
PYTHON = """
[ "$1 $2" = "-m venv" ] || exec $PYTHON "$@"
for folder; do :; done
site=$($PYTHON -c 'import sys; print("lib/python%d.%d/site-packages" % sys.version_info[:2])')
mkdir -p "$folder/bin" "$folder/$site"
printf '#!/bin/sh\\necho "$@" >>$ROOT/calls\\n[ "$3" != doctor ] || [ ! -e $ROOT/unfit ]\\n' >"$folder/bin/python"
chmod +x "$folder/bin/python"
"""


@pytest.fixture
def board(tmp_path: Path) -> Callable[..., subprocess.CompletedProcess[str]]:
    """Runs install.sh to its end on a board whose system folders are below another, and whose packages do nothing.

    The worker joins, but in the environment `bad` systemd finds it in `state`.
    """
    shutil.copytree(EDGE, tmp_path / "deploy" / "edge")
    for name in ("pyproject.toml", "constraints.txt"):
        shutil.copy(EDGE.parents[1] / name, tmp_path)
    shutil.copytree(EDGE.parents[1] / "neuro_engine/chips", tmp_path / "neuro_engine/chips")
    make_board(tmp_path, tmp_path / "deploy" / "edge", {**SYSTEM_PROGRAMS, "python3.13": PYTHON})
    (tmp_path / "token").write_text("secret")

    def install(*arguments: str, bad: str = "none", state: str = "") -> subprocess.CompletedProcess[str]:
        given = {
            "ROOT": str(tmp_path),
            "PYTHON": sys.executable,
            "BAD": f"{tmp_path}/opt/neurofed/{bad}",
            "STATE": state,
        }
        return subprocess.run(
            ["sh", str(tmp_path / "deploy/edge/install.sh"), *arguments],
            env={**os.environ, "PATH": f"{tmp_path}/bin:{os.environ['PATH']}", **given},
            capture_output=True,
            text=True,
            check=False,
            timeout=60,
        )

    return install


@pytest.mark.slow
def test_the_output_of_a_step_is_logged_and_its_end_is_shown_on_a_failure(tmp_path, board):
    noisy = "echo 'case $1 in *install_packages.py) seq -f line-%g 400; [ ! -e $ROOT/broken ] ;; esac'"
    (tmp_path / "bin/python3.13").write_text(f'#!/bin/sh{PYTHON}{noisy} >>"$folder/bin/python"')
    log = tmp_path / "opt/neurofed/install.log"
    done = board("agg:9050", "--token", str(tmp_path / "token"))
    assert (done.returncode, "line-" in done.stdout + done.stderr) == (0, False)
    assert "compiling the kernels" in done.stdout
    (tmp_path / "broken").touch()
    done = board()
    assert done.returncode == errors.MachineError.exit_code
    assert re.findall(r"line-(\d+)", done.stderr) == [str(number) for number in range(381, 401)]
    assert f"The whole log is {log}" in done.stderr
    assert ("line-1\n" in log.read_text(), stat.S_IMODE(log.stat().st_mode)) == (True, 0o600)


@pytest.mark.slow
def test_a_package_is_installed_beside_the_version_in_use_and_stays(tmp_path, board):
    def install(*arguments):
        (tmp_path / "calls").write_text("")
        done = board(*arguments)
        assert done.returncode == 0, done.stderr
        return (tmp_path / "calls").read_text()

    def serve(version):
        shutil.rmtree(served, ignore_errors=True)
        served.mkdir(parents=True)
        (served / f"owls-{version}-py3-none-any.whl").write_text(version)

    def list_kept(environment):
        return [path.name for path in (tmp_path / "opt/neurofed" / environment / "plugins").iterdir()]

    served = tmp_path / "served-packages/owls"
    (tmp_path / "PKG-INFO").touch()
    (tmp_path / "bin/apt-get").symlink_to("/bin/true")
    (tmp_path / "bin/diff").symlink_to("/bin/true")  # here the source's folder also has the board
    (tmp_path / "bin/cp").write_text('#!/bin/sh\ncase $2 in "$ROOT/.") mkdir "$3" ;; *) exec /bin/cp "$@" ;; esac\n')
    (tmp_path / "bin/cp").chmod(0o755)
    serve("1")
    assert "owls-1-py3" in install("agg:9050", "--token", str(tmp_path / "token"), "--package", "owls")
    assert "owls" not in install("--package", "owls")
    serve("2")
    calls = install("--package", "owls")
    assert ("owls-2-py3" in calls, "install_packages.py" in calls) == (True, False), "NeuroFed is not built again"
    assert (list_kept("a"), list_kept("b")) == (["owls-1-py3-none-any.whl"], ["owls-2-py3-none-any.whl"])
    assert "owls-2-py3" in install("--extras", "events")
    assert "expected a wheel for --package, got larks" in board("--package", "larks").stderr


@pytest.mark.slow
@pytest.mark.parametrize("device", ["cpu", "cuda:1"])
def test_only_a_board_with_a_gpu_gets_the_headers_of_python(tmp_path, board, device):
    (tmp_path / "PKG-INFO").touch()
    python = next((tmp_path / "bin").glob("python3*"))
    real = python.rename(tmp_path / "python")
    programs = {
        python: f'case $* in *Python.h*) exit 1 ;; esac\nexec {real} "$@"',
        tmp_path / "bin/apt-get": 'echo "$*" >>"$ROOT/apt"\n[ "$1" = update ]',
    }
    for file, text in programs.items():
        file.write_text(f"#!/bin/sh\n{text}\n")
        file.chmod(0o755)
    done = board("agg:9050", "--token", str(tmp_path / "token"), "--device", device)
    assert (f"installing {python.name}-dev with apt-get" in done.stdout) == (device != "cpu")


def test_valid_values_pass_the_check(board):
    for address in ("agg", "agg.example:9050", "[fd00::5]:9050", "[::1]", "10.0.0.5:1"):
        done = board("--check", address, "--memory", "1.5G", "--rest-above", "off", "--proxy", "http://me:pw@proxy:80/")
        assert done.returncode == 0, done.stderr
    assert board("--check", "--memory", "80%", "--chip", "vcu128").returncode == 0
    assert "expected --chip of core20_28nm" in board("--check", "--chip", "vcu").stderr


@pytest.mark.slow
@pytest.mark.parametrize("has_new_packages", [True, False])
def test_settings_with_which_the_worker_fails_are_taken_back(tmp_path, board, has_new_packages):
    def read_settings():
        folders = (tmp_path / "etc/neurofed", tmp_path / SYSTEM / "neurofed-worker.service.d")
        return {path: path.read_bytes() for folder in folders for path in folder.iterdir()}

    (tmp_path / "wheels").mkdir()
    same_packages = () if has_new_packages else ("--wheels", str(tmp_path / "wheels"))
    assert board("agg:9050", "--token", str(tmp_path / "token"), "--rest-above", "80").returncode == 0
    before = read_settings()
    options = ("--memory", "300M", "--rest-above", "70", "--data", f"own={tmp_path}/wheels", *same_packages)
    done = board(*options, bad="b" if has_new_packages else "a", state="ActiveState=failed ExecMainStatus=10")
    assert done.returncode == errors.MachineError.exit_code
    assert re.search("before (is|are) back", done.stderr)
    assert read_settings() == before
    assert not (tmp_path / "opt/neurofed/settings-before").exists()


@pytest.mark.slow
def test_the_worker_takes_the_way_on_which_the_aggregator_answers(tmp_path, board, monkeypatch):
    settings, answers = tmp_path / "etc/neurofed/worker.env", tmp_path / "deploy/edge/answers.sh"
    monkeypatch.setenv("http_proxy", "http://proxy:3128")
    answers.write_text('[ "$2 $NEUROFED_PROXY" = "agg:9050 http://proxy:3128" ]')
    assert board("agg:9050", "--token", str(tmp_path / "token")).returncode == 0
    assert "NEUROFED_PROXY=http://proxy:3128\n" in settings.read_text()
    assert board("--fallback-address", "new:9050").returncode == 0
    assert "AGGREGATOR=agg:9050\n" in settings.read_text(), "a relay, or another name, stays"
    answers.write_text('[ "$2 $NEUROFED_PROXY" = "new:9050 " ]')
    assert "now calls new:9050" in board("--fallback-address", "new:9050", "--proxy", "off").stdout
    assert ("AGGREGATOR=new:9050\n" in settings.read_text(), "PROXY" in settings.read_text()) == (True, False)


@pytest.mark.slow
def test_uninstalling_removes_keys_and_caches_and_never_the_owners_data(tmp_path, board):
    state, cache = (tmp_path / f"var/{kind}/private/neurofed" for kind in ("lib", "cache"))
    spent, photo = state / "state/_privacy/own.safetensors", tmp_path / "opt/neurofed/photos/1.png"
    for path in (state / "tls/tls.key", state / "state/r/replay", state / "frames/1.png", cache / "x/1", spent, photo):
        path.parent.mkdir(parents=True, exist_ok=True)
        path.touch()
    for folder in (state, cache):
        (folder.parents[1] / "neurofed").symlink_to("private/neurofed")
    assert board("agg:9050", "--token", str(tmp_path / "token"), "--data", f"own={state}/frames").returncode == 0
    assert "move it first" in board("--uninstall").stderr
    assert (state / "tls/tls.key").exists()
    assert board("--data", f"own={photo.parent}").returncode == 0
    done = board("--uninstall")
    assert done.returncode == 0, done.stderr
    left = {path for top in ("etc", "opt", "var") for path in (tmp_path / top).rglob("*") if not path.is_dir()}
    assert left == {spent, photo}


@pytest.mark.slow
def test_a_board_brings_its_folders(tmp_path: Path, board: Callable[..., subprocess.CompletedProcess[str]]) -> None:
    folders = [tmp_path / "camera", tmp_path / "my door"]
    for folder in folders:
        folder.mkdir()
    token = ("agg:9050", "--token", str(tmp_path / "token"))
    done = board(*token, "--data", f"camera={folders[0]}", "--data", f"door={folders[1]}/")
    assert done.returncode == 0, done.stderr
    settings = tmp_path / "etc/systemd/system/neurofed-worker.service.d/data.conf"
    written = settings.read_text()
    assert f'Environment="NEUROFED_DATA_FOLDERS=camera={folders[0]}:door={folders[1]}"\n' in written
    assert f'BindReadOnlyPaths="-{folders[0]}" "-{folders[1]}"\n' in written
    assert board("--memory", "2G").returncode == 0
    assert settings.read_text() == written, "without --data they stay"

    (tmp_path / "camera.txt").write_text("rtsp://me:$ecret@cam/1\n")
    (tmp_path / "bin/getent").write_text("#!/bin/sh\necho neurofed-data:x:900:\n")
    (tmp_path / "bin/getent").chmod(0o755)
    done = board("--camera", str(tmp_path / "camera.txt"), "--page", "0.0.0.0:8080")
    assert "ecret" not in done.stdout + done.stderr
    assert board().returncode == done.returncode == 0
    options, rights = tmp_path / "etc/neurofed/worker.env", settings.with_name("camera.conf")
    assert "JOIN_CAMERA=rtsp://me:$ecret@cam/1\nNEUROFED_WORKER_JOIN_PAGE=0.0.0.0:8080\n" in options.read_text()
    assert options.stat().st_mode & 0o077 == 0
    assert f'BindReadOnlyPaths="-{folders[1]}"\nBindPaths="-{folders[0]}"\n' in settings.read_text()
    assert [bool(folder.stat().st_mode & 0o2000) for folder in folders] == [True, False]
    assert f"{tmp_path}[video]" in (tmp_path / "calls").read_text()
    assert "PrivateDevices" not in rights.read_text()
    assert "Environment=NEUROFED_SHARE_WITH_GROUP=1\n" in rights.read_text()
    assert board("--camera", "/dev/video0").returncode == 0
    assert "PrivateDevices=no" in rights.read_text()
    assert board("--camera", "off", "--page", "off").returncode == 0
    assert (settings.read_text(), rights.exists(), "CAMERA" in options.read_text()) == (written, False, False)
    assert "SupplementaryGroups=neurofed-data" in settings.with_name("group.conf").read_text(), "for the old frames"

    assert board("--data", f"camera={folders[0]}").returncode == 0
    assert "door" not in settings.read_text()


@pytest.mark.slow
def test_the_worker_trusts_the_administrator_who_has_installed_it(tmp_path, board, monkeypatch):
    monkeypatch.setenv("SUDO_USER", "pi")
    assert board("agg:9050", "--token", str(tmp_path / "token")).returncode == 0
    monkeypatch.setenv("SUDO_USER", "guest")
    assert board().returncode == 0
    assert re.findall("TRUSTED_USERS=.*", (tmp_path / "etc/neurofed/worker.env").read_text()) == ["TRUSTED_USERS=pi"]


@pytest.mark.slow
def test_an_upgrade_keeps_the_extras_and_the_prediction_port(
    tmp_path: Path, board: Callable[..., subprocess.CompletedProcess[str]]
) -> None:
    def install(*arguments: str) -> str:
        done = board(*arguments)
        assert done.returncode == 0, done.stderr
        return [call for call in (tmp_path / "calls").read_text().splitlines() if "install" in call][-1].split()[-1]

    settings, first = tmp_path / "etc/neurofed/worker.env", ("agg:9050", "--token", str(tmp_path / "token"))
    assert install(*first, "--extras", "video,heic", "--serve", "[::1]:8070") == f"{tmp_path}[heic,video]"
    assert install() == f"{tmp_path}[heic,video]"
    assert "NEUROFED_WORKER_JOIN_SERVE=[::1]:8070\n" in settings.read_text()
    refused = board("--extras", "video,vidoe")
    assert refused.returncode == errors.MachineError.exit_code
    assert re.search(r"expected --extras of .*,video, got vidoe$", refused.stderr)
    assert install("--extras", "none", "--serve", "off") == str(tmp_path)
    assert "SERVE" not in settings.read_text()
    assert board("--back").returncode == 0
    assert install() == f"{tmp_path}[heic,video]", "each version has its own extras"

    (wheels := tmp_path / "wheels").mkdir()
    (wheels / "extras.txt").write_text("events\n")
    with zipfile.ZipFile(wheels / "neurofed-9-py3-none-any.whl", "w") as wheel:
        provided = "".join(f"Provides-Extra: {name}\n" for name in ("events", "heic", "video"))
        wheel.writestr("neurofed-9.dist-info/METADATA", f"Name: neurofed\n{provided}")
    assert install("--wheels", str(wheels)) == "neurofed[events,heic,video]"
    assert "of events,heic,video, got onnx" in board("--wheels", str(wheels), "--extras", "onnx").stderr


@pytest.mark.parametrize(
    ("arguments", "hint"),
    [
        (("--extras", "video,vidoe"), "got vidoe"),
        (("--extras",), "expected --extras LIST"),
        (("--only", "armv7"), "got --only armv7"),
        (("--only", "aarch64", "registry.example/me"), "expected no --only with a registry"),
    ],
)
def test_a_release_refuses_wrong_options_at_once(arguments: tuple[str, ...], hint: str) -> None:
    command, environment = [EDGE.parent / "release.sh", *arguments], {**os.environ, "PYTHON": sys.executable}
    done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False, timeout=60)
    assert done.returncode == 1
    assert hint in done.stderr


@pytest.mark.slow
def test_without_data_the_unit_is_as_it_was(
    tmp_path: Path, board: Callable[..., subprocess.CompletedProcess[str]]
) -> None:
    assert board("agg:9050", "--token", str(tmp_path / "token")).returncode == 0
    (settings,) = (tmp_path / "etc/systemd/system/neurofed-worker.service.d").iterdir()
    assert settings.name == "memory.conf"


@pytest.mark.slow
def test_a_worker_on_a_gpu_sees_its_devices(
    tmp_path: Path, board: Callable[..., subprocess.CompletedProcess[str]]
) -> None:
    (tmp_path / "bin/nvidia-modprobe").touch(0o755)
    (tmp_path / "bin/getent").write_text("#!/bin/sh\necho video:x:44:\necho render:x:105:\n")
    (tmp_path / "bin/getent").chmod(0o755)
    assert board("agg:9050", "--token", str(tmp_path / "token")).returncode == 0
    (tmp_path / "bin/nvidia-smi").write_text("#!/bin/sh\necho 535.216.01, 7.0\n")
    (tmp_path / "bin/nvidia-smi").chmod(0o755)
    done = board("--device", "cuda")
    assert done.returncode == 0, done.stderr
    assert "--torch-backend cu126" in (tmp_path / "calls").read_text()
    dropins, settings = tmp_path / SYSTEM / "neurofed-worker.service.d", tmp_path / "etc/neurofed/worker.env"
    written = (dropins / "device.conf").read_text().splitlines()
    assert {"PrivateDevices=no", "SupplementaryGroups=video render"} <= set(written)
    assert f"ExecStartPre=+-{tmp_path}/bin/nvidia-modprobe -u -c0" in written
    assert "NEUROFED_WORKER_JOIN_DEVICE=cuda\n" in settings.read_text()
    assert "MemoryMax=6G" in (dropins / "memory.conf").read_text()
    assert board("--memory", "8G").returncode == 0
    assert (dropins / "device.conf").exists(), "without --device it stays"
    assert board("--device", "cuda:1").returncode == 0
    assert "MemoryMax=8G" in (dropins / "memory.conf").read_text()
    assert board("--device", "cpu").returncode == 0
    assert not (dropins / "device.conf").exists()
    assert "NEUROFED_WORKER_JOIN_DEVICE=cpu\n" in settings.read_text()


@pytest.mark.slow
def test_the_drop_in_for_a_gpu_is_what_systemd_understands(
    tmp_path: Path, board: Callable[..., subprocess.CompletedProcess[str]]
) -> None:
    need_program("systemd-analyze")
    assert board("agg:9050", "--token", str(tmp_path / "token"), "--device", "cuda").returncode == 0
    unit = tmp_path / SYSTEM / "neurofed-worker.service"
    environment = {**os.environ, "SYSTEMD_UNIT_PATH": f"{unit.parent}:"}
    command = ["systemd-analyze", "verify", "--man=no", str(unit)]
    done = subprocess.run(command, capture_output=True, text=True, check=False, env=environment)
    assert [line for line in done.stderr.splitlines() if "device.conf" in line] == []
    (unit.parent / "neurofed-worker.service.d/device.conf").write_text("[Service]\nPrivateDevice=no\n")
    done = subprocess.run(command, capture_output=True, text=True, check=False, env=environment)
    assert "device.conf" in done.stderr, "systemd reads this file"


@pytest.mark.parametrize(
    ("data", "hint"),
    [
        ("{folder}", "expected --data NAME=FOLDER"),
        ("-x={folder}", "expected --data NAME=FOLDER"),
        (f"{'x' * 41}={{folder}}", "at most 40 characters"),
        ("camera={folder}/none", "or mount its disk first"),
        ("camera={folder}/a:b", "expected a folder without :"),
        ("door={folder}", "expected each name of --data once"),
        ("camera={folder}", "got: {folder}/secret\n  As root, give its group access"),
    ],
)
def test_data_that_cannot_be_offered_are_refused_before_anything_changes(
    tmp_path: Path, board: Callable[..., subprocess.CompletedProcess[str]], data: str, hint: str
) -> None:
    folder, readable = tmp_path / "data", tmp_path / "readable"
    readable.mkdir()
    (folder / "a:b").mkdir(parents=True)
    (folder / "secret").touch()
    token = ("agg:9050", "--token", str(tmp_path / "token"))
    done = board(*token, "--data", f"door={readable}", "--data", data.format(folder=folder))
    assert done.returncode == errors.MachineError.exit_code
    assert hint.format(folder=folder) in done.stderr
    assert not (tmp_path / "etc/neurofed").exists()


@pytest.mark.slow
def test_the_privacy_budget_stays_until_it_is_switched_off(tmp_path, board):
    settings = tmp_path / "etc/neurofed/worker.env"
    assert board("agg:9050", "--token", str(tmp_path / "token"), "--privacy-budget", "2.5").returncode == 0
    assert board("--chip", "fpga_worker", "--window", "2").returncode == 0
    assert "NEUROFED_WORKER_JOIN_WINDOW_S=2\n" in settings.read_text()
    assert "NEUROFED_WORKER_JOIN_PRIVACY_BUDGET=2.5\n" in settings.read_text()
    for option, is_set in (("--trust-aggregator", True), ("--no-trust-aggregator", False)):
        assert board(option).returncode == 0
        assert ("TRUST_AGGREGATOR=true" in settings.read_text()) == is_set
    assert board("--privacy-budget", "off").returncode == 0
    assert "BUDGET" not in settings.read_text()
    settings.write_text(settings.read_text() + "NEUROFED_WORKER_JOIN_DATA_TELLS=counts\n")
    assert "cannot cover" in board("--privacy-budget", "3").stderr


@pytest.mark.slow
def test_scripts_are_clean() -> None:
    need_program("shellcheck")
    scripts = sorted(EDGE.parent.rglob("*.sh"))
    assert len(scripts) >= 6
    done = subprocess.run(["shellcheck", *scripts], capture_output=True, text=True, check=False)
    assert done.stdout == ""


def test_a_worker_is_not_started_again_where_that_is_of_no_use() -> None:
    known = {kind.exit_code for kind in _tree(errors.NeuroFedError)} | {2}
    listed = {int(code) for code in _value("RestartPreventExitStatus").split()}
    assert listed <= known
    hopeless = (errors.ConfigError, errors.VersionMismatchError, errors.AccessError, errors.TokenError)
    assert {kind.exit_code for kind in hopeless} <= listed
    # the network, a clock that is set later, a name that the last process still holds
    passing = (errors.UnreachableError, errors.CredentialsError, errors.UntrustedError, errors.NameInUseError)
    assert not {kind.exit_code for kind in passing} & listed
    assert _value("Restart") == "on-failure"


def _tree(kind: type[errors.NeuroFedError]) -> list[type[errors.NeuroFedError]]:
    return [kind, *(grandchild for child in kind.__subclasses__() for grandchild in _tree(child))]


def test_a_board_waits_for_no_time_server() -> None:
    for name in ("install.sh", "neurofed-worker.service"):
        assert not re.search("time-(wait-)?sync", (EDGE / name).read_text())


def test_compiled_kernels_can_be_loaded_from_the_cache() -> None:
    assert _value("ExecPaths") == f"-/var/cache/{_value('CacheDirectory')}"


@pytest.mark.slow
def test_the_unit_is_what_systemd_understands() -> None:
    need_program("systemd-analyze")
    command = ["systemd-analyze", "verify", "--man=no", str(EDGE / "neurofed-worker.service")]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    told = [line for line in done.stderr.splitlines() if "is not executable" not in line]  # nothing is installed here
    assert [line for line in told if "neurofed" in line] == []
    assert (_value("Type"), _value("DynamicUser")) == ("notify", "yes")


@pytest.mark.slow
def test_secrets_are_handed_over_readable_for_their_owner_alone(tmp_path: Path) -> None:
    given, kept = tmp_path / "given", tmp_path / "kept"
    given.mkdir()
    kept.mkdir()
    for name, text in {"join.token": "secret", "ca.crt": "", "tls.crt": "", "tls.key": ""}.items():
        (given / name).write_text(text)
    environment = {**os.environ, "CREDENTIALS_DIRECTORY": str(given), "STATE_DIRECTORY": str(kept)}
    script = ["sh", str(EDGE / "credentials.sh")]
    subprocess.run(script, env=environment, check=True)
    assert (kept / "join.token").read_text() == "secret"
    assert stat.S_IMODE((kept / "join.token").stat().st_mode) == 0o600
    assert stat.S_IMODE((kept / "tls").stat().st_mode) == 0o700
    (kept / "tls" / "tls.crt").write_text("enrolled")
    subprocess.run(script, env=environment, check=True)
    assert (kept / "tls" / "tls.crt").read_text() == "enrolled", "what the worker got by itself stays"
    (given / "tls.crt").write_text("given")
    subprocess.run(script, env=environment, check=True)
    assert (kept / "tls" / "tls.crt").read_text() == "given"
    (kept / "tls" / "tls.crt").write_text("renewed")
    subprocess.run(script, env=environment, check=True)
    assert (kept / "tls" / "tls.crt").read_text() == "renewed", "a restart does not bring the given one back"
    assert subprocess.check_output([*script, "sh", "-c", "umask"], env=environment, umask=0o002) == b"0002\n"
    (kept / "join.token.new").symlink_to("/dev/full")
    subprocess.run(script, env=environment, check=True)  # a restart writes nothing, so a full disk does not stop it

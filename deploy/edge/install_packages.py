"""Installs packages into the environment of this Python: with uv, which is several times as fast, or else with pip.

uv reads none of pip's settings, so this script translates them. pip installs if a setting has no translation, if uv
cannot be installed, or if uv fails. The script runs in a new environment, so it imports only the standard library.
"""

from __future__ import annotations

import argparse
import ast
import os
import signal
import subprocess
import sys
from pathlib import Path

PIP = (sys.executable, "-m", "pip")
PIP_INSTALL = (*PIP, "install", "--quiet", "--disable-pip-version-check")
UV = Path(sys.executable).with_name("uv")

# Addresses may contain passwords, and other users can read a command line. So uv gets them as variables
UV_VARIABLES = {
    "cert": ("SSL_CERT_FILE",),
    "client-cert": ("SSL_CLIENT_CERT",),
    "compile": ("UV_COMPILE_BYTECODE",),
    "extra-index-url": ("UV_EXTRA_INDEX_URL",),
    "index-url": ("UV_DEFAULT_INDEX",),
    "proxy": ("HTTP_PROXY", "HTTPS_PROXY", "http_proxy", "https_proxy"),
    "retries": ("UV_HTTP_RETRIES",),
    "timeout": ("UV_HTTP_TIMEOUT",),
    "trusted-host": ("UV_INSECURE_HOST",),
}
SYNONYMS = {"default-timeout": "timeout", "pypi-url": "index-url"}
TRANSLATED_SETTINGS = {*UV_VARIABLES, "cache-dir", "constraint", "find-links", "no-cache-dir", "no-index"}
IRRELEVANT_SETTINGS = {
    "break-system-packages",
    "disable-pip-version-check",
    "no-color",
    "no-input",
    "no-warn-script-location",
    "progress-bar",
    "quiet",
    "require-virtualenv",
    "root-user-action",
    "verbose",
    "config-file",  # pip has already read it
}


class UvError(Exception):
    """uv cannot do this installation."""


def read_pip_settings() -> dict[str, str]:
    """The settings that `pip install` takes from its configuration files and its variables."""
    environment = os.environ | {"PIP_QUIET": "0"}  # a quiet pip lists nothing
    done = subprocess.run([*PIP, "config", "list"], env=environment, capture_output=True, text=True, check=False)
    sections: dict[str, dict[str, str]] = {"global": {}, "install": {}, ":env:": {}}
    for line in done.stdout.splitlines():
        key, _, literal = line.partition("=")
        section, _, name = key.partition(".")
        if section not in sections or literal == "''":
            continue
        value = " ".join(ast.literal_eval(literal).strip().splitlines())
        if sections[section].setdefault(SYNONYMS.get(name, name), value) != value:
            raise UvError(f"pip's setting {name} has several values")
    if "quiet" not in sections[":env:"]:
        raise UvError("pip does not list its settings")
    return sections["global"] | sections["install"] | sections[":env:"]


def translate_settings(settings: dict[str, str]) -> tuple[list[str], dict[str, str]]:
    """The options and the variables with which uv follows pip's settings."""
    options = []
    variables = {}
    if "extra-index-url" in settings:
        variables["UV_INDEX_STRATEGY"] = "unsafe-best-match"  # pip's rule: the best version of all indexes
    for name, value in settings.items():
        if name in UV_VARIABLES:
            variables |= dict.fromkeys(UV_VARIABLES[name], value)
        elif name == "find-links":
            variables["UV_FIND_LINKS"] = ",".join(map(os.path.expanduser, value.split()))
        elif name == "constraint":
            options += [f"--constraint={file}" for file in value.split()]
        elif name == "cache-dir":
            variables["UV_CACHE_DIR"] = str(Path(value, "uv").expanduser())
        elif name == "no-cache-dir":  # any value switches pip's cache off
            variables["UV_NO_CACHE"] = "1"
        elif name == "no-index" and value.lower() in ("1", "on", "t", "true", "y", "yes"):
            options.append("--no-index")
    return options, variables


def run_uv(settings: dict[str, str], sources: list[str], arguments: list[str]) -> None:
    """Run `uv pip install`. If uv is missing, pip first installs it from the same sources."""
    options, variables = translate_settings(settings)
    if not UV.exists():  # a board's copied environment has the package, but not its program
        subprocess.run([*PIP_INSTALL, "--quiet", "--force-reinstall", *sources, "uv"], check=False)
    options = [option for option in options if option not in sources]  # uv refuses a repeated flag
    command = [str(UV), "pip", "install", "--quiet", "--python", sys.executable, *options, *sources, *arguments]
    try:
        subprocess.run(command, env=os.environ | variables, check=True)
    except (OSError, subprocess.CalledProcessError) as error:
        raise UvError("uv failed" if UV.exists() else "uv is not available") from error


def install(sources: list[str], arguments: list[str], upgraded: list[str]) -> int:
    """Install with uv, or else with pip. Returns the exit code."""
    try:
        settings = read_pip_settings()
        if untranslated := sorted(settings.keys() - TRANSLATED_SETTINGS - IRRELEVANT_SETTINGS):
            raise UvError(f"uv would ignore pip's setting {', '.join(untranslated)}")
        # uv's own --upgrade would also replace all dependencies
        upgrade = [f"--upgrade-package={name}" for name in upgraded]
        # A uv.toml in the working folder or above it must not change where packages come from
        run_uv(settings, sources, ["--no-config", *upgrade, *arguments])
    except UvError as error:
        sys.stderr.write(f"{error}: pip installs the packages, which takes longer\n")
        upgrade = ["--upgrade"] if upgraded else []
        return subprocess.run([*PIP_INSTALL, *sources, *upgrade, *arguments], check=False).returncode
    return 0


def install_torch(backend: str, sources: list[str], arguments: list[str]) -> int:
    """Install from torch's own index, which only uv finds. Returns the exit code."""
    try:
        run_uv(read_pip_settings(), sources, ["--torch-backend", backend, *arguments])
    except UvError as error:
        sys.stderr.write(f"cannot install torch for the backend {backend}: {error}\n")
        return 1
    return 0


def main() -> int:
    """Install what the command line names. Returns the exit code."""
    parser = argparse.ArgumentParser(
        description=__doc__, epilog="uv or pip gets all other arguments.", allow_abbrev=False
    )
    parser.add_argument("-c", "--constraint", metavar="FILE", help="limits of versions, also for uv itself")
    parser.add_argument("--wheels", metavar="FOLDER", help="take the packages from this folder, and ask no index")
    parser.add_argument("--upgrade-package", metavar="NAME", action="append", default=[], help="upgrade this package")
    parser.add_argument("--torch-backend", metavar="BACKEND", help="as torch_backend.sh prints it; needs uv")
    options, arguments = parser.parse_known_args()
    sources = ["--constraint", options.constraint] if options.constraint else []
    if options.wheels:
        sources += ["--no-index", "--find-links", options.wheels]
    if options.torch_backend:
        return install_torch(options.torch_backend, sources, arguments)
    return install(sources, arguments, options.upgrade_package)


if __name__ == "__main__":
    signal.signal(signal.SIGINT, signal.SIG_DFL)  # Ctrl-C ends the script without a traceback
    sys.exit(main())

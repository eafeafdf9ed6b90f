"""Finds or compiles the shared libraries of the kernels: those of the engines, and those of the aggregator.

The kernels are written in C, for any GCC or Clang and without Python's headers, so one library works with every version
of Python. A wheel contains compiled libraries beside their sources. In a checkout a library is compiled at first
use, once per version of the sources, and kept in the cache. Without a library, plain torch or numpy functions compute
the same.

Loading a library that is cut off kills the process. So each has a file with its digest beside it, which is checked.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import functools
import hashlib
import logging
import os
import platform
import shutil
import subprocess
import sys
import tempfile
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple


class Library(NamedTuple):
    """The start of a library's file name, the folder of its C files, and whether it uses threads."""

    stem: str
    sources: Path
    openmp: bool = False


SOURCES = Path(__file__).with_name("csrc")
ENGINES = Library("kernels", SOURCES, openmp=True)
AGGREGATION = Library("fixed", Path(__file__).parents[2] / "server" / "aggregation" / "csrc")
BUILT = Path(__file__).with_name("lib")
"""Folder of the libraries in a wheel."""

LEVELS: dict[str, tuple[str, ...]] = {
    "x86-64-v4": ("avx512f", "avx512bw", "avx512dq", "avx512vl", "avx512cd"),
    "x86-64-v3": ("avx2", "fma", "f16c", "bmi1", "bmi2"),
}
"""Levels of x86-64 that have kernels, best first, and the CPU flags that each needs."""
ARM = "aarch64"
_OWN_SYMBOLS = () if sys.platform == "darwin" else ("-Wl,-Bsymbolic",)
"""Without this flag, the kernels would call another library's function of the same name. macOS does not need it."""
_FLAGS = ("-std=gnu11", "-O3", "-ffp-contract=fast", "-fno-math-errno", "-shared", "-fPIC", *_OWN_SYMBOLS)
_SLOW_COMPILE_S = 10.0
_MAX_COMPILERS = 4
"""At once. Each needs up to 200 MB, and a board has little more than that for each core."""
_LOG = logging.getLogger(__name__)


def level() -> str | None:
    """The best level with kernels that this CPU supports, or None."""
    machine = platform.machine()
    if machine in ("aarch64", "arm64"):
        return ARM
    if machine not in ("x86_64", "AMD64"):
        return None
    try:
        flags = set(Path("/proc/cpuinfo").read_text().partition("flags")[2].partition("\n")[0].split())
    except OSError:
        return None
    return next((name for name, needed in LEVELS.items() if flags.issuperset(needed)), None)


def options(level: str) -> tuple[str, ...]:
    """The compiler options for a level."""
    if level == ARM:
        return (*_FLAGS, "-march=armv8-a")
    wide = ("-mprefer-vector-width=512",) if level == "x86-64-v4" else ()
    return (*_FLAGS, f"-march={level}", *wide)


def library_name(level: str, library: Library = ENGINES) -> str:
    """File name of the library for a level. It changes with the sources and the options."""
    digest = hashlib.sha256(" ".join(options(level)).encode())
    for source in sorted(library.sources.iterdir()):
        digest.update(source.name.encode() + source.read_bytes())
    return f"{library.stem}-{level}-{digest.hexdigest()[:12]}.so"


def cache_folder() -> Path:
    """Folder for compiled kernels and measurements of this machine: $NEUROFED_CACHE, or neurofed in the user's cache.

    Raises:
        FileNotFoundError: if neither variable is set and the user has no home folder.
    """
    if folder := os.environ.get("NEUROFED_CACHE"):
        return Path(folder)
    if base := os.environ.get("XDG_CACHE_HOME"):
        return Path(base) / "neurofed"
    try:
        return Path.home() / ".cache" / "neurofed"
    except RuntimeError:
        raise FileNotFoundError(
            "there is no home folder for the compiled kernels: set NEUROFED_CACHE to a folder"
        ) from None


def compiler() -> str | None:
    """The C compiler: $CC, or the first of cc, gcc and clang that is installed; None if there is none."""
    wanted = os.environ.get("CC")
    return next(
        (path for name in ([wanted] if wanted else ["cc", "gcc", "clang"]) if (path := shutil.which(name))), None
    )


def compile_library(folder: Path, level: str, library: Library = ENGINES, *, strip: bool = False) -> Path:
    """Compile a library into `folder`, and write its digest beside it.

    Args:
        folder: folder for the library; it is created if it does not exist.
        level: the level to compile for.
        library: which one.
        strip: leave out what only debuggers and profilers read.

    Returns:
        The path of the library.

    Raises:
        OSError: if there is no compiler, or `folder` cannot be written.
        subprocess.SubprocessError: if the compiler fails.
    """
    program = compiler()
    if program is None:
        raise FileNotFoundError("there is no C compiler: install gcc or clang, or set CC")
    folder.mkdir(parents=True, exist_ok=True)
    target = folder / library_name(level, library)
    with tempfile.TemporaryDirectory(dir=folder) as name:
        scratch = Path(name).absolute()
        built, digest = scratch / target.name, get_digest_path(scratch / target.name)
        command = [program, *options(level), *(["-s", "-fno-asynchronous-unwind-tables"] if strip else [])]
        with _tell_if_slow(program):
            try:
                _compile_and_link([*command, "-fopenmp"] if library.openmp else command, library, built)
            except subprocess.CalledProcessError:
                if not library.openmp:
                    raise
                _compile_and_link(command, library, built)  # Clang without OpenMP: the kernels then use one thread
        digest.write_bytes(_hash_file(built))
        replace_durably(digest, get_digest_path(target))
        replace_durably(built, target)
    return target


def _compile_and_link(command: list[str], library: Library, built: Path) -> None:
    """Compile the files side by side, the largest first."""
    sources = sorted(library.sources.glob("*.c"))
    objects = {source: str(built.with_name(f"{source.stem}.o")) for source in sources}

    def compile_file(source: Path) -> None:
        run_compiler([*command, "-c", "-o", objects[source], str(source)], built.parent)

    cores = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1
    with ThreadPoolExecutor(min(cores, _MAX_COMPILERS)) as pool:
        list(pool.map(compile_file, sorted(sources, key=lambda source: -source.stat().st_size)))
    run_compiler([*command, "-o", str(built), *objects.values()], built.parent)


@contextlib.contextmanager
def _tell_if_slow(program: str) -> Iterator[None]:
    """Context manager: warns once if the compiler still runs after some seconds."""
    text = (
        "%s has compiled the kernels for %g s and goes on. This happens once on this machine. To avoid it, "
        "install a wheel that was built with a compiler"
    )
    timer = threading.Timer(_SLOW_COMPILE_S, _LOG.warning, (text, program, _SLOW_COMPILE_S))
    timer.start()
    try:
        yield
    finally:
        timer.cancel()


def get_digest_path(library: Path) -> Path:
    """The file with the SHA-256 digest of a library."""
    return library.with_suffix(".sha256")


def _hash_file(path: Path) -> bytes:
    return hashlib.sha256(path.read_bytes()).hexdigest().encode()


def _is_intact(library: Path) -> bool:
    try:
        return get_digest_path(library).read_bytes() == _hash_file(library)
    except OSError:
        return False


def replace_durably(source: Path, target: Path) -> None:
    """Sync a file and rename it. Other processes, and the next start after a power cut, see all of it or none."""
    with source.open("rb") as file:
        os.fsync(file.fileno())
    source.replace(target)


def run_compiler(command: list[str], scratch: Path | None = None) -> None:
    """Run a compiler to its end. There is no time limit, since a slow board needs minutes.

    Its temporary files go to `scratch`, because a board may have no temporary folder.

    Raises:
        OSError: if it cannot be started.
        subprocess.CalledProcessError: if it fails.
    """
    variables = {**os.environ, "TMPDIR": str(scratch)} if scratch else None
    subprocess.run(command, env=variables, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=True)


def _compile_once(folder: Path, level: str, library: Library) -> Path:
    """The library in `folder`. Of the processes that miss it at the same time, one compiles and the others wait."""
    if _is_intact(path := folder / library_name(level, library)):
        return path
    folder.mkdir(parents=True, exist_ok=True)
    lock = os.open(folder, os.O_RDONLY)
    try:
        with contextlib.suppress(OSError):  # NFS locks no folders: then each process compiles
            fcntl.flock(lock, fcntl.LOCK_EX)
        if _is_intact(path):
            return path
        if path.exists() and get_digest_path(path).exists():  # without a digest, it is only incomplete
            _LOG.warning("%s is damaged, and is compiled again", path)
        return compile_library(folder, level, library)
    finally:
        os.close(lock)


@functools.cache
def find(library: Library = ENGINES) -> tuple[Path | None, str]:
    """The library for this CPU, compiled if necessary, and a text that says where it is from or why there is none."""
    if os.environ.get("NEUROFED_KERNELS") == "reference":
        return None, "switched off by NEUROFED_KERNELS=reference"
    best = level()
    if best is None:
        return None, f"no kernels for this processor ({platform.machine()})"
    has_sources = any(library.sources.glob("*.c"))
    for path in BUILT.glob(library_name(best, library) if has_sources else f"{library.stem}-{best}-*.so"):
        if _is_intact(path):
            return path, f"{best}, built with the package"
        _LOG.warning("%s is damaged, and is not used: install neurofed again", path)
    if not has_sources:
        return None, f"the package has no intact library for {best}: install neurofed again"
    return _find_compiled(best, library)


def _find_compiled(best: str, library: Library) -> tuple[Path | None, str]:
    try:
        return _compile_once(cache_folder(), best, library), f"{best}, compiled on this machine"
    except (OSError, subprocess.SubprocessError) as error:
        if isinstance(error, OSError) and error.errno in (errno.EACCES, errno.EROFS):
            return None, f"could not compile into {error.filename}: set NEUROFED_CACHE to a writable folder"
        detail = getattr(error, "stderr", None) or str(error)
        return None, f"could not compile: {detail.strip().splitlines()[0] if detail.strip() else error!r}"

#!/bin/sh
# Installs an operator's packages beside NeuroFed, on a board and in the images, and checks that they can be imported.
# Their dependencies come from pip's index.
#
#   add_packages.sh PYTHON LINKS PACKAGE...    LINKS is a folder that may have wheels of dependencies.
#                                              A PACKAGE is the path of a wheel, or of a project's folder
set -eu

python=$1 links=$2
shift 2
torch_indexes=${TORCH_INDEXES:-https://download.pytorch.org/whl} # has an index for each build, such as cpu
pins=$(mktemp)
trap 'rm -f "$pins"' EXIT

install() { "$python" -m pip install --quiet --no-cache-dir --disable-pip-version-check --find-links "$links" "$@"; }

# Such as 2.13.0+cpu, or nothing if the package is not installed. -I keeps the working folder off Python's path
version_of() {
  "$python" -I -c 'import sys; from importlib.metadata import distributions
for found in list(distributions(name=sys.argv[1]))[:1]: print(found.version)' "$1"
}

build_of() { case $1 in *+*) echo "${1#*+}" ;; esac; }

# The usual index has torchvision and torchaudio only for CUDA. Their metadata accept each build of torch, but their
# libraries load only with their own
fit_to_torch() { # NAME
  version=$(version_of "$1")
  [ -n "$version" ] || return 0
  build=$(build_of "$torch")
  case $(build_of "$version") in '' | "$build") if "$python" -I -c "import $1" 2>/dev/null; then return 0; fi ;; esac
  index=${build:+$torch_indexes/$build}
  if ! install --force-reinstall --no-deps ${index:+--index-url "$index"} "$1==${version%+*}" ||
    ! "$python" -I -c "import $1"; then
    echo "$1 $version does not load with torch $torch, and ${index:-the package index} gave none that does: add a wheel" \
      "of $1 for this torch to your packages" >&2
    return 1
  fi
}

import_entry_points() {
  FLWR_TELEMETRY_ENABLED=0 FLWR_DISABLE_UPDATE_CHECK=1 "$python" -I - <<'PYTHON'
import os
import sys
import traceback
from importlib.metadata import distributions

for package in distributions():
    for point in package.entry_points:
        if not point.group.startswith("neurofed.") or package.name == "neurofed":
            continue
        subject = f"the entry point {point.name} = {point.value} of the package {package.name}"
        try:
            point.load()
        except (Exception, SystemExit) as error:
            missing = error.filename if isinstance(error, FileNotFoundError) else None
            if missing and not os.path.abspath(missing).startswith(sys.prefix):  # a container gets its data later
                print(f"{subject} is not checked, because it reads {missing}", file=sys.stderr)
                continue
            traceback.print_exc()
            sys.exit(f"cannot import {subject} ({type(error).__name__}: {error}): correct the package or its dependencies")
PYTHON
}

# No package may replace these two: another torch takes gigabytes, and an index may have a stranger's `neurofed`.
# torchvision names the torch that it needs. torchaudio does not, but it has the numbers of torch's versions
torch=$(version_of torch)
printf '%s\n' "neurofed==$(version_of neurofed)" "torch==$torch" "torchaudio<=${torch%+*}" >"$pins"
for package; do
  case $package in *.whl) install --force-reinstall --no-deps "$package" ;; esac # an edit need not change the version
done
install --constraint "$pins" neurofed "$@" # with its name, pip keeps to the versions that NeuroFed needs
fit_to_torch torchvision
fit_to_torch torchaudio
import_entry_points

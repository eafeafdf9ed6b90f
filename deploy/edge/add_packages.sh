#!/bin/sh
# Installs an operator's packages beside NeuroFed, on a board and in the images. Their dependencies come from pip's index.
#
#   add_packages.sh PYTHON LINKS PACKAGE...    LINKS is a folder that may have wheels of dependencies.
#                                              A PACKAGE is the path of a wheel, or of a project's folder
set -eu

python=$1 links=$2
shift 2
pins=$(mktemp)
trap 'rm -f "$pins"' EXIT

install() { "$python" -m pip install --quiet --no-cache-dir --disable-pip-version-check --find-links "$links" "$@"; }

# No package may replace these two: another torch takes gigabytes, and an index may have a stranger's `neurofed`
"$python" -c 'from importlib.metadata import version
for name in "neurofed", "torch": print(f"{name}=={version(name)}")' >"$pins"
for package; do
  case $package in *.whl) install --force-reinstall --no-deps "$package" ;; esac # an edit need not change the version
done
install --constraint "$pins" neurofed "$@" # with its name, pip keeps to the versions that NeuroFed needs

#!/bin/sh
# wants_cpu_torch.sh PYTHON: succeeds if `make run` should install the torch without CUDA, which saves 2.7 GB.
set -eu

[ "$(uname -s)" = Linux ] || exit 1 # elsewhere pip's torch has no CUDA
if nvidia-smi -L 2>/dev/null | grep ^GPU >/dev/null; then exit 1; fi
# Whoever has told pip where packages come from gets torch from there. The list includes the variables PIP_*.
! "$1" -m pip config list | grep -Ei "\.(((extra-)?index-url|pypi-url|find-links)='[^']|no-index='(1|true|yes|on|y|t)')" >/dev/null

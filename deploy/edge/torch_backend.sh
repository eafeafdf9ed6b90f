#!/bin/sh
# Prints the build of torch that fits this machine's NVIDIA driver and cards, as uv's --torch-backend names it.
#
#   torch_backend.sh [PYTHON]
#
# NEUROFED_TORCH_BACKEND overrides the choice. With PYTHON, it prints `index` where that Python's pip should install torch
# as any other package. uv's own choice, `auto`, ignores the card.
set -eu

# The oldest driver and the compute capabilities of each build are those that torch 2.13 states
choose_build() {
  nvidia-smi --query-gpu=driver_version,compute_cap --format=csv,noheader 2>/dev/null | awk -F ', *' '
    $2 ~ /^[0-9]+\.[0-9]+$/ {
      driver = $1 + 0
      if (!cards++ || $2 < oldest) oldest = $2 + 0
      if ($2 > newest) newest = $2 + 0
    }
    END {
      if (!cards) print "cpu"
      else if (driver >= 580 && oldest >= 7.5) print "cu130"
      else if (driver >= 525 && oldest >= 5 && newest <= 9) print "cu126"
      else if (driver >= 570 && oldest >= 7.5) print "cu129"
      else {
        printf "no torch fits the NVIDIA driver %d with compute capability %.1f, so the CPU trains. ", driver, oldest >"/dev/stderr"
        print "A GPU needs capability 5.0 and driver 525, and from capability 10.0 on driver 570." >"/dev/stderr"
        print "cpu"
      }
    }'
}

# The list includes the variables PIP_*
has_own_sources() {
  "$1" -m pip config list | grep -Ei "\.(((extra-)?index-url|pypi-url|find-links)='[^']|no-index='(1|true|yes|on|y|t)')" >/dev/null
}

if [ -n "${NEUROFED_TORCH_BACKEND:-}" ]; then
  echo "$NEUROFED_TORCH_BACKEND"
  exit
fi
build=$(choose_build)
case $#,$(uname -s),$build in
  0,*) ;;
  *,Linux,cpu) ! has_own_sources "$1" || build=index ;; # whoever has told pip where packages come from gets torch there
  *,Linux,cu126 | *,Linux,cu129) ;;
  *) build=index ;; # the usual torch has CUDA 13.0 on Linux, and no CUDA elsewhere
esac
echo "$build"

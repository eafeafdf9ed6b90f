#!/bin/sh
# Removes the packages' own tests and torch's debugging symbols from a virtual environment, on a board and in the images.
# All code that a plug-in could import stays. No file is changed in place, because a board's versions share hard links.
#
#   slim.sh /opt/neurofed/a
set -eu

environment=${1:?expected the folder of a virtual environment}

remove_tests() { # SITE_PACKAGES
  rm -rf "$1/torch/test"
  [ ! -d "$1/torch/bin" ] || find "$1/torch/bin" -type f ! -name torch_shm_manager -delete
  for package in networkx numpy scipy sklearn sympy; do
    [ ! -d "$1/$package" ] || find "$1/$package" -type d -name tests -prune -exec rm -rf {} +
  done
}

can_load() { # LIBRARY
  "$environment/bin/python" -I -c 'import ctypes, sys; ctypes.CDLL(sys.argv[1])' "$1"
}

strip_symbols() { # LIBRARY
  [ -f "$1" ] || return 0
  [ "$(stat -c %h "$1")" = 1 ] || return 0 # the previous version shares it, so a stripped copy would take more room
  # strip may be missing or for another processor, and it damages some libraries that patchelf has changed
  if strip --strip-unneeded -o "$1.stripped" "$1" && can_load "$1.stripped"; then
    mv -f "$1.stripped" "$1"
  else
    rm -f "$1.stripped"
    echo "slim.sh: $1 keeps its symbols"
  fi
}

for site in "$environment"/lib/python3.*/site-packages; do
  remove_tests "$site"
  strip_symbols "$site/torch/lib/libtorch_cpu.so"
done

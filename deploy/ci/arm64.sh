#!/usr/bin/env bash
# A userland for 64-bit ARM with what install.sh needs, and the program that emulates it, for tests on an x86-64 machine:
# Debian's Python, unpacked and not configured. Twice is once; remove the folder to begin anew.
#
#   deploy/ci/arm64.sh        prints the folder
#
# Needs root and Debian's apt-get. NEUROFED_ARM64_DIR is where it lives, about 250 MB.
set -euo pipefail

DIR=${NEUROFED_ARM64_DIR:-/var/tmp/neurofed-arm64}

make() {
  local part=$DIR/part mirror archive
  if ! { command -v qemu-aarch64-static && command -v debootstrap; } >/dev/null; then
    apt-get update -qq
    DEBIAN_FRONTEND=noninteractive apt-get install -qq -y --no-install-recommends qemu-user-static debootstrap
  fi
  rm -rf "$part" "$DIR/packages"
  mkdir -p "$part/usr/emulated"
  mirror=$(awk '/^URIs:/ {print $2; exit}' /etc/apt/sources.list.d/debian.sources)
  debootstrap --foreign --arch=arm64 --variant=minbase --include=python3-venv,libgomp1 bookworm "$DIR/packages" "$mirror"
  for archive in "$DIR"/packages/var/cache/apt/archives/*.deb; do dpkg-deb -x "$archive" "$part"; done
  rm -rf "$DIR/packages"
  # With -0, Python takes this script for itself. So it can make environments and start itself, without binfmt_misc
  cat >"$part/usr/emulated/python3.11" <<PYTHON
#!/bin/sh
exec $(command -v qemu-aarch64-static) -L "$DIR/userland" -0 "\$0" "$DIR/userland/usr/bin/python3.11" "\$@"
PYTHON
  chmod 755 "$part/usr/emulated/python3.11"
  mv "$part" "$DIR/userland"
}

mkdir -p "$DIR"
[ -d "$DIR/userland" ] || make >&2
echo "$DIR/userland"

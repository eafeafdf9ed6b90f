#!/usr/bin/env bash
# Builds an ARM system with the traits of a Raspberry Pi 5, for boot.sh: a kernel from Debian's source, and a disk with
# Debian 13, systemd and Python. Nothing of NeuroFed is on it. What is built already is kept.
#
#   deploy/ci/pi/build.sh     prints the folder, which has Image, disk.img and root's key for ssh
#
# Needs root and Debian's apt-get. NEUROFED_PI_DIR is the folder; remove it to begin anew.
set -euo pipefail

HERE=$(cd "$(dirname "$0")" && pwd)
DIR=${NEUROFED_PI_DIR:-/var/tmp/neurofed-pi}
SOURCE=linux-source-6.12
TOOLS=(bc bison debootstrap e2fsprogs flex gcc gcc-aarch64-linux-gnu libc6-dev-arm64-cross make openssh-client qemu-system-arm socat xz-utils)
PACKAGES=systemd-sysv,dropbear-bin,python3-venv,libgomp1,wget,sudo,gcc,libc6-dev # all but dropbear are in Raspberry Pi OS

fail() {
  echo "build.sh: $*" >&2
  exit 1
}

install_tools() {
  if dpkg --status "${TOOLS[@]}" >/dev/null 2>&1; then return; fi
  apt-get update -qq
  DEBIAN_FRONTEND=noninteractive apt-get install -qq -y --no-install-recommends "${TOOLS[@]}"
}

build_kernel() (
  echo "build.sh: compiling the kernel"
  rm -rf "$DIR/kernel"
  mkdir "$DIR/kernel"
  cd "$DIR/kernel"
  apt-get download -qq $SOURCE
  dpkg-deb --fsys-tarfile ./*.deb | tar -xO ./usr/src/$SOURCE.tar.xz | tar -xJ --strip-components 1
  export ARCH=arm64 CROSS_COMPILE=aarch64-linux-gnu-
  make -s KCONFIG_ALLCONFIG="$HERE/kernel.config" allnoconfig
  if lost=$(grep CONFIG_ "$HERE/kernel.config" | grep -vxFf .config); then
    fail "the kernel's configuration lacks these lines; add what they depend on to kernel.config: $lost"
  fi
  make -s -j "$(nproc)" Image
  mv arch/arm64/boot/Image "$DIR/Image"
  cp "$HERE/kernel.config" "$DIR"
  rm -rf "$DIR/kernel"
)

# debootstrap reads the list of all Debian packages again and again, which takes minutes each time under emulation
shorten_package_list() { # TREE
  local list
  for list in "$1"/var/lib/apt/lists/*_Packages; do
    awk 'NR == FNR {wanted[$1]; next} $2 in wanted' "$1/debootstrap/debpaths" RS= ORS='\n\n' "$list" >"$list.part"
    mv "$list.part" "$list"
  done
}

build_disk() {
  echo "build.sh: installing Debian; see $DIR/disk.log"
  local tree=$DIR/tree mirror
  rm -rf "$tree" "$DIR"/key* "$DIR/disk.part"
  mirror=$(awk '/^URIs:/ {print $2; exit}' /etc/apt/sources.list.d/debian.sources)
  debootstrap --foreign --arch=arm64 --variant=minbase --include=$PACKAGES trixie "$tree" "$mirror" >"$DIR/disk.log"
  shorten_package_list "$tree"
  ssh-keygen -q -t ed25519 -N '' -f "$DIR/key"
  install -D -m 600 "$DIR/key.pub" "$tree/root/.ssh/authorized_keys"
  install -m 755 "$HERE/first-boot.sh" "$tree"
  mkfs.ext4 -q -d "$tree" "$DIR/disk.part" 8G
  rm -rf "$tree"
  INIT=/first-boot.sh "$HERE/boot.sh" "$DIR/Image" "$DIR/disk.part" </dev/null >>"$DIR/disk.log"
  grep -q 'first boot: done' "$DIR/disk.log" || fail "Debian did not install: see $DIR/disk.log"
  mv "$DIR/disk.part" "$DIR/disk.img"
}

mkdir -p "$DIR"
install_tools >&2
if ! cmp -s "$HERE/kernel.config" "$DIR/kernel.config"; then build_kernel >&2; fi
if [ ! -e "$DIR/disk.img" ]; then build_disk >&2; fi
echo "$DIR"

#!/usr/bin/env bash
# An image of a board, for tests of what deploy/edge puts on one: Debian with systemd as its init, and nothing of ours.
#
#   deploy/ci/board.sh        makes neurofed-board for the engine of engine.sh, out of the archive of its base; twice is once
#   deploy/ci/board.sh old    makes neurofed-board-old, with Debian 11's systemd 247. That is older than Ubuntu 22.04's
#
# Needs root and a package index of Debian's.
set -euo pipefail

DIR=${NEUROFED_ENGINE_DIR:-/var/tmp/neurofed-engine}
IMAGE=neurofed-board${1:+-$1}
TREE=$DIR/$IMAGE
export DOCKER_HOST=unix://$DIR/docker.sock DOCKER_CONFIG=$DIR/config

docker() { # Debian's client fits Debian's engine
  if [ -x /usr/bin/docker ]; then /usr/bin/docker "$@"; else command docker "$@"; fi
}

leave() {
  umount "$TREE/proc" "$TREE/dev" 2>/dev/null || true
}

! docker image inspect "$IMAGE" >/dev/null 2>&1 || exit 0
trap leave EXIT
leave
rm -rf "$TREE"
mkdir -p "$TREE"
tar -C "$TREE" -xf "$DIR/rootfs.tar"
cp /etc/apt/sources.list.d/debian.sources "$TREE/etc/apt/sources.list.d/"
packages='systemd systemd-sysv sudo wget'
if [ "${1:-}" = old ]; then
  sed -i '0,/^Suites:.*/s//Suites: bookworm bullseye/' "$TREE/etc/apt/sources.list.d/debian.sources"
  packages='--allow-downgrades systemd/bullseye systemd-sysv/bullseye libsystemd0/bullseye'
fi
cp /etc/resolv.conf "$TREE/etc/"
mount -t proc proc "$TREE/proc"
mount --bind /dev "$TREE/dev"
DEBIAN_FRONTEND=noninteractive chroot "$TREE" sh -c \
  "apt-get update -qq && apt-get install -qq --no-install-recommends $packages" >"$DIR/$IMAGE.log" 2>&1 ||
  { tail -5 "$DIR/$IMAGE.log" >&2 && exit 1; }
leave
rm -rf "$TREE"/var/cache/apt/archives/*.deb "$TREE"/var/lib/apt/lists/*
# systemd hands credentials over by mounts, which a container keeps to itself unless told to share them
tar -C "$TREE" -c . | docker import --change 'ENV container=docker' \
  --change 'CMD ["sh", "-c", "mount --make-rshared / && exec /sbin/init"]' - "$IMAGE" >/dev/null
rm -rf "$TREE"

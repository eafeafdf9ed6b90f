#!/usr/bin/env bash
# A Docker engine for tests, on a machine that has none running: in a network namespace of its own, so that its bridge,
# its address translation and its forwarding stay away from the machine, and containers reach nothing outside it.
# Builds get their packages from a mirror in that namespace, which serves a folder.
#
#   eval "$(deploy/ci/engine.sh up)"   install what is absent, start the engine, say how to reach it; twice is once
#   deploy/ci/engine.sh base           make the base image without a registry
#   deploy/ci/engine.sh base-arm64     make the one for ARM, and have the machine's kernel run it with QEMU
#   deploy/ci/engine.sh down           end everything that `up` started; images stay for the next time
#   deploy/ci/engine.sh clean          the same, and remove images, volumes and caches
#
# Needs root and, for what is absent, Debian's apt-get. NEUROFED_ENGINE_DIR is where it lives (not on overlayfs or tmpfs).
set -euo pipefail

DIR=${NEUROFED_ENGINE_DIR:-/var/tmp/neurofed-engine}
NAMESPACE=neurofed-engine
SOCKET=$DIR/docker.sock
BASE=python:3.11-slim
PACKAGES=python3,python3-venv,python3-pip,ca-certificates,iproute2,libgomp1,tini
MIRRORED=(gcc libc6-dev iproute2 libgomp1 tini) # what the Dockerfile installs
BRIDGE=172.17.0.1                               # the engine's address in its namespace
MIRROR_PORT=3141
OLDEST_COMPOSE=2.26.0 # what the manual promises
NEWEST_COMPOSE=5.5.1

export DOCKER_HOST=unix://$SOCKET DOCKER_CONFIG=$DIR/config

fail() {
  echo "engine.sh: $*" >&2
  exit 1
}

docker() { # Debian's client fits Debian's engine
  if [ -x /usr/bin/docker ]; then /usr/bin/docker "$@"; else command docker "$@"; fi
}

answers() { [ -S "$SOCKET" ] && docker version >"$DIR/version.log" 2>&1; }

install_programs() {
  local absent=() program
  for program in dockerd:docker.io iptables:iptables debootstrap:debootstrap ip:iproute2 nsenter:util-linux \
    dpkg-scanpackages:dpkg-dev; do
    command -v "${program%%:*}" >/dev/null || absent+=("${program##*:}")
  done
  [ ${#absent[@]} = 0 ] && return
  command -v apt-get >/dev/null || fail "expected ${absent[*]}, and no apt-get to install them with: install them"
  apt-get update -qq
  DEBIAN_FRONTEND=noninteractive apt-get install -qq -y --no-install-recommends "${absent[@]}"
}

# Each version gets a folder for DOCKER_CONFIG. Without micromamba, Docker finds the machine's own plugin
install_compose() { # VERSION FOLDER
  local program=$DIR/compose-$1/bin/docker-compose
  mkdir -p "$2/cli-plugins"
  command -v micromamba >/dev/null || return 0
  [ -x "$program" ] ||
    micromamba create -qy -p "$DIR/compose-$1" --override-channels -c conda-forge --no-deps "docker-compose=$1"
  ln -sf "$program" "$2/cli-plugins/docker-compose"
}

up() {
  [ "$(id -u)" = 0 ] || fail "expected root, got $(id -un): a Docker engine cannot be started without"
  mkdir -p "$DIR"
  install_programs
  install_compose $NEWEST_COMPOSE "$DOCKER_CONFIG"
  install_compose $OLDEST_COMPOSE "$DIR/config-oldest"
  if ! answers; then
    [ -e "/run/netns/$NAMESPACE" ] || ip netns add "$NAMESPACE"
    ip -n "$NAMESPACE" link set lo up
    rm -f "$DIR/dockerd.pid" "$SOCKET"
    # `ip netns exec` would hide the control groups' mounts
    setsid nsenter --net="/run/netns/$NAMESPACE" dockerd --data-root "$DIR/data" --exec-root "$DIR/run" \
      --pidfile "$DIR/dockerd.pid" -H "$DOCKER_HOST" --storage-driver overlay2 --bip $BRIDGE/16 \
      >"$DIR/dockerd.log" 2>&1 </dev/null &
    for _ in $(seq 120); do
      answers && break
      sleep 0.5
    done
    answers || fail "the engine did not start: $(tail -3 "$DIR/dockerd.log")"
    stop_mirror
    mkdir -p "$DIR/mirror"
    setsid nsenter --net="/run/netns/$NAMESPACE" python3 -m http.server --bind $BRIDGE --directory "$DIR/mirror" \
      $MIRROR_PORT >"$DIR/mirror.log" 2>&1 </dev/null &
    echo $! >"$DIR/mirror.pid"
  fi
}

stop_mirror() {
  [ -e "$DIR/mirror.pid" ] || return 0
  local pid
  pid=$(cat "$DIR/mirror.pid")
  # After a restart of the machine, another process may have this number
  if grep -qsF "$DIR/mirror" "/proc/$pid/cmdline"; then kill "$pid"; fi
  rm "$DIR/mirror.pid"
}

find_debian() { awk '/^URIs:/ {print $2; exit}' /etc/apt/sources.list.d/debian.sources; }

base() { # Debian's Python under the name that the Dockerfile asks for, with the mirror as its source of packages
  if [ -e "$DIR/mirror/debs/Packages" ] && docker image inspect "$BASE" >/dev/null 2>&1; then return; fi
  local tree=$DIR/rootfs archive=$DIR/rootfs.tar
  if [ ! -e "$archive" ]; then
    rm -rf "$tree"
    debootstrap --variant=minbase --include="$PACKAGES" bookworm "$tree" "$(find_debian)" >"$DIR/debootstrap.log" 2>&1 ||
      fail "debootstrap: $(tail -3 "$DIR/debootstrap.log")"
    rm -f "$tree/usr/lib/python3.11/EXTERNALLY-MANAGED"
    ln -sf /usr/bin/python3 "$tree/usr/local/bin/python"
    rm -rf "$tree"/var/cache/apt/archives/*.deb "$tree"/var/lib/apt/lists/* "$tree"/usr/share/{doc,man,locale}/*
    : >"$tree/etc/apt/sources.list"
    : >"$tree/etc/resolv.conf"
    tar -C "$tree" --exclude='./dev/*' --exclude='./proc/*' --exclude='./sys/*' -cf "$archive.part" .
    mv "$archive.part" "$archive"
    rm -rf "$tree"
  fi
  mkdir -p "$tree/etc/uv"
  tar -C "$tree" -xf "$archive"
  chroot "$tree" dpkg --purge iproute2 libgomp1 tini >"$DIR/base.log" # so that the Dockerfile installs them, as for users
  use_mirror "$tree"
  tar -C "$tree" --exclude='./dev/*' -c . | docker import --change 'CMD ["python3"]' --change 'ENV LANG=C.UTF-8' - "$BASE" >/dev/null
  download_debs "$tree/var/lib/dpkg/status"
  rm -rf "$tree"
}

use_mirror() { # TREE
  local url=http://$BRIDGE:$MIRROR_PORT
  echo "deb [trusted=yes] $url/debs ./" >"$1/etc/apt/sources.list"
  printf '[global]\nno-index = true\nfind-links = %s/wheels/\ntrusted-host = %s\n' $url $BRIDGE >"$1/etc/pip.conf"
  printf 'no-index = true\nfind-links = ["%s/wheels/"]\n' $url >"$1/etc/uv/uv.toml"
}

download_debs() ( # dpkg's list of the packages that the base image has
  mkdir -p "$DIR/mirror/debs/partial"
  cd "$DIR/mirror/debs"
  apt-get update -qq
  apt-get install -qq --download-only --no-install-recommends -o "Dir::State::status=$1" -o "Dir::Cache::archives=$PWD" \
    "${MIRRORED[@]}" >>"$DIR/base.log"
  dpkg-scanpackages . >Packages.part 2>>"$DIR/base.log"
  mv Packages.part Packages
)

# The same packages for ARM, unpacked over the other base: to configure them under emulation takes far longer
base_arm64() {
  emulate_arm64
  docker image inspect "$BASE-arm64" >/dev/null 2>&1 && return
  base
  local tree=$DIR/rootfs-arm64 packages=$DIR/packages-arm64 archive
  rm -rf "$tree" "$packages"
  mkdir -p "$tree"
  debootstrap --foreign --arch=arm64 --variant=minbase --include="$PACKAGES" bookworm "$packages" "$(find_debian)" \
    >"$DIR/debootstrap.log" 2>&1 || fail "debootstrap: $(tail -3 "$DIR/debootstrap.log")"
  tar -C "$tree" -xf "$DIR/rootfs.tar" --exclude='*x86*64*'
  for archive in "$packages"/var/cache/apt/archives/*.deb; do
    dpkg-deb --fsys-tarfile "$archive" | tar -C "$tree" -x --keep-directory-symlink --exclude='./usr/share/doc/*' \
      --exclude='./usr/share/man/*' --exclude='./usr/share/locale/*' --exclude=./usr/lib/python3.11/EXTERNALLY-MANAGED
  done
  sed -i 's/^Architecture: amd64/Architecture: arm64/' "$tree/var/lib/dpkg/status"
  chroot "$tree" ldconfig
  # `docker import` would name this machine's processor
  printf 'FROM scratch\nCOPY . /\nENV LANG=C.UTF-8\nCMD ["python3"]\n' |
    DOCKER_BUILDKIT=0 docker build --quiet --platform linux/arm64 --tag "$BASE-arm64" --file - "$tree" >/dev/null
  rm -rf "$tree" "$packages"
}

emulate_arm64() {
  [ ! -e /proc/sys/fs/binfmt_misc/qemu-aarch64 ] || return 0
  if ! { command -v update-binfmts && command -v qemu-aarch64-static; } >/dev/null; then
    apt-get update -qq
    DEBIAN_FRONTEND=noninteractive apt-get install -qq -y --no-install-recommends qemu-user-static binfmt-support >&2
  fi
  [ -e /proc/sys/fs/binfmt_misc/status ] || mount -t binfmt_misc binfmt_misc /proc/sys/fs/binfmt_misc
  update-binfmts --enable qemu-aarch64
}

down() {
  if answers; then
    # shellcheck disable=SC2046 # one word each
    [ -z "$(docker ps -q)" ] || docker stop --time 5 $(docker ps -q) >/dev/null
  fi
  if [ -e "$DIR/dockerd.pid" ]; then
    local pid
    pid=$(cat "$DIR/dockerd.pid")
    kill "$pid" 2>/dev/null || true
    for _ in $(seq 60); do
      [ -e "/proc/$pid" ] || break
      sleep 0.5
    done
    [ ! -e "/proc/$pid" ] || fail "the engine (process $pid) does not end"
  fi
  stop_mirror
  umount "$DIR/run/netns/default" 2>/dev/null || true
  [ ! -e "/run/netns/$NAMESPACE" ] || ip netns del "$NAMESPACE"
  rm -f "$SOCKET"
}

case ${1:-} in
  up)
    up >&2
    echo "export DOCKER_HOST=$DOCKER_HOST DOCKER_CONFIG=$DOCKER_CONFIG NEUROFED_OLDEST_DOCKER_CONFIG=$DIR/config-oldest"
    ;;
  base) base ;;
  base-arm64) base_arm64 ;;
  down) down ;;
  clean)
    down
    rm -rf "$DIR"
    ;;
  *) fail "expected up, base, base-arm64, down or clean, got '${1:-}'" ;;
esac

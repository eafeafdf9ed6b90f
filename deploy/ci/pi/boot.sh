#!/usr/bin/env bash
# Starts the system of build.sh, with 2 GiB and one core of a Raspberry Pi 5's kind. Its console is the standard output.
#
#   deploy/ci/pi/boot.sh KERNEL DISK [OPTION OF QEMU]...
#
# It reaches nothing but what FORWARD names, such as `,hostfwd=tcp:127.0.0.1:2222-:22`. INIT replaces systemd.
set -euo pipefail

kernel=$1
disk=$2
shift 2
address=10.0.2.15:::255.255.255.0:pi:eth0:off # in the network that QEMU emulates
exec qemu-system-aarch64 -machine virt,gic-version=3 -cpu cortex-a76 -m 2G \
  -nodefaults -display none -serial stdio -no-reboot -kernel "$kernel" \
  -append "console=ttyAMA0 root=/dev/vda rw panic=-1 cgroup_disable=memory ip=$address init=${INIT:-/sbin/init}" \
  -netdev "user,id=net,restrict=on${FORWARD:-}" -device virtio-net-device,netdev=net -device virtio-rng-device \
  "$@" -drive "if=none,id=root,format=raw,file=$disk" -device virtio-blk-device,drive=root # the last disk is vda

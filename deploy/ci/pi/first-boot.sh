#!/bin/sh
# The emulated system's first process, once: it configures the packages that build.sh has unpacked. QEMU ends with it.
set -eu
export PATH=/usr/sbin:/usr/bin

date --set "@$(stat --format %Y "$0")"
mkdir -p /etc/dpkg/dpkg.cfg.d /etc/dropbear
echo force-unsafe-io >/etc/dpkg/dpkg.cfg.d/emulated
/debootstrap/debootstrap --second-stage
echo pi >/etc/hostname
echo '127.0.0.1 localhost pi' >/etc/hosts
: >/etc/resolv.conf
dropbearkey -t ed25519 -f /etc/dropbear/dropbear_ed25519_host_key
cat >/etc/systemd/system/ssh.service <<UNIT
[Service]
ExecStart=/usr/sbin/dropbear -F -E -s
[Install]
WantedBy=multi-user.target
UNIT
ln -s ../ssh.service /etc/systemd/system/multi-user.target.wants/
ln -s /dev/null /etc/systemd/system/serial-getty@.service # it would wait for udev
sync
echo 'first boot: done'
sleep 1 # for the console

#!/bin/sh
# Removes the worker from this board, with its key, its models and its caches of examples. `install.sh --uninstall` runs
# this. The folders of --data stay, and so does the record of the privacy that runs have spent on them.
set -eu

root=/opt/neurofed
settings=/etc/neurofed
unit=/etc/systemd/system/neurofed-worker.service
# systemd keeps the folders of a dynamic user in `private`, and links to them
state=/var/lib/private/neurofed cache=/var/cache/private/neurofed
links='/var/lib/neurofed /var/cache/neurofed'

fail() {
  echo "install.sh: $*" >&2
  exit 60
}

list_data_folders() {
  {
    sed -n 's/^Environment="NEUROFED_DATA_FOLDERS=\(.*\)"$/\1/p' $unit.d/data.conf
    sed -n 's/^NEUROFED_DATA_FOLDERS=//p' $settings/worker.env
  } 2>/dev/null | tr : '\n' | cut -d = -f 2-
}

require_data_elsewhere() {
  list_data_folders | while IFS= read -r folder; do
    [ -e "$folder" ] || continue
    for ours in $root/a $root/b $settings $state $cache $links; do
      case $(readlink -f "$folder")/ in
        "$(readlink -m "$ours")"/*) fail "expected no data in $ours, which is to be deleted, got $folder: move it first" ;;
      esac
    done
  done
}

# What a folder has, but for one entry. A mount point stays
empty() { # FOLDER NAME
  [ ! -d "$1" ] || find "$1/" -mindepth 1 -maxdepth 1 ! -name "$2" -exec rm -rf --one-file-system {} +
  rmdir "$1" 2>/dev/null || true
}

require_data_elsewhere
if [ -e $unit ]; then systemctl disable --quiet --now neurofed-worker; fi
rm -rf $unit $unit.d /run/systemd/system.control/neurofed-worker.service $settings
systemctl daemon-reload
systemctl reset-failed neurofed-worker 2>/dev/null || true

for folder in $state /var/lib/neurofed; do
  empty "$folder/state" _privacy
  empty "$folder" state
done
for folder in $cache /var/cache/neurofed; do
  empty "$folder" ''
done
for link in $links; do
  if [ -L "$link" ] && [ ! -e "$link" ]; then rm "$link"; fi
done
if [ -d $root ]; then # also the environment of an older install.sh
  (cd $root && rm -rf a b bin lib lib64 include share pyvenv.cfg neurofed-worker.service install.sh install.log settings-before)
  rmdir $root 2>/dev/null || echo "install.sh: $root stays, because it has other files or is a mount point"
fi

echo "install.sh: the worker, its key and its caches are removed. The folders of --data are unchanged"
[ ! -d /var/lib/neurofed/state/_privacy ] ||
  echo "install.sh: /var/lib/neurofed/state/_privacy stays, so that a new worker knows how much privacy is spent"
echo "install.sh: if the aggregator still lists this board, run there: neurofed workers --remove NAME"

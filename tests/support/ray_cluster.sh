#!/bin/sh
# ray_cluster.sh FOLDER COMMAND...: runs a command on two Ray nodes, each with one core and its home in FOLDER.
# Start it only through `offline_ray.isolate`, with `ends_all`: nothing else stops the nodes.
# The second node is like another machine: it does not see FOLDER/driver, and a line to the pipe FOLDER/kill-second
# kills all its processes at once. Its Python first looks into FOLDER/second/python.
set -eu
folder=$1
shift
[ "$(ip -o link | wc -l)" = 1 ] || { echo "ray_cluster.sh: expected a network that has only loopback" >&2 && exit 1; }
unset RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER # `prepare_offline_ray` allows only one node, to keep Ray on loopback
sockets=$(mktemp -d /tmp/ray-XXXXXX) # a socket's path must be short
trap 'rm -rf "$sockets"' EXIT
RAY_AUTH_TOKEN=$(od -An -N32 -tx1 /dev/urandom | tr -d ' \n')
export RAY_AUTH_MODE=token RAY_AUTH_TOKEN
options="--node-ip-address 127.0.0.1 --num-cpus 1 --object-store-memory 100000000 --disable-usage-stats"

enter_home() { # NAME
  home=$folder/$1
  mkdir -p "$home/tmp" "$home/python"
  cp "$HOME/ray_bootstrap_config.yaml" "$home"
  export HOME="$home" XDG_STATE_HOME="$home/state" TMPDIR="$home/tmp" PYTHONPATH="$home/python${PYTHONPATH:+:$PYTHONPATH}"
  export NEUROFED_EXAMPLE_CACHE="$home/cache" NEUROFED_FROZEN_CACHE="$home/cache"
}

mkdir -p "$folder/driver"
mkfifo "$folder/kill-second" "$folder/second-started"
# shellcheck disable=SC2086 # each word is an option
(enter_home first && ray start $options --head --port 6379 --include-dashboard false --temp-dir "$sockets")
# shellcheck disable=SC2016 # the inner shell expands them
(enter_home second && exec unshare --pid --fork --kill-child --mount-proc sh -c '
  mount -t tmpfs none "$1/driver" && ray start $2 --address 127.0.0.1:6379
  echo $? >"$1/second-started"
  read -r _ <"$1/kill-second"' sh "$folder" "$options") &
[ "$(cat "$folder/second-started")" = 0 ]
RAY_ADDRESS=127.0.0.1:6379 "$@"

#!/bin/sh
# ray_cluster.sh FOLDER COMMAND...: runs a command on two Ray nodes, each with one core and its home in FOLDER.
# Start it only through `offline_ray.isolate`, with `ends_all`: nothing else stops the nodes.
set -eu
folder=$1
shift
[ "$(ip -o link | wc -l)" = 1 ] || { echo "ray_cluster.sh: expected a network that has only loopback" >&2 && exit 1; }
unset RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER # `prepare_offline_ray` allows only one node, to keep Ray on loopback
sockets=$(mktemp -d /tmp/ray-XXXXXX) # a socket's path must be short
trap 'rm -rf "$sockets"' EXIT
RAY_AUTH_TOKEN=$(od -An -N32 -tx1 /dev/urandom | tr -d ' \n')
export RAY_AUTH_MODE=token RAY_AUTH_TOKEN

start_node() { # NAME OPTION...
  home=$folder/$1
  shift
  mkdir "$home"
  cp "$HOME/ray_bootstrap_config.yaml" "$home"
  HOME=$home XDG_STATE_HOME=$home/state ray start --node-ip-address 127.0.0.1 --num-cpus 1 \
    --object-store-memory 100000000 --disable-usage-stats "$@"
}

start_node first --head --port 6379 --include-dashboard false --temp-dir "$sockets"
start_node second --address 127.0.0.1:6379
RAY_ADDRESS=127.0.0.1:6379 "$@"

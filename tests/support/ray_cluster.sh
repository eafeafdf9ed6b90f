#!/bin/sh
# ray_cluster.sh FOLDER COMMAND...: runs a command on two Ray nodes, each with one core and its home in FOLDER.
# Start it only through `offline_ray.isolate`, with `ends_all`: nothing else stops the nodes.
set -eu
folder=$1
shift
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

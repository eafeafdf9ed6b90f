#!/bin/sh
# What a container of the image does, by its first word. Any other word is a command of neurofed.
#
#   server      the aggregator, at NEUROFED_LISTEN. Boards call NEUROFED_PUBLIC_HOST, at the first of NEUROFED_PUBLIC_PORTS
#   worker      a worker of NEUROFED_AGGREGATOR, named NEUROFED_WORKER_NAME or, as a replica, worker-N; see take_number.
#               With NEUROFED_DATA_NAME it offers the folder /data/WORKER under that name; see data_folder
#   camera      a worker with its page and its port for predictions, which keeps its frames in /state/frames
#   health      does the aggregator or the worker of this container work? A worker does while an aggregator serves it
#   page        prints the address of this container's page on the host (NEUROFED_PAGE), and its token
#   workers     who has joined the aggregator at NEUROFED_WORKERS_ADDRESS or, without, that of this container
#   provision   certificates in /pki for NEUROFED_WORKERS replicas and for NEUROFED_NAMED_WORKERS. Other containers find
#               theirs in what is /handout here.
#               It also renews those that are due, and adds NEUROFED_HOSTS to the aggregator's.
#               A worker whose certificate is revoked gets a new key.
#               With words: neurofed provision WORD there, and hand out again. Example: provision revoke worker-3
#   backup      writes an archive of the volumes to the standard output; `restore` reads one into empty volumes
#   as-owner    runs the other words as the owner of the current folder
set -eu

export NEUROFED_HEALTH_FILE=/tmp/healthy
export NEUROFED_INVITATIONS="${NEUROFED_INVITATIONS:-/runs/.invitations}" # /tls is read-only
# The saved versions of a user's package must outlast the image, so they are on this container's volume
case ${1:-} in worker | camera) volume=/state ;; *) volume=/runs ;; esac
export NEUROFED_CODE_DIR="${NEUROFED_CODE_DIR:-$volume/.code}"
aggregator=${NEUROFED_AGGREGATOR:-aggregator:9050}
listen=${NEUROFED_LISTEN:-0.0.0.0:9050}

# Replicas are alike but for the number in the container's name, by which the engine's DNS knows its address.
find_replica_number() {
  for address in $(hostname -i); do
    number=$(getent -s hosts:dns hosts "$address" | sed -n 's/^[^ ]* *[^ .]*[-_]\([0-9][0-9]*\)\..*$/\1/p')
    [ -z "$number" ] || { echo "$number" && return; }
  done
  echo "entrypoint: expected a container name that ends in a number, got none: set NEUROFED_WORKER_NAME" >&2
  exit 10
}

lock_number() { # NUMBER: this container has it until its end
  exec 8>"/state/.worker-$1.lock"
  flock -n 8 && number=$1
}

# Set $number, from 1 to the count that `provision` has handed out. That is the replica's own number if possible. But of
# five replicas, Compose 2.26 may keep the third and the fourth, which would have neither the right names nor data.
take_number() {
  own=$(find_replica_number)
  number=$own
  [ -s /tls/count ] && [ -w /state ] || return 0
  for _ in $(seq 30); do # a surplus replica may still be stopping
    count=$(cat /tls/count)
    if [ "$own" -le "$count" ] && lock_number "$own"; then return; fi
    sleep 1 # the others take their own numbers first
    for free in $(seq "$count"); do
      if lock_number "$free"; then return; fi
    done
  done
  free=$((count + 1)) # `--scale` has started more replicas
  [ "$own" -le "$count" ] || free=$own
  until lock_number "$free"; do free=$((free + 1)); done
}

# When the count falls below this worker's number and a lower one is free, end the worker. The engine starts it again
watch_count() {
  while sleep 5 && kill -0 $$ 2>/dev/null; do
    count=$(cat /tls/count)
    [ "$number" -gt "$count" ] || continue
    for free in $(seq "$count"); do
      if flock -n "/state/.worker-$free.lock" true; then kill $$ && return; fi
    done
  done
}

use_credentials() { # of a folder in /tls, where there is one; without, NEUROFED_INSECURE decides
  if [ -d "/tls/$1" ]; then export NEUROFED_TLS_DIR="/tls/$1"; fi
}

# `neurofed data split` counts from 0, and replicas count from 1: the worker after the last folder takes worker-0
data_folder() { # WORKER
  number=${1#worker-}
  case $number in
    '' | 0* | *[!0-9]*) ;;
    *) if [ ! -e "/data/$1" ] && [ -d "/data/worker-$((number - 1))" ] && [ -d /data/worker-0 ]; then set -- worker-0; fi ;;
  esac
  echo "/data/$1"
}

# /tmp is small and counts as memory, but a round's updates or a worker's decoded videos can take gigabytes
use_temporary_folder() { # FOLDER on a volume
  if [ -z "${TMPDIR:-}" ] && rm -rf "$1" 2>/dev/null && mkdir -p "$1" 2>/dev/null; then export TMPDIR="$1"; fi
}

use_public_address() {
  [ -n "${NEUROFED_PUBLIC_HOST:-}" ] || return 0
  host=$NEUROFED_PUBLIC_HOST
  case $host in *:*) host="[$host]" ;; esac
  ports=${NEUROFED_PUBLIC_PORTS:-9050-9052}
  ports=${ports##*:}
  export NEUROFED_SERVER_PUBLIC_ADDRESS="$host:${ports%-*}"
}

# Names that the aggregator's certificate has already stay, because boards may call it by them
add_hosts() {
  [ -n "${NEUROFED_HOSTS:-}" ] || return 0
  known=$(python -c 'import pathlib, sys
from neurofed.security.identity import read_hosts
print(*read_hosts(pathlib.Path(sys.argv[1]).read_bytes()))' "$pki/server/tls.crt")
  set --
  for host in $NEUROFED_HOSTS; do
    case " $known " in *" $host "*) ;; *) set -- "$@" --host "$host" ;; esac
  done
  [ $# != 0 ] || return 0
  for host in $known; do set -- "$@" --host "$host"; done
  neurofed provision issue "$pki" server --renew "$@"
}

# With a revoked key, a container would restart for ever, and `up --wait` would fail. The old key stays revoked
discard_revoked_keys() { # WORKERS
  revoked=$(python -c 'import pathlib, sys
from neurofed.security.pki import Pki
print(*filter(Pki(pathlib.Path(sys.argv[1])).has_revoked_key, sys.argv[2].split()))' "$pki" "$1")
  for name in $revoked; do
    echo "entrypoint: the certificate of $name is revoked, but Compose runs this worker. It gets a new key" >&2
    rm -r "$pki/worker-$name"
  done
}

hand_out_text() { # PATH TEXT
  echo "$2" >"/handout/$1.new"
  mv -f "/handout/$1.new" "/handout/$1"
}

# Copy folders of credentials to where other containers see them, each file whole or not at all
hand_out() {
  target=/handout/$1
  shift
  for folder in "$@"; do
    [ -d "$folder" ] || continue # a join token, worker-9.token, may lie beside the workers' folders
    mkdir -p "$target/${folder##*/}"
    for file in "$folder"/*; do
      cp "$file" "$target/.new"
      mv -f "$target/.new" "$target/${folder##*/}/${file##*/}"
    done
  done
}

provision() {
  umask 077
  pki=/pki/federation
  is_command=${1:-}
  workers="$(seq -s ' ' -f worker-%.0f "${NEUROFED_WORKERS:-5}") ${NEUROFED_NAMED_WORKERS:-}"
  if [ $# != 0 ]; then
    command=$1
    shift
    neurofed provision "$command" $pki "$@"
    [ "$command" != token ] ||
      echo "entrypoint: this aggregator does not accept that token. For a board, run: docker compose run --rm cli invite NAME" >&2
  elif [ ! -d $pki ]; then
    for host in ${NEUROFED_HOSTS:-}; do set -- "$@" --host "$host"; done
    neurofed provision init $pki --host "${aggregator%:*}" "$@"
  else
    neurofed provision renew $pki
    add_hosts
    discard_revoked_keys "$workers"
  fi
  set --
  for name in $workers; do
    [ -d "$pki/worker-$name" ] || set -- "$@" "$name"
  done
  [ $# = 0 ] || neurofed provision issue $pki worker "$@"
  if [ ! -e $pki/http/tokens ]; then
    mkdir $pki/http
    python -c 'from secrets import token_hex as t; print(f"operator {t(24)}\nviewer {t(24)}")' >$pki/http/tokens
  fi
  hand_out aggregator $pki/server $pki/viewer $pki/http
  hand_out workers "$pki"/worker-*
  if [ -z "$is_command" ]; then # only `up` knows how many replicas there are
    hand_out_text workers/count "${NEUROFED_WORKERS:-5}"
    hand_out_text aggregator/server/compose-workers.txt "$workers" # the aggregator refuses to remove these
  fi
  hand_out operator $pki/operator
  umask 022 # monitoring programs run as other users, and only they see this folder
  sed -n 's/^viewer //p' $pki/http/tokens >/handout/monitoring/viewer-token
  for file in ca.crt tls.crt tls.key; do cat "$pki/viewer/$file" >"/handout/monitoring/$file"; done
}

# Only the image's user can read the operator's key, so the owner gets a copy in memory
run_as_owner() {
  owner=$(stat --format %u "$PWD") group=$(stat --format %g "$PWD")
  setpriv --reuid neurofed --regid neurofed --clear-groups tar -c -C /tls . |
    setpriv --reuid "$owner" --regid "$group" --clear-groups sh -c 'mkdir /tmp/keys && tar -x --no-same-owner -C /tmp/keys'
  export NEUROFED_TLS_DIR=/tmp/keys/operator USER=owner
  # The group of the image's user may read the runs
  exec setpriv --reuid "$owner" --regid "$group" --groups neurofed tini -- entrypoint "$@"
}

# Archives reach gigabytes, so tar prints a line for each 100 MB
archive() {
  tar --gzip --checkpoint=10000 --checkpoint-action='echo=%{read,written}T' -C / "$@"
}

restore() {
  if [ -n "$(find /pki /runs /state /camera -type f -print -quit)" ]; then
    echo "entrypoint: the volumes are not empty. Back them up, and remove them with: docker compose --profile '*' down --volumes" >&2
    exit 10
  fi
  archive -xp
}

case ${1:-} in
  server)
    shift
    use_credentials server
    use_public_address
    export NEUROFED_SHARE_WITH_GROUP=1 # see run_as_owner
    # Downloaded and converted backbones: on a volume of their own, or else beside the runs
    if [ -w /cache ]; then cache=/cache; else cache=/runs/.cache; fi
    export HF_HOME="${HF_HOME:-$cache/huggingface}" NEUROFED_FROZEN_CACHE="${NEUROFED_FROZEN_CACHE:-$cache}"
    use_temporary_folder $cache/.tmp
    exec neurofed server --listen "$listen" --out /runs "$@"
    ;;
  worker)
    shift
    name=${NEUROFED_WORKER_NAME:-}
    if [ -z "$name" ]; then
      take_number
      name=worker-$number
      if [ -s /tls/count ] && [ -w /state ]; then (exec 8>&- >/dev/null 2>&1 && watch_count) & fi
    fi
    use_credentials "worker-$name"
    if [ -n "${NEUROFED_DATA_NAME:-}" ]; then
      folder=$(data_folder "$name")
      export NEUROFED_DATA_FOLDERS="$NEUROFED_DATA_NAME=$folder"
    fi
    use_temporary_folder "/state/$name/.tmp"
    exec neurofed worker join "$aggregator" --name "$name" --state-dir "/state/$name" "$@"
    ;;
  camera)
    shift
    mkdir -p /state/frames
    export NEUROFED_DATA_FOLDERS="$NEUROFED_DATA_NAME=/state/frames" NEUROFED_DATA_NAME=
    # On these addresses, both ports use TLS and ask who calls. Compose decides where the host publishes them
    exec entrypoint worker --page 0.0.0.0:8080 --serve 0.0.0.0:8070 "$@"
    ;;
  health)
    [ -n "$(find $NEUROFED_HEALTH_FILE -mmin -1)" ] # the process touches it every few seconds
    ;;
  page)
    page=${NEUROFED_PAGE:-127.0.0.1:8080}
    case $page in 0.0.0.0:*) page=127.0.0.1:${page##*:} ;; *:*) ;; *) page=127.0.0.1:$page ;; esac
    tokens=${NEUROFED_HTTP_TOKEN_FILE:-/state/${NEUROFED_WORKER_NAME:?run this in the aggregator or the camera}/page.token}
    token=$(sed -n 's/^operator //p' "$tokens")
    printf 'page:  https://%s\ntoken: %s\n' "$page" "$token"
    ;;
  workers) # who has joined: for status displays, which need not know where the certificates are
    shift
    use_credentials viewer
    exec neurofed workers --address "${NEUROFED_WORKERS_ADDRESS:-127.0.0.1:${listen##*:}}" "$@"
    ;;
  provision)
    shift
    provision "$@"
    ;;
  backup)
    archive -c --exclude=.tmp pki runs state camera
    ;;
  restore)
    restore
    ;;
  as-owner)
    shift
    run_as_owner "$@"
    ;;
  *)
    exec neurofed "$@"
    ;;
esac

#!/bin/sh
# Before the worker starts: what systemd hands over in CREDENTIALS_DIRECTORY goes to STATE_DIRECTORY, readable for the
# worker's user alone. An empty file is none, and then what the worker has got by itself stays. The arguments
# are the worker's command, which replaces this script.
set -eu
worker_umask=$(umask)
umask 077

keep() { # FILE TARGET
  # Only a change is written: the worker must start also on a full or read-only disk
  if [ -s "$CREDENTIALS_DIRECTORY/$1" ] && ! cmp -s "$CREDENTIALS_DIRECTORY/$1" "$2"; then
    cp "$CREDENTIALS_DIRECTORY/$1" "$2.new"
    mv -f "$2.new" "$2"
  fi
}

mkdir -p "$STATE_DIRECTORY/tls"
keep join.token "$STATE_DIRECTORY/join.token"
# The worker renews its certificate, so a given one is copied only once
copied=$STATE_DIRECTORY/tls/given.sha256
given=$(cd "$CREDENTIALS_DIRECTORY" && sha256sum ca.crt tls.crt tls.key)
if [ "$given" != "$(cat "$copied" 2>/dev/null)" ]; then
  for name in ca.crt tls.crt tls.key; do
    keep $name "$STATE_DIRECTORY/tls/$name"
  done
  sync "$STATE_DIRECTORY"/tls/* 2>/dev/null || true # else a power cut could leave the note without the files
  echo "$given" >"$copied"
fi
umask "$worker_umask" # with a camera, a group may change the frames
exec "$@"

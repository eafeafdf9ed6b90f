#!/bin/sh
# Prints the secrets of a federation for `kubectl apply --server-side -f -`, from the folder of `neurofed provision init`.
# The keys of the authority, the operator and the boards stay in that folder, because no pod uses them. The aggregator
# gets the issuer's, with which it renews the workers.
# For monitoring, put lines `operator TOKEN` and `viewer TOKEN` into http/tokens.
set -eu

pki=${1:?expected the folder that neurofed provision made}
namespace=${2:-neurofed}

secret() { # NAME
  printf -- '---\napiVersion: v1\nkind: Secret\nmetadata: {name: %s, namespace: %s}\ntype: Opaque\ndata:\n' "$1" "$namespace"
}

entry() { # KEY FILE
  printf '  %s: %s\n' "$1" "$(base64 <"$2" | tr -d '\n')"
}

for role in server viewer; do
  secret "neurofed-$role"
  for file in "$pki/$role"/*; do
    [ ! -f "$file" ] || entry "${file##*/}" "$file" # an aggregator keeps its invitations in a folder there
  done
done
if [ -e "$pki/http/tokens" ]; then
  secret neurofed-http
  entry tokens "$pki/http/tokens"
  secret neurofed-monitoring
  entry ca.crt "$pki/server/ca.crt"
  sed -n 's/^viewer //p' "$pki/http/tokens" | tr -d '\n' | entry viewer-token /dev/stdin
fi
secret neurofed-workers
for folder in "$pki"/worker-worker-*; do
  case ${folder##*/worker-worker-} in *[!0-9]*) continue ;; esac # pods are worker-0, worker-1 and so on
  for file in ca.crt tls.crt tls.key; do
    [ -f "$folder/$file" ] || { echo "secrets.sh: $folder/$file is missing" >&2 && exit 1; }
    entry "${folder##*/worker-}.$file" "$folder/$file"
  done
done

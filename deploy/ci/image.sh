#!/usr/bin/env bash
# Builds the images as users do, with `docker compose build`, in the engine of engine.sh. That engine reaches no package
# index, so this script first puts the wheels into the engine's mirror.
# Each image's bill of materials is written beside the engine: neurofed-worker.cdx.json, neurofed-server.cdx.json.
set -euo pipefail
cd "$(dirname "$0")/../.."

PYTHON=${PYTHON:-python3}
DIR=${NEUROFED_ENGINE_DIR:-/var/tmp/neurofed-engine}
export DOCKER_HOST=unix://$DIR/docker.sock DOCKER_CONFIG=$DIR/config

# Dependencies again only when they change
mkdir -p "$DIR/wheels"
"$PYTHON" deploy/docker/requirements.py pyproject.toml images,privacy,video "${NEUROFED_EXTRAS:-}" >"$DIR/requirements.txt"
echo hatchling >>"$DIR/requirements.txt"
key=$(cat "$DIR/requirements.txt" constraints.txt | sha256sum | cut -c1-16)
if [ ! -d "$DIR/wheels/$key" ]; then
  rm -rf "$DIR/wheels"/*
  "$PYTHON" -m pip wheel -qq -c constraints.txt -w "$DIR/wheels/$key.part" -r "$DIR/requirements.txt"
  mv "$DIR/wheels/$key.part" "$DIR/wheels/$key"
fi
ln -sfn "$DIR/wheels/$key" "$DIR/mirror/wheels"

docker compose build >"$DIR/build.log" 2>&1 || { tail -40 "$DIR/build.log" >&2 && exit 1; }
for target in server worker; do
  PYTHON=$PYTHON deploy/docker/sbom.sh "neurofed-$target" "$DIR/neurofed-$target.cdx.json"
done
docker images --format '{{.Repository}} {{.Size}}' | grep -E '^neurofed-(server|worker) '

#!/usr/bin/env bash
# Builds what is released, for x86-64 and 64-bit ARM:
#
#   deploy/release.sh                      a folder for boards of each kind: wheels, and the scripts that install them
#   deploy/release.sh registry.example/me  the images, too, and pushes them there: each tag is for both kinds
#
#   --extras video,events    optional packages, which the folders then install
#   --only aarch64           the folder for one kind: aarch64 or x86_64
#
# The folders are build/release/VERSION/board-x86_64 and board-aarch64. Needs gcc and gcc-aarch64-linux-gnu. Images are
# made of the same wheels, and `images`, `privacy` and `video`. Docker needs BuildKit, and QEMU for the other kind.
#
#   PYTHON_VERSION=3.11      Python of the boards and the images
#   TORCH_BACKEND=cpu        uv knows where this torch is. Empty: the usual index, with the last torch for ARM without CUDA
#   BASE=python:3.11-slim    the image to start from, for both kinds
set -euo pipefail
cd "$(dirname "$0")/.."

PYTHON=${PYTHON:-.venv/bin/python}
UV=${UV:-.venv/bin/uv}
PYTHON_VERSION=${PYTHON_VERSION:-3.11}
TORCH_BACKEND=${TORCH_BACKEND-cpu}
BASE=${BASE:-python:$PYTHON_VERSION-slim}
export DOCKER_BUILDKIT=1
declare -A COMPILER=([x86_64]=gcc [aarch64]=aarch64-linux-gnu-gcc)
declare -A PLATFORM=([x86_64]=amd64 [aarch64]=arm64)

fail() {
  echo "release.sh: $*" >&2
  exit 1
}

# The dependencies for a kind of processor, which need not be the one here: uv finds versions that fit, and pip gets them
dependencies() { # MACHINE FOLDER [EXTRAS]
  local wanted=$work/wanted.txt limits=$work/limits.txt found=$work/found-$1.txt index=() from=() platforms=() number place
  "$PYTHON" deploy/docker/requirements.py pyproject.toml "${3:-}" >"$wanted"
  cp constraints.txt "$limits"
  if [ -n "$TORCH_BACKEND" ]; then
    index=(--torch-backend "$TORCH_BACKEND")
  elif [ "$1" = aarch64 ]; then
    sed -i 's/^torch==.*/torch==2.9.1/' "$limits"
  fi
  if [ -n "${PIP_FIND_LINKS:-}" ]; then index+=(--find-links "$PIP_FIND_LINKS"); fi
  "$UV" pip compile --quiet --no-header --no-annotate --emit-index-annotation --only-binary :all: --python-platform "$1-manylinux_2_34" \
    --python-version "$PYTHON_VERSION" --constraint "$limits" "${index[@]}" --output-file "$found" "$wanted" ||
    fail "expected wheels of all packages${3:+ and of the extras $3} for $1 and Python $PYTHON_VERSION, got the error above"
  while read -r place; do from+=(--extra-index-url "$place"); done < <(sed -n 's/^ *# from \(http.*\)/\1/p' "$found" | sort -u)
  for number in $(seq 34 -1 17); do platforms+=(--platform "manylinux_2_${number}_$1"); done
  "$PYTHON" -m pip download --quiet --no-deps --only-binary :all: --python-version "$PYTHON_VERSION" \
    "${platforms[@]}" --platform "manylinux2014_$1" --platform "manylinux1_$1" "${from[@]}" \
    --requirement "$found" --dest "$2"
}

board() { # MACHINE
  local folder=$work/board-$1
  command -v "${COMPILER[$1]}" >/dev/null || fail "expected ${COMPILER[$1]}, got none: apt-get install gcc gcc-aarch64-linux-gnu"
  NEUROFED_REQUIRE_KERNELS=1 NEUROFED_MACHINE=$1 CC=${COMPILER[$1]} \
    "$PYTHON" -m pip wheel --quiet --no-deps --wheel-dir "$folder" .
  dependencies "$1" "$folder" "$extras"
  echo "$extras" >"$folder/extras.txt"
  grep '^deploy/edge/' server/boards/project_files.txt | xargs cp -t "$folder"
}

# Before the wheels, which take minutes
check_engine() {
  local platform told
  for platform in "${PLATFORM[@]}"; do
    told=$(printf 'FROM %s\nRUN true\n' "$BASE" |
      docker build --no-cache --progress plain --output type=cacheonly --platform "linux/$platform" - 2>&1) && continue
    [[ $told != *"exec format error"* ]] ||
      fail "expected QEMU for linux/$platform, got 'exec format error': apt-get install qemu-user-static binfmt-support"
    fail "expected Docker with BuildKit, and $BASE for linux/$platform, got:"$'\n'"$told"
  done
}

# The Dockerfile's context, with wheels as uv's source. Only the stages that need it are emulated: those that install files
# run on the engine's own processor, several times as fast, and uv.toml says which one the files are for
context() { # MACHINE BOARDS FOLDER
  local wheels=$3/wheels
  mkdir -p "$3"/deploy/{docker,edge} "$wheels/dependencies" "$wheels/package" "$3"/{neurofed,neuro_engine,server,worker,workloads}
  cp deploy/docker/{entrypoint.sh,install.sh,plugins.sh,requirements.py} "$3/deploy/docker"
  cp deploy/edge/slim.sh "$3/deploy/edge"
  cp pyproject.toml hatch_build.py README.md LICENSE "$3"
  cp -l "$2/board-$1"/*.whl "$wheels/dependencies"
  dependencies "$1" "$wheels/dependencies" "images,privacy,video,$extras"
  cp "$work/found-$1.txt" "$3/constraints.txt"
  mv "$wheels"/dependencies/neurofed-*.whl "$wheels/package"
  printf '[pip]\nno-index = true\nfind-links = ["."]\npython-platform = "%s-manylinux_2_34"\n' "$1" >"$wheels/dependencies/uv.toml"
  # shellcheck disable=SC2016 # Docker puts in what BUILDPLATFORM is
  sed '/ AS runtime$/! s/^FROM [$]/FROM --platform=$BUILDPLATFORM $/' deploy/docker/Dockerfile >"$3/Dockerfile"
}

images() { # REGISTRY VERSION
  local machine target image insecure=()
  case $1 in 127.0.0.1:* | localhost:*) insecure=(--insecure) ;; esac # without TLS there, as for the engine
  export BUILDX_NO_DEFAULT_ATTESTATIONS=1 # with them, an image is a list already, and cannot be put into one
  for machine in aarch64 x86_64; do
    context "$machine" "build/release/$2" "$work/$machine"
    for target in server worker; do
      image=$1/neurofed-$target:${2//+/-}-${PLATFORM[$machine]}
      docker build --quiet --platform "linux/${PLATFORM[$machine]}" --target $target --build-arg BASE="$BASE" --build-arg PACKAGE=neurofed \
        --build-arg VERSION="$2" --build-arg REVISION="$revision" --build-arg EXTRAS="$extras" --tag "$image" "$work/$machine"
      docker push --quiet "$image"
    done
  done
  for target in server worker; do
    image=$1/neurofed-$target:${2//+/-}
    docker manifest create "${insecure[@]}" --amend "$image" "$image-amd64" "$image-arm64"
    docker manifest push "${insecure[@]}" --purge "$image"
    echo "release.sh: pushed $image" >&2
  done
}

extras='' registry='' machines=(x86_64 aarch64)
while [ $# -gt 0 ]; do
  case $1,${2:-} in
    --extras,?*) extras=${extras:+$extras,}$2 && shift ;;
    --only,x86_64 | --only,aarch64) machines=("$2") && shift ;;
    -*) fail "expected --extras LIST, --only aarch64 or --only x86_64, got $1 ${2:-}" ;;
    *) [ -z "$registry" ] || fail "expected one registry, got $registry and $1"; registry=$1 ;;
  esac
  shift
done
[ -z "$registry" ] || [ ${#machines[@]} = 2 ] || fail "expected no --only with a registry: each image is for both kinds"
[ -z "$registry" ] || check_engine
command -v "$PYTHON" >/dev/null || fail "there is no $PYTHON: run 'make .venv/run' first, or set PYTHON"
[ -z "$extras" ] || "$PYTHON" deploy/docker/requirements.py pyproject.toml "$extras" >/dev/null # refuses an unknown one
revision=$(git rev-parse --short=12 HEAD || echo unknown)
mkdir -p build/release
work=$(mktemp -d build/release/.part-XXXXXX)
trap 'rm -rf "$work"' EXIT
for machine in "${machines[@]}"; do board "$machine"; done
version=$(basename "$work/board-${machines[0]}"/neurofed-*.whl | cut -d - -f 2)
mkdir -p "build/release/$version"
for machine in "${machines[@]}"; do
  rm -rf "build/release/$version/board-$machine"
  mv "$work/board-$machine" "build/release/$version"
  du -sh "build/release/$version/board-$machine"
done
[ -z "$registry" ] || images "$registry" "$version"

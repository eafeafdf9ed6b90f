#!/bin/sh
# Runs in the image's build stages, beside the sources. The commands are the same for every source of packages: pip and
# uv read theirs from the base image's /etc/pip.conf and /etc/uv/uv.toml, and by default use the public indexes.
#
#   install.sh dependencies    into a virtual environment, /opt/neurofed, with the torch for TORCH_BACKEND (cpu, cu128, ...).
#                              uv takes that from download.pytorch.org, even beside a mirror. With `index`, it does not
#   install.sh package         into a folder for Python's path, /opt/package
set -eu

environment=/opt/neurofed

install() {
  uv pip install --python $environment/bin/python --quiet --no-cache --compile-bytecode "$@"
}

case $1 in
  dependencies)
    python -m pip install --quiet --no-cache-dir --root-user-action ignore --constraint constraints.txt uv
    python -m venv --without-pip $environment
    [ "$TORCH_BACKEND" = index ] || export UV_TORCH_BACKEND="$TORCH_BACKEND"
    install --constraint constraints.txt --requirement requirements.txt
    rm -rf "$environment"/lib/python3.*/site-packages/torch/include # the final image has no C++ compiler
    sh slim.sh $environment
    ;;
  package)
    export NEUROFED_REQUIRE_KERNELS=1 # the final image has no compiler
    install --no-deps --target /opt/package "$PACKAGE"
    chmod -R a+rX /opt/package # a wheel may keep the modes of the clone's files
    ;;
esac

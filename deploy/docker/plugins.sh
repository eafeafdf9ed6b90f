#!/bin/sh
# Runs in a build stage. Installs the operator's packages and the dependencies that the image lacks into /opt/plugins.
#
#   plugins.sh NAMES    folders or wheels in the clone's folder `packages`, with commas between them
set -eu

mkdir /opt/plugins
[ -n "$1" ] || exit 0
names=$1
set -f --
IFS=', '
for name in $names; do
  if [ ! -e "packages/$name" ]; then
    echo "NEUROFED_PACKAGE: there is no packages/$name in the clone: put your project's folder or its wheel there" >&2
    exit 1
  fi
  set -- "$@" "./packages/$name"
done

# An environment that sees NeuroFed and its dependencies, so that pip installs only what is new
python -m venv --without-pip --system-site-packages /tmp/plugins
set +f
site=$(echo /tmp/plugins/lib/python3.*/site-packages)
printf '%s\n' /opt/package /opt/neurofed/lib/python3.*/site-packages >"$site/image.pth"
sh deploy/edge/add_packages.sh /tmp/plugins/bin/python packages "$@"
rm "$site/image.pth"
cp -a "$site/." /opt/plugins
chmod -R a+rX /opt/plugins

#!/bin/sh
# Makes this board a worker that starts with it: a virtual environment, a systemd unit, and a token or a certificate.
# On a board that is a worker already, it installs this version beside the one in use. If the worker does not join,
# the version and the settings before are put back.
#
# The command that `neurofed invite` prints runs this script. Such a board keeps it as /opt/neurofed/install.sh. From a clone:
#
#   sudo deploy/edge/install.sh agg.example:9050 --token board-3.token
#   sudo deploy/edge/install.sh agg.example:9050 --tls worker-board-3
#   sudo deploy/edge/install.sh                       upgrade, or change an option
#   sudo deploy/edge/install.sh --back                put the version before back
#   sudo deploy/edge/install.sh --uninstall           remove the worker with its key and caches, but not its data
#   deploy/edge/install.sh --check                    only look whether the board can be a worker
#
#   --token FILE     join token, as `neurofed provision token` makes it. An invitation gives -, and NAME:SECRET as input.
#                    Without NAME, the worker is named after this host
#   --tls FOLDER     or a folder with ca.crt, tls.crt and tls.key, as `neurofed provision issue` makes it
#   --enrol-address HOST:PORT
#                    where the token is exchanged, by default at the port after the aggregator's
#   --fallback-address HOST:PORT
#                    the aggregator's address, if nothing answers at the present one. `invite --upgrade` gives it
#   --proxy URL      reach the aggregator through this HTTP proxy; off ends that. By default a new board takes
#                    http_proxy, if only that reaches the aggregator
#   --wheels FOLDER  take packages from there: for a board without a way to a package index. By default the folder of
#                    this script, if it has wheels
#   --memory SIZE    limit of the worker, such as 1200M or 2G; by default 1G
#   --rest-above C   let training rest while the board is hotter than C degrees Celsius, from 30 to 120; off ends that
#   --chip CHIP      chip to emulate where a run names none
#   --device DEVICE  cpu, or cuda to train on an NVIDIA GPU
#   --data NAME=FOLDER
#                    local data to train on, repeatable
#   --serve PORT     answer predictions at this port, or at HOST:PORT; off ends that
#   --camera ADDRESS answer for this camera, and keep frames that need a label in the first folder of --data: rtsp://...,
#                    http://..., /dev/video0, or a file with one of them; off ends that
#   --window SECONDS until there is a model, keep clips of actions of about this length; off keeps images
#   --page PORT      the board's page at this port, or at HOST:PORT, such as 0.0.0.0:8080; off ends it
#   --privacy-budget EPSILON
#                    the most that all runs may spend on each data name, from 0.1 to 1000; off ends the limit
#   --trust-aggregator
#                    for your own aggregator: one board, and one changed example, are enough for a head refit;
#                    --no-trust-aggregator ends that
#   --extras LIST    optional packages, such as video,events, or none. A folder of wheels adds those that it was made with
#   --package FILE   the wheel of your own workload or other plug-in, repeatable. An invitation gives the name of a package
#                    that came with this script. It replaces another version, and stays in later upgrades
#
# What is not given stays as it was. The output of apt, uv and pip goes to /opt/neurofed/install.log.
set -eu
umask 022 # the worker's user reads what is installed

here=$(cd "$(dirname "$0")" && pwd)
source=$(cd "$here/../.." && pwd) # a clone, or what an aggregator has served. Only the latter has PKG-INFO
root=/opt/neurofed # has two environments, a and b: one is in use, the other has the version before
settings=/etc/neurofed
dropins=/etc/systemd/system/neurofed-worker.service.d
lock=/run/neurofed-install.lock
log=$root/install.log
token='' tls='' wheels='' memory='' rest_above='' chip='' device='' serve='' camera='' window='' page='' budget='' trust='' extras='' check='' back='' address=''
enrol_address='' token_text='' fallback_address='' proxy='' uninstall=''
data='' # NAME=FOLDER:NAME=FOLDER
plugins='' # paths of wheels, a line each
newline='
'
group=neurofed-data # the worker's: it may read private data, and write to the folder of a camera
if ls "$here"/neurofed-*.whl >/dev/null 2>&1; then wheels=$here; fi

fail() {
  echo "install.sh: $*" >&2
  exit 60
}

show_step() {
  echo "install.sh: $*"
  echo "== $*" >>$log
}

run_logged() { "$@" >>$log 2>&1; }

fail_step() {
  tail -n 20 $log >&2
  fail "$*
  The whole log is $log"
}

add_data() { # NAME=FOLDER
  name=${1%%=*} folder=${1#*=}
  case $name in
    "$1" | '' | [_-]* | *[!A-Za-z0-9_-]*) fail "expected --data NAME=FOLDER, the name of letters, digits, _ and -, got $1" ;;
  esac
  [ ${#name} -le 40 ] || fail "expected a name of at most 40 characters for --data, got $name"
  case ":$data" in *":$name="*) fail "expected each name of --data once, got $name twice" ;; esac
  [ -d "$folder" ] || fail "expected a folder for --data $name, got $folder: correct the path, or mount its disk first"
  folder=$(cd "$folder" && pwd -P)
  case $folder in
    *[:%\"\\]* | *[[:cntrl:]]*) fail "expected a folder without : % \" \\ in its path for --data $name, got $folder: rename it" ;;
  esac
  data=${data:+$data:}$name=$folder
}

add_plugin() { # FILE or NAME
  wheel=$1
  for served in "$source/served-packages/$1"/*.whl; do [ ! -f "$served" ] || wheel=$served; done
  case $wheel in *[[:cntrl:]]*) ;; *.whl) [ ! -f "$wheel" ] || { plugins=$plugins$wheel$newline && return; } ;; esac
  fail "expected a wheel for --package, got $1: \`pip wheel --no-deps FOLDER\` makes one"
}

# Make $token_text, the content of a token's file, from the invitation's NAME:SECRET and the authority that came with this script
read_token() {
  [ -e "$here/ca.crt" ] || fail "expected a file for --token, got -: only an invitation of \`neurofed invite\` has that"
  IFS=: read -r name secret || true
  [ -n "$name" ] || name=$(uname -n | cut -d . -f 1 | tr -c 'A-Za-z0-9_\n-' - | sed 's/^[_-]*//; s/^$/board/')
  case $name,$secret in
    ,* | *, | *[!A-Za-z0-9._,-]*) fail "expected NAME:SECRET as input for --token -, got another text: paste the whole command" ;;
  esac
  authority=$(awk '{printf "%s\\n", $0}' "$here/ca.crt")
  token_text=$(printf '{"name": "%s", "secret": "%s", "expires": "", "ca": "%s"}' "$name" "$secret" "$authority")
}

find_python() {
  for python in $candidates; do
    if "$python" -c 'import ensurepip, sys, venv; sys.exit(sys.version_info < (3, 11))' 2>/dev/null; then return; fi
  done
  return 1
}

require_python() {
  find_python || fail "expected $wanted with venv, got none: apt-get install $packages"
}

# One line has to be enough, so it installs what Debian and Ubuntu may lack
install_system_packages() {
  has_headers='import os, sysconfig; os.stat(sysconfig.get_path("include") + "/Python.h")' # Triton compiles with them
  missing=''
  find_python || missing=$packages python=${packages%% *}
  if [ "${device%:*}" = cuda ] && ! "$python" -c "$has_headers" 2>/dev/null; then missing="${missing:+$missing }$python-dev"; fi
  if ! echo '#include <omp.h>
#include <math.h>' | gcc -E - >/dev/null 2>&1; then missing="${missing:+$missing }gcc libc6-dev"; fi
  [ -n "$missing" ] || return 0
  show_step "installing $missing with apt-get"
  for _ in $(seq 60); do # after its first start, a board often updates itself for minutes
    told=$(LC_ALL=C apt-get update -qq 2>&1) || true # one broken source need not matter
    case $told in *'Could not get lock'*) ;; *) break ;; esac
    echo "install.sh: waiting for another apt to end"
    sleep 10
  done
  [ -z "$told" ] || echo "$told" >&2
  # shellcheck disable=SC2086 # one word each
  run_logged env DEBIAN_FRONTEND=noninteractive \
    apt-get install -qq -y --no-install-recommends -o DPkg::Lock::Timeout=600 $missing ||
    fail_step "expected that apt-get installs $missing, got the error above: install them, and paste the invitation again"
}

get_option() { sed -n "s/^$1=//p" $settings/worker.env 2>/dev/null || true; }

check_port() { # OPTION VALUE
  port=${2##*:}
  case $2,$port in
    , | off,off) ;;
    *[!][A-Za-z0-9_.:-]*,* | *, | *,*[!0-9]* | *,??????*) fail "expected $1 PORT, HOST:PORT or off, got $2" ;;
    *) [ "$port" -lt 65535 ] || fail "expected a port below 65535 for $1, got $port" ;;
  esac
}

check_address() { # OPTION VALUE
  case $2 in
    '') ;;
    *[!][A-Za-z0-9_.:-]* | *:) fail "expected $1 HOST:PORT, got $2" ;;
    \[*\]:* | *[!]:]:*) case $2 in *\] | *:*:*[!0-9]*) ;; *) check_port "$1" "$2" ;; esac ;;
  esac
}

is_between() { # NUMBER LEAST MOST
  case $1 in '' | *[!0-9.]* | *.*.*) return 1 ;; esac
  LC_ALL=C awk -v value="$1" -v least="$2" -v most="$3" 'BEGIN {exit !(value + 0 >= least && value + 0 <= most)}'
}

check_number() { # OPTION VALUE LEAST MOST
  case $2 in '' | off) return ;; esac
  is_between "$2" "$3" "$4" || fail "expected $1 from $3 to $4, or off, got $2"
}

# systemd ignores a size that it cannot read, and takes a plain number as bytes
check_memory() {
  case $memory in
    '' | infinity) return ;;
    *%) is_between "${memory%?}" 1 100 ;;
    *K) is_between "${memory%?}" 262144 1e12 ;;
    *M) is_between "${memory%?}" 256 1e9 ;;
    *G) is_between "${memory%?}" 0.25 1e6 ;;
    *T) is_between "${memory%?}" 0.001 1000 ;;
    *) is_between "$memory" 268435456 1e15 ;;
  esac || fail "expected --memory such as 1200M or 2G, and at least 256M, got $memory"
}

# Beside wheels there is no list of the chips. A wrong one then fails at the start, and the settings are put back
check_chip() {
  chips=$source/neuro_engine/chips
  case $chip in *[[:cntrl:]]*) fail "expected --chip on one line, got $chip" ;; '' | off) return ;; esac
  if [ -n "$wheels" ] || [ ! -d "$chips" ] || [ -e "$chips/$chip.toml" ]; then return; fi
  case $chip in /*) [ ! -f "$chip" ] || return 0 ;; esac
  if $root/bin/neurofed chips list 2>/dev/null | cut -d : -f 1 | grep -qxF "$chip"; then return; fi # of a plug-in
  known=$(for file in "$chips"/*.toml; do basename "$file" .toml; done | paste -sd ' ' -)
  fail "expected --chip of $known, or the full path of a chip's file, got $chip"
}

check_files() {
  [ -z "$token" ] || [ "$token" = - ] || [ -s "$token" ] || fail "expected a file for --token, got $token"
  [ -z "$wheels" ] || [ -d "$wheels" ] || fail "expected a folder for --wheels, got $wheels"
  for name in ca.crt tls.crt tls.key; do
    [ -z "$tls" ] || [ -s "$tls/$name" ] || fail "expected $name in the folder of --tls, got none in $tls"
  done
}

# What the worker's user cannot read in a folder, with the unit's view: in /home, the folders above it do not count
unreadable() {
  found=$(mktemp)
  systemd-run --quiet --service-type=oneshot --property=DynamicUser=yes --property=ProtectHome=tmpfs \
    --property="SupplementaryGroups=$(getent group $group | cut -d : -f 1)" \
    --property="BindReadOnlyPaths=\"$1\"" --property="StandardOutput=file:$found" --property="StandardError=file:$found" \
    find "$1" -mindepth 1 \( -name '[.@]*' -o -name lost+found \) -prune -o ! -readable -print -quit 2>>"$found" || true
  head -n 1 "$found"
  rm "$found"
}

check_data() (
  IFS=:
  set -f
  for pair in $data; do
    folder=${pair#*=}
    found=$(unreadable "$folder")
    [ -z "$found" ] || fail "expected that the worker can read $folder, with a user of its own, got: $found
  As root, give its group access: groupadd -fr $group && chgrp -R $group \"$folder\" && chmod -R g+rX \"$folder\"
  Outside of /home, the folders above need o+x, too"
  done
)

check_room() {
  free_kib=$(df -Pk "$(dirname $root)" | awk 'NR == 2 {print $4}')
  case $device in cuda*) needed_gb=10 ;; *) needed_gb=2 ;; esac
  [ "$free_kib" -gt ${needed_gb}000000 ] ||
    fail "expected $needed_gb GB free in $(dirname $root), got $((free_kib / 1000)) MB: make room"
}

# The extras that the package to install has, a line each. pip would only warn of an unknown one
list_known_extras() {
  if [ -z "$wheels" ]; then # the board may have no Python yet
    sed -n '/^\[project.optional-dependencies\]/,/^\[/s/^\([a-z0-9-]*\) = .*/\1/p' "$source/pyproject.toml" | LC_ALL=C sort
    return
  fi
  "$python" - "$wheels" <<'PYTHON'
import sys
from importlib.metadata import distributions
from pathlib import Path

found = distributions(path=[str(wheel) for wheel in Path(sys.argv[1]).glob("neurofed-*.whl")])
print(*sorted({name for wheel in found for name in wheel.metadata.get_all("Provides-Extra", [])}), sep="\n")
PYTHON
}

# Complete $extras: without --extras those of the version in use, and those of the wheels
choose_extras() {
  if [ -z "$extras" ] && [ -n "$used" ] && [ -e "$used/extras.txt" ]; then extras=$(cat "$used/extras.txt"); fi
  [ "$extras" != none ] || extras=''
  if [ -n "$wheels" ] && [ -e "$wheels/extras.txt" ]; then extras=$extras,$(cat "$wheels/extras.txt"); fi
  [ "$camera" = off ] || extras=$extras,video
  extras=$(printf '%s\n' "$extras" | tr , '\n' | grep . | sort -u | paste -sd , -)
  [ -n "$extras" ] || return 0
  known=$(list_known_extras)
  unknown=$(printf '%s\n' "$extras" | tr , '\n' | grep -vxF "$known" | paste -sd , -)
  [ -z "$unknown" ] || fail "expected --extras of $(echo "$known" | paste -sd , -), got $unknown"
}

# Whether the environment in use has all that the wheels or the served source have
up_to_date() {
  [ -n "$used" ] || return 1
  if [ -z "$wheels" ]; then
    [ -d "$used/source" ] && [ -z "$new_device" ] && [ "$extras" = "$(cat "$used/extras.txt")" ] &&
      diff -rq -x __pycache__ -x served-packages "$source" "$used/source" >/dev/null
    return
  fi
  told=$("$used/bin/python" -m pip install --dry-run --upgrade --pre --no-index --find-links "$wheels" \
    "neurofed${extras:+[$extras]}" ${new_device:+torch} 2>&1) &&
    case $told in *'Would install'*) false ;; esac
}

# Whether the environment in use has each wheel of --package
has_plugins() (
  IFS=$newline
  set -f
  for wheel in $plugins; do cmp -s "$wheel" "$used/plugins/${wheel##*/}" || exit 1; done
)

# Make $environment. It begins as a copy of the one in use, by hard links: only what differs is written
make_environment() {
  rm -rf "$environment"
  if [ "$used" != $root ] && [ -e $root/pyvenv.cfg ]; then # of an older install.sh, and two versions old
    (cd $root && rm -rf lib lib64 include share pyvenv.cfg neurofed-worker.service)
    find $root/bin ! -type d ! -name neurofed -delete
  fi
  check_room
  site=lib/$("$python" -c 'import sys; print(f"python{sys.version_info[0]}.{sys.version_info[1]}")')/site-packages
  if [ -n "$used" ] && [ -d "$used/$site" ] && "$used/bin/python" -m pip --version >/dev/null 2>&1; then
    "$python" -m venv --without-pip "$environment"
    cp -al "$used/$site" "$environment/${site%/*}/"
  else
    "$python" -m venv "$environment"
    has_neurofed=''
  fi
}

run_installer() { run_logged "$environment/bin/python" "$here/install_packages.py" "$@"; }

# The torch without CUDA is a tenth in size, and a GPU needs the one that fits its driver and card
install_torch() { # BACKEND
  show_step "installing torch"
  run_installer -c "$constraints" --torch-backend "$1" ${new_device:+--reinstall-package torch} torch
}

has_own_index() {
  "$environment/bin/python" -m pip config list | grep -E "\.(index-url|find-links|no-index)='[^']" >/dev/null
}

# The pinned dependencies come from the board's package index, and its compiler builds the kernels
install_source() (
  constraints="$environment/constraints.txt"
  cp "$source/constraints.txt" "$constraints"
  case $device,$(uname -m) in
    cuda*) install_torch "$(sh "$here/torch_backend.sh")" || return 1 ;;
    *,x86_64) has_own_index || install_torch cpu || echo "install.sh: installing the usual torch instead, which may have CUDA" >&2 ;;
    *) sed -i 's/^torch==.*/torch==2.9.1/' "$constraints" ;; # the last one for ARM without CUDA in the usual index
  esac
  export NEUROFED_MACHINE=native
  show_step "installing the packages and compiling the kernels, which takes some minutes"
  run_installer -c "$constraints" hatchling &&
    run_installer -c "$constraints" --no-build-isolation "$source${extras:+[$extras]}"
)

# An environment keeps the wheels, because a new version of Python begins without the packages of the one in use
install_plugins() (
  kept=$environment/plugins
  mkdir -p "$kept"
  [ -z "$used" ] || [ ! -d "$used/plugins" ] || cp -a "$used/plugins/." "$kept"
  printf %s "$plugins" | while IFS= read -r wheel; do
    name=${wheel##*/}
    rm -f "$kept/${name%%-*}"-*.whl
    cp "$wheel" "$kept"
  done
  set -- "$kept"/*.whl
  [ -e "$1" ] || exit 0
  show_step "installing $(cd "$kept" && echo *.whl)"
  run_logged env ${wheels:+PIP_NO_INDEX=1} sh "$here/add_packages.sh" "$environment/bin/python" "${wheels:-$kept}" "$@"
)

# torch's headers stay, because a plug-in may compile with them
slim_environment() {
  show_step "removing the files that a worker does not need"
  rm -f "$environment/bin/uv" "$environment/bin/uvx" # an upgrade installs them again, and pip stays for plug-ins
  run_logged sh "$here/slim.sh" "$environment" || fail_step "expected to remove files in $environment, got the error above"
  show_step "this version takes $(du -s --block-size=1000000 "$environment" | cut -f 1) MB"
}

install_packages() (
  export TMPDIR="$environment/tmp" # /tmp is often in memory, and too small for torch
  mkdir -p "$TMPDIR"
  trap 'rm -rf "$TMPDIR"' EXIT
  export UV_NO_CACHE=1         # the cache would stay on the board's small disk
  export UV_COMPILE_BYTECODE=1 # the worker cannot write to its environment
  if [ -n "$has_neurofed" ]; then
    echo "install.sh: NeuroFed stays as it is"
  elif [ -n "$wheels" ]; then
    show_step "installing the packages of $wheels"
    run_installer --wheels "$wheels" --pre --upgrade-package neurofed ${new_device:+--upgrade-package torch} \
      "neurofed${extras:+[$extras]}" ${new_device:+torch} ||
      fail_step "expected that the wheels in $wheels install, got the error above. If one is missing, make the folder again:
  deploy/release.sh${extras:+ --extras $extras}"
  else
    install_source || fail_step "expected that the packages install, got the error above. The board needs a package index;
  without one, install a folder of deploy/release.sh"
  fi
  [ -n "$wheels" ] || [ ! -e "$source/PKG-INFO" ] || cp -r "$source/." "$environment/source"
  install_plugins || fail_step "expected that the wheels of --package install and load, got the error above. Their
  dependencies must be on the board's package index or among its wheels, and must fit NeuroFed's"
  slim_environment
  install -m 755 "$here/credentials.sh" "$environment/bin/neurofed-credentials"
  sed "s|/opt/neurofed/|$environment/|g" "$here/neurofed-worker.service" >"$environment/neurofed-worker.service"
)

answers() { # ADDRESS PROXY
  NEUROFED_PROXY=${2#off} sh "$here/answers.sh" "$environment" "$1"
}

# Complete $address and $proxy with the way on which the aggregator answers
choose_route() {
  used_proxy=${proxy:-$(get_option NEUROFED_PROXY)}
  if [ -n "$fallback_address" ] && ! answers "$address" "$used_proxy" && answers "$fallback_address" "$used_proxy"; then
    echo "install.sh: nothing answers at $address, so the worker now calls $fallback_address"
    address=$fallback_address
  fi
  if [ -z "$used$used_proxy" ] && [ -n "${http_proxy:-}" ] && ! answers "$address" off && answers "$address" "$http_proxy"; then
    echo "install.sh: the worker reaches $address through the proxy of http_proxy"
    proxy=$http_proxy
  fi
}

# switch.sh puts this copy back if the worker does not join
copy_settings() {
  rm -rf $root/settings-before
  [ -n "$used" ] && [ -d $settings ] && [ -d $dropins ] || return 0
  install -d -m 700 $root/settings-before
  cp -a $settings $root/settings-before/settings
  cp -a $dropins $root/settings-before/dropins
  trap 'rm -rf $root/settings-before' EXIT
}

set_option() { # NAME VALUE: a line of worker.env, which off removes. The others stay
  [ -n "$2" ] || return 0
  { grep -v "^$1=" $settings/worker.env || true; } >$settings/worker.env.new
  chmod 600 $settings/worker.env.new # a camera's address may have a password
  [ "$2" = off ] || printf '%s\n' "$1=$2" >>$settings/worker.env.new
  mv -f $settings/worker.env.new $settings/worker.env
}

# What the unit keeps from the worker, and a GPU needs
write_device() {
  case $device in
    cuda*) ;;
    *) rm -f $dropins/device.conf && return ;;
  esac
  groups=$(getent group video render | cut -d : -f 1 | tr '\n' ' ')
  modprobe=$(command -v nvidia-modprobe || true)
  cat >$dropins/device.conf <<DEVICE
# Written by install.sh --device
[Service]
PrivateDevices=no
SupplementaryGroups=${groups% }
Environment=TRITON_CACHE_DIR=/var/cache/neurofed/triton
DEVICE
  # The driver's files in /dev are made at their first use, which takes rights that the worker does not have
  [ -z "$modprobe" ] || echo "ExecStartPre=+-$modprobe -u -c0" >>$dropins/device.conf
}

write_data() (
  [ -n "$data$frames" ] || [ -e $dropins/camera.conf ] || exit 0
  [ -n "$all_data" ] || exit 0
  IFS=:
  set -f
  binds=''
  for pair in $all_data; do
    [ "${pair#*=}" = "$frames" ] || binds="$binds \"-${pair#*=}\""
  done
  cat >$dropins/data.conf <<DATA
# Written by install.sh --data. All else in /home stays hidden. A folder that is missing (-) does not keep the worker
# from starting.
[Service]
Environment="NEUROFED_DATA_FOLDERS=$all_data"
ProtectHome=tmpfs
DATA
  [ -z "$binds" ] || printf '%s\n' "BindReadOnlyPaths=${binds# }" >>$dropins/data.conf
  [ -z "$frames" ] || printf '%s\n' "BindPaths=\"-$frames\"" >>$dropins/data.conf
)

# The worker's user changes from start to start, so a group lets it keep and move frames
write_camera() {
  [ -n "$frames" ] || { rm -f $dropins/camera.conf && return; }
  if [ -d "$frames" ]; then
    echo "install.sh: the group $group may write to the folders in $frames"
    find "$frames" -type d -exec chgrp $group {} + -exec chmod g+rwxs {} + ||
      echo "install.sh: if this disk has no owners, mount it with gid=$group,umask=002" >&2
    [ ! -d "$frames/unlabelled" ] || chmod o= "$frames/unlabelled" || true # it may be from another of the worker's users
  fi
  printf '# Written by install.sh --camera and --page\n[Service]\nUMask=0002\n' >$dropins/camera.conf
  echo Environment=NEUROFED_SHARE_WITH_GROUP=1 >>$dropins/camera.conf
  case $camera in /dev/*) printf 'PrivateDevices=no\nSupplementaryGroups=video\n' >>$dropins/camera.conf ;; esac
}

# The group can read a camera's frames, and data that other users of the board must not see
write_group() {
  getent group $group >/dev/null || groupadd --system $group
  getent group $group >/dev/null || return 0
  printf '# Written by install.sh\n[Service]\nSupplementaryGroups=%s\n' $group >$dropins/group.conf
}

write_settings() {
  install -d -m 700 $settings
  for name in ca.crt tls.crt tls.key; do
    if [ -n "$tls" ]; then install -m 600 "$tls/$name" $settings/$name; fi
  done
  if [ -n "$token_text" ]; then
    printf '%s\n' "$token_text" | (umask 077 && cat >$settings/join.token)
  elif [ -n "$token" ]; then
    install -m 600 "$token" $settings/join.token
  fi
  for name in join.token ca.crt tls.crt tls.key; do # an empty file is none
    [ -e $settings/$name ] || install -m 600 /dev/null $settings/$name
  done
  [ -e $settings/worker.env ] ||
    echo "# Read by neurofed-worker.service. Each line is an option of \`neurofed worker join\`." >$settings/worker.env
  set_option NEUROFED_AGGREGATOR "$address"
  set_option NEUROFED_PROXY "$proxy"
  set_option NEUROFED_WORKER_JOIN_ENROL_ADDRESS "$enrol_address"
  set_option NEUROFED_WORKER_JOIN_CHIP "$chip"
  set_option NEUROFED_WORKER_JOIN_MAX_TEMPERATURE_C "$rest_above"
  set_option NEUROFED_WORKER_JOIN_DEVICE "$new_device"
  set_option NEUROFED_WORKER_JOIN_SERVE "$serve"
  set_option NEUROFED_WORKER_JOIN_CAMERA "$camera"
  set_option NEUROFED_WORKER_JOIN_WINDOW_S "$window"
  set_option NEUROFED_WORKER_JOIN_PAGE "$page"
  set_option NEUROFED_WORKER_JOIN_PRIVACY_BUDGET "$budget"
  set_option NEUROFED_WORKER_JOIN_TRUST_AGGREGATOR "$trust"
  # The worker has a user of its own, so its loopback ports would refuse the board's administrator
  [ -n "$(get_option NEUROFED_TRUSTED_USERS)" ] || set_option NEUROFED_TRUSTED_USERS "${SUDO_USER:-}"

  install -d $dropins
  write_device
  write_data
  write_group
  write_camera
  if [ -z "$memory" ] && [ "${new_device%:*}" = cuda ] && ! grep -qsv '^MemoryMax=1G$\|^\[' $dropins/memory.conf; then
    memory=6G # the default is for the CPU
  fi
  if [ -n "$memory" ] || [ ! -e $dropins/memory.conf ]; then
    printf '[Service]\nMemoryMax=%s\n' "${memory:-1G}" >$dropins/memory.conf
  fi
}

take_lock() {
  [ "$(id -u)" = 0 ] || fail "expected root, got $(id -un): sudo $0 ..."
  [ -d /run/systemd/system ] || fail "expected systemd, got another init: start \`neurofed worker join\` by its means"
  exec 9>$lock
  flock -n 9 || fail "expected to be the only one, got another install.sh that runs: wait for its end"
}

word_count=$#
while [ $# -gt 0 ]; do
  case $1 in
    --token | --tls | --wheels | --memory | --rest-above | --chip | --data | --device | --serve | --camera | --page | \
      --window | --privacy-budget | --extras | --package | --enrol-address | --fallback-address | --proxy)
      [ $# -gt 1 ] || fail "expected a value after $1"
      case $1 in
        --token) token=$2 ;;
        --enrol-address) enrol_address=$2 ;;
        --fallback-address) fallback_address=$2 ;;
        --proxy) proxy=$2 ;;
        --tls) tls=$2 ;;
        --wheels) wheels=$2 ;;
        --memory) memory=$2 ;;
        --rest-above) rest_above=$2 ;;
        --chip) chip=$2 ;;
        --data) add_data "$2" ;;
        --device) device=$2 ;;
        --serve) serve=$2 ;;
        --camera) camera=$2 ;;
        --window) window=$2 ;;
        --page) page=$2 ;;
        --privacy-budget) budget=$2 ;;
        --package) add_plugin "$2" ;;
        --extras) extras=${extras:+$extras,}$2 ;;
      esac
      shift 2
      ;;
    --trust-aggregator) trust=true && shift ;;
    --no-trust-aggregator) trust=off && shift ;;
    --check) check=yes && shift ;;
    --back) back=yes && shift ;;
    --uninstall) uninstall=yes && shift ;;
    -*) fail "expected an option that the head of $0 tells of, got $1" ;;
    *) address=$1 && shift ;;
  esac
done

if [ -n "$uninstall" ]; then
  [ $word_count = 1 ] || fail "expected --uninstall alone, got further options"
  take_lock
  exec sh "$here/uninstall.sh"
fi

[ "$token" != - ] || read_token
check_files
check_address "the aggregator's" "$address"
check_address --fallback-address "$fallback_address"
check_memory
check_chip
check_number --rest-above "$rest_above" 30 120
case $proxy in # no message has the address, which may have a password
  *[[:space:]\"\'\\]* | http://*/?*) fail "expected --proxy http://[USER:PASSWORD@]HOST:PORT, without spaces and quotes" ;;
  '' | off | http://?*) ;;
  *) fail "expected --proxy http://[USER:PASSWORD@]HOST:PORT, or off" ;;
esac
[ -z "$token_text" ] || enrol_address=${enrol_address:-off} # a line says all about its aggregator
check_port --enrol-address "$enrol_address"
new_device=$device
[ -n "$device" ] || device=$(get_option NEUROFED_WORKER_JOIN_DEVICE)
case $device in
  '' | cpu | cuda | cuda:[0-9] | cuda:[0-9][0-9]) ;;
  *) fail "expected --device cpu, cuda or cuda:N, got $device" ;;
esac
check_port --serve "$serve"
check_port --page "$page"
check_number --privacy-budget "$budget" 0.1 1000
check_number --window "$window" 0.1 600
tells=$(get_option NEUROFED_WORKER_JOIN_DATA_TELLS)
if [ "${budget:-off}" != off ] && [ "${tells:-name}" != name ]; then
  fail "--privacy-budget cannot cover NEUROFED_WORKER_JOIN_DATA_TELLS=$tells: remove that line from $settings/worker.env"
fi
[ ! -f "$camera" ] || camera=$(tr -d '\r' <"$camera")
case $camera in # no message has the address, which may have a password
  *[[:space:]\"\'\\]*) fail "expected --camera without spaces, quotes and backslashes: write them as %20, %22, %27 and %5C" ;;
  '' | off | rtsp://?* | rtsps://?* | http://?* | https://?* | /dev/video[0-9]* | /dev/v4l/?*) ;;
  *) fail "expected --camera rtsp://..., http://..., /dev/video0, a file with one of them, or off" ;;
esac
[ -n "$camera" ] || camera=$(get_option NEUROFED_WORKER_JOIN_CAMERA)
[ -n "$page" ] || page=$(get_option NEUROFED_WORKER_JOIN_PAGE)
all_data=${data:-$(sed -n 's/^Environment="NEUROFED_DATA_FOLDERS=\(.*\)"$/\1/p' $dropins/data.conf 2>/dev/null || true)}
camera=${camera:-off} page=${page:-off} frames='' # the folder that the worker writes to
if [ "$camera,$page" != off,off ]; then
  [ -n "$all_data" ] || fail "expected --data NAME=FOLDER for the frames of --camera and --page, got none"
  frames=${all_data%%:*} && frames=${frames#*=}
fi

# The board, before anything is changed on it
case $(uname -m) in
  aarch64 | arm64 | x86_64) ;;
  arm*) fail "expected 64-bit ARM, got $(uname -m): there is no torch for 32-bit ARM. Boards from Raspberry Pi 3 on have
  64-bit processors: install a 64-bit system on them" ;;
  *) fail "expected x86-64 or 64-bit ARM, got $(uname -m): there is no torch for it" ;;
esac
[ "$(getconf LONG_BIT)" = 64 ] || fail "expected a 64-bit system, got a 32-bit one on $(uname -m): install a 64-bit one"
candidates='python3.13 python3.12 python3.11 python3' wanted='Python 3.11 or newer' packages='python3 python3-venv'
present=$(python3 -V 2>/dev/null | cut -d ' ' -f 2 | cut -d . -f 1,2)
[ "$present" != 3.10 ] || packages='python3.11 python3.11-venv' # Ubuntu 22.04
for torch in "$wheels"/torch-*-cp3??-*.whl; do # is for one version of Python
  [ -e "$torch" ] || continue
  minor=${torch##*-cp3}
  candidates=python3.${minor%%-*}
  wanted="$candidates, as the wheels in $wheels,"
  packages="$candidates-venv. If the system lacks it, build the folder with PYTHON_VERSION=${present:-3.13} deploy/release.sh"
done
uses_apt=''
if [ -e "$source/PKG-INFO" ] && [ -z "$wheels$check$back" ] && command -v apt-get >/dev/null; then uses_apt=yes; fi
[ -n "$uses_apt" ] || require_python
# The environment in use, and the one that this script may change
used=$(sed -n 's|^ExecStart=\([^ ]*\)/bin/.*|\1|p' /etc/systemd/system/neurofed-worker.service 2>/dev/null || true)
case $used in */a) environment=$root/b ;; *) environment=$root/a ;; esac
choose_extras
# Without this, the kernel ignores the limit of --memory, and a task too large can stop the whole board
controllers=/sys/fs/cgroup/cgroup.controllers
if [ -f $controllers ] && ! grep -qw memory $controllers; then
  echo "install.sh: this kernel limits no memory: add cgroup_enable=memory to /boot/firmware/cmdline.txt, and restart" >&2
fi
if [ -n "$check" ]; then
  check_room
  echo "install.sh: $(uname -m), $($python --version), $((free_kib / 1000000)) GB free: fit"
  exit 0
fi

[ -n "$address" ] || address=$(get_option NEUROFED_AGGREGATOR)
[ -n "$address" ] || fail "expected HOST:PORT of the aggregator, got none"
if [ -z "$token" ] && [ -z "$tls" ] && [ ! -s $settings/join.token ] && [ ! -s $settings/tls.crt ]; then
  fail "expected --token or --tls, got neither: the aggregator must know who joins"
fi
take_lock
check_data

if [ -n "$back" ]; then
  [ "$used" != $root/a ] || [ -e $root/b ] || environment=$root
  [ -e "$environment/neurofed-worker.service" ] || fail "expected a version before this one in $root, got none"
  exec sh "$here/switch.sh" "$environment"
fi
# All values are checked. From here on, the board changes
install -D -m 600 /dev/null $log # the address of a package index may have a password
if [ -n "$uses_apt" ]; then
  install_system_packages
  require_python
fi
has_neurofed=''
if up_to_date; then has_neurofed=yes; fi
if [ -n "$has_neurofed" ] && has_plugins; then
  environment=$used
  echo "install.sh: $environment has these packages"
else
  show_step "creating the environment $environment"
  make_environment
  install_packages
fi
echo "$extras" >"$environment/extras.txt"
echo "install.sh: checking this board"
fit=yes
"$environment/bin/python" -m neurofed doctor --state-dir "$environment" || fit=''
[ -n "$fit" ] || [ -z "$used" ] || fail "see the lines above. Nothing is changed: the worker goes on as before"
choose_route
echo "install.sh: writing the settings to $settings"
copy_settings
write_settings
if [ "$environment" != "$used" ] && ! sh "$here/switch.sh" "$environment"; then
  rm -f "$environment/neurofed-worker.service" # --back is not for a version that does not join
  exit 60
fi
systemctl daemon-reload
[ -n "$fit" ] || fail "see the lines above; then: systemctl enable --now neurofed-worker"
systemctl enable --quiet neurofed-worker
sync --file-system $settings # people unplug a board to carry it to its place
if [ -z "$used" ] || [ "$environment" = "$used" ]; then
  sh "$here/switch.sh" "$environment" start || exit 60
fi
echo "install.sh: journalctl -fu neurofed-worker shows what it does"
[ ! -e $root/install.sh ] || echo "install.sh: to change an option, give it to: sudo $root/install.sh"
[ "$page" = off ] || echo "install.sh: once it runs, the token of its page is in /var/lib/neurofed/state/page.token"

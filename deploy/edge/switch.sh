#!/bin/sh
# Takes another version of NeuroFed into use on a board: the environment that is named. If the worker does not join with
# it, the version and the settings before are put back. install.sh runs this. Until the worker has joined, the unit is
# not changed: so after a power cut, too, the board starts with the version before.
#
#   switch.sh /opt/neurofed/b
#   switch.sh /opt/neurofed/a start    restart the version in use, and fail unless its worker runs
set -eu

environment=$1
action=${2:-switch}
root=/opt/neurofed
settings=/etc/neurofed
unit=/etc/systemd/system/neurofed-worker.service
trial=/run/systemd/system.control/neurofed-worker.service # systemd prefers it to $unit
join_s=60
address=$(sed -n 's/^NEUROFED_AGGREGATOR=//p' $settings/worker.env)

uptime_s() {
  cut -d . -f 1 /proc/uptime
}

property() {
  systemctl show neurofed-worker --value --property "$1"
}

# Start the worker as its unit is at present, and wait until it has joined. If it does not, $got says what it does, and
# the result is 1 if it cannot run, and 2 if it runs
restart() {
  systemctl daemon-reload
  systemctl stop neurofed-worker
  systemctl reset-failed neurofed-worker 2>/dev/null || true # its restarts count from 0
  systemctl start --no-block neurofed-worker
  end_s=$(($(uptime_s) + join_s))
  shown=''
  while [ "$(uptime_s)" -lt $end_s ]; do
    status=$(property StatusText)
    case $(property ActiveState),$status in
      active,joined*) return 0 ;;
      failed,*) got="exit code $(property ExecMainStatus)" && return 1 ;;
    esac
    case $(property SubState),$(property NRestarts) in # a single failure may have a cause that passes
      auto-restart,[1-9]*) got='one failure after the other' && return 1 ;;
    esac
    if [ "$action" = start ] && [ "$status" != "$shown" ]; then
      echo "install.sh: the worker says: $status"
      shown=$status
      case $status in
        refused*) break ;;
        'no a'*) aggregator_answers || break ;; # it is not there yet
      esac
    fi
    sleep 1
  done
  got=${status:-no sign of life}
  [ -n "$status" ] || return 1
  return 2
}

aggregator_answers() {
  NEUROFED_PROXY=$(sed -n 's/^NEUROFED_PROXY=//p' $settings/worker.env) sh "$(dirname "$0")/answers.sh" "$environment" "$address"
}

# Put back the copy that install.sh has made. Fails if there is none, or if nothing has changed
restore_settings() {
  before=$root/settings-before
  [ -d $before ] || return 1
  if diff -rq $before/settings $settings >/dev/null && diff -rq $before/dropins $unit.d >/dev/null; then return 1; fi
  rm -f $unit.d/*.conf
  cp -a $before/dropins/. $unit.d
  cp -a $before/settings/. $settings
}

go_back() {
  trap - EXIT HUP INT TERM
  why=$got
  rm -f $trial
  restore_settings || true
  if restart; then now='has joined again'; else now='has not joined again yet'; fi
  echo "install.sh: expected the worker to join $address with $environment within $join_s s, got $why
  The version before is back, and the worker $now. See: journalctl -u neurofed-worker" >&2
  exit 60
}

# From here on, the board starts with $environment, and $root/bin/neurofed is its command
keep() {
  sync --file-system "$environment" # else a power cut could leave the new unit with empty packages
  if [ -e $root/pyvenv.cfg ] && grep -q "^ExecStart=$root/bin/neurofed " $unit; then
    # An older install.sh made its environment in $root itself
    sed "s|^ExecStart=$root/bin/neurofed |ExecStart=$root/bin/python -m neurofed |" $unit >$root/neurofed-worker.service
  fi
  install -m 644 "$environment/neurofed-worker.service" $unit.new
  mv -f $unit.new $unit
  mkdir -p $root/bin
  printf '#!/bin/sh\nexec %s/bin/python -m neurofed "$@"\n' "$environment" >$root/bin/neurofed.new
  chmod 755 $root/bin/neurofed.new
  mv -f $root/bin/neurofed.new $root/bin/neurofed
  rm -f $trial $root/install.sh
  if [ -d "$environment/source" ]; then # a board that joined by its line has no other copy
    printf '#!/bin/sh\nexec sh %s/source/deploy/edge/install.sh "$@"\n' "$environment" >$root/install.sh
    chmod 755 $root/install.sh
  fi
}

start() {
  join_s=600 # there is no version to go back to, so a slow board may take its time
  echo "install.sh: the worker starts, and joins $address"
  result=0
  restart || result=$?
  if [ $result = 0 ]; then
    echo "install.sh: the worker has joined"
  elif [ $result = 2 ] && ! aggregator_answers; then
    echo "install.sh: the worker runs, but nothing answers at $address. It joins as soon as the aggregator does" >&2
  else
    journalctl --unit neurofed-worker --lines 8 --output cat --no-pager >&2 || true
    echo "install.sh: expected the worker to join $address, got $got. The lines above are the end of its log" >&2
    if restore_settings; then
      if restart; then now='has joined again'; else now='has not joined again yet'; fi
      echo "install.sh: the settings before are back, and the worker $now" >&2
    fi
    exit 60
  fi
}

if [ "$action" = start ]; then
  start
  exit
fi
if [ ! -e $unit ]; then # the first version: there is none to go back to
  keep
  exit
fi
echo "install.sh: the worker restarts from $environment, and has $join_s s to join $address"
got='an interruption'
trap go_back EXIT
trap 'exit 60' HUP INT TERM
install -D -m 644 "$environment/neurofed-worker.service" $trial
result=0
restart || result=$?
if [ $result = 2 ] && ! aggregator_answers; then
  echo "install.sh: nothing answers at $address. The worker waits for it with the new version. If it does not join then,
  install.sh --back goes back to the version before" >&2
elif [ $result != 0 ]; then
  exit 60
else
  echo "install.sh: the worker has joined"
fi
trap - EXIT HUP INT TERM
keep
systemctl daemon-reload

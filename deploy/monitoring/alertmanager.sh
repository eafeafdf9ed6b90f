#!/bin/sh
# Starts Alertmanager so that it posts each alert, and its end, to NEUROFED_ALERT_WEBHOOK. Alertmanager's own file cannot
# name a variable. The arguments are its command. Without the variable, alerts go nowhere.
#
#   NEUROFED_ALERT_WEBHOOK=https://ntfy.example/boards deploy/monitoring/alertmanager.sh alertmanager
set -eu

url=${NEUROFED_ALERT_WEBHOOK:-}
case $url in # no message has the address, which may have a secret
  '') webhooks='' ;;
  *[[:space:]]*) echo "expected NEUROFED_ALERT_WEBHOOK without spaces: write them as %20" >&2 && exit 10 ;;
  http://?* | https://?*) webhooks="{url: '$(printf %s "$url" | sed "s/'/''/g")', send_resolved: true}" ;;
  *) echo "expected NEUROFED_ALERT_WEBHOOK to begin with http:// or https://" >&2 && exit 10 ;;
esac

file=$(mktemp)
cat >"$file" <<CONFIG
route:
  receiver: webhook
  group_by: [alertname] # fifty boards behind one broken switch are one message
  group_wait: 10s
  group_interval: 1m
  repeat_interval: 12h
receivers:
  - name: webhook
    webhook_configs: [$webhooks]
CONFIG
exec "$@" --config.file="$file" --cluster.listen-address=

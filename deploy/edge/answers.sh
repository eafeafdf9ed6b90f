#!/bin/sh
# Succeeds if something answers at an address, on the way that a worker would connect: through NEUROFED_PROXY, if set.
#
#   answers.sh /opt/neurofed/a agg.example:9050
set -eu

# The version before may not know proxies
exec "$1/bin/python" -c 'import socket, sys
host, _, port = sys.argv[1].rpartition(":")
if not port.isdecimal():
    host, port = sys.argv[1], 9050
try:
    from neurofed.link.proxy import open_connection
except ImportError:
    socket.create_connection((host.strip("[]"), int(port)), 5)
else:
    open_connection(host.strip("[]"), int(port), 5)' "$2" 2>/dev/null

#!/bin/sh
# Starts a server of Consul. Further arguments go to Consul.
#   plimsoll fuzz consul:// --servers 3 --start './consul.sh {index} {host} {hosts} {dir}'
set -eu
index=$1 host=$2 hosts=$3 dir=$4
shift 4
count=0
for peer in $(echo "$hosts" | tr , ' '); do
    set -- "$@" -retry-join "$peer"
    count=$((count + 1))
done
# The multiplier is the one for production; by default, an election takes five times as long.
# Autopilot would remove a server that is cut off, and return its vote only much later.
exec consul agent -server -node "server$index" -bootstrap-expect "$count" -bind "$host" -client "$host" -data-dir "$dir" \
    -retry-interval 1s -hcl 'disable_update_check = true performance { raft_multiplier = 1 }' \
    -hcl 'autopilot { cleanup_dead_servers = false }' "$@"

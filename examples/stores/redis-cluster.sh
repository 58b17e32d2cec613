#!/bin/sh
# Starts a node of Redis Cluster, or joins six of them as three shards with a replica each. Further arguments go to Redis.
#   plimsoll fuzz redis:// --servers 6 --start './redis-cluster.sh {index} {host} {hosts} {dir}' --setup './redis-cluster.sh join {endpoints}'
set -eu
if [ "$1" = join ]; then
    echo "$2" | tr , ' ' | xargs redis-cli --cluster-yes --cluster-replicas 1 --cluster create
    exit
fi
host=$2 dir=$4
shift 4
exec redis-server --bind "$host" --dir "$dir" --protected-mode no --cluster-enabled yes --cluster-node-timeout 2000 \
    --appendonly yes --appendfsync always --repl-diskless-sync-delay 0 "$@"

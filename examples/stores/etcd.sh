#!/bin/sh
# Starts a member of etcd. Further arguments go to etcd.
#   plimsoll fuzz etcd:// --servers 3 --start './etcd.sh {index} {host} {hosts} {dir}'
set -eu
host=$2 hosts=$3 dir=$4
shift 4
exec etcd --name "$host" --data-dir "$dir/etcd" \
    --listen-client-urls "http://$host:2379" --advertise-client-urls "http://$host:2379" \
    --listen-peer-urls "http://$host:2380" --initial-advertise-peer-urls "http://$host:2380" \
    --initial-cluster "$(echo "$hosts" | sed -E 's|[^,]+|&=http://&:2380|g')" "$@"

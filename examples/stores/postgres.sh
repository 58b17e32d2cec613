#!/bin/sh
# Starts one server of PostgreSQL. Further arguments go to it, such as --fsync=off.
#   plimsoll fuzz 'postgres://test@{host}/postgres' --servers 1 --start './postgres.sh {index} {host} {hosts} {dir}'
set -eu
host=$2 dir=$4
shift 4
if [ ! -e "$dir/PG_VERSION" ]; then
    initdb --no-sync --username test "$dir"
    echo 'host all all samenet trust' >>"$dir/pg_hba.conf"
fi
exec postgres -D "$dir" -h "$host" -k '' "$@"

#!/bin/sh
# Starts every node of this cluster and waits for them; Ctrl-C stops them all.
# PLIMSOLL names the program, if it is not the plimsoll on the PATH. The output of a node is appended
# to node.log in its folder. Its process id is in node.pid while it runs.

# The logs are for the owner only, as the data is.
umask 077

folder=$(dirname -- "$0")
program=${PLIMSOLL:-plimsoll}
nodes="{names}"

if ! command -v "$program" >/dev/null; then
  echo "$0: there is no program $program; set PLIMSOLL to its path" >&2
  exit 127
fi
for node in $nodes; do
  file=$folder/$node/node.pid
  if pid=$(cat "$file" 2>/dev/null) && kill -0 "$pid" 2>/dev/null; then
    echo "$0: $node is running as process $pid; stop it first, or remove $file if that is another program" >&2
    exit 1
  fi
done

# Runs a node, and reports a failure as soon as it ends.
run() {
  pid=
  stopping=
  trap '' HUP
  trap 'stopping=yes; kill -TERM $pid 2>/dev/null' TERM
  "$program" node --config "$folder/$1/plimsoll.yaml" >>"$folder/$1/node.log" 2>&1 &
  pid=$!
  echo "$pid" >"$folder/$1/node.pid"
  echo "$1: process $pid, see $folder/$1/node.log"
  if [ -n "$stopping" ]; then kill -TERM "$pid"; fi
  wait "$pid"
  status=$?
  # The signal has ended wait, but not yet the node.
  if [ -n "$stopping" ]; then wait "$pid"; fi
  rm -f "$folder/$1/node.pid"
  if [ -z "$stopping" ] && [ "$status" != 0 ]; then
    echo "$1 ended with $status, see $folder/$1/node.log" >&2
  fi
  exit "$status"
}

stop() {
  trap '' HUP INT TERM
  for pid in $pids; do
    kill -TERM "$pid" 2>/dev/null
  done
  wait
  exit "$1"
}
pids=
trap 'stop 129' HUP
trap 'stop 130' INT
trap 'stop 143' TERM

echo "Starting the nodes; Ctrl-C stops them."
for node in $nodes; do
  run "$node" &
  pids="$pids $!"
done
status=0
for pid in $pids; do
  wait "$pid" || status=$?
done
exit "$status"

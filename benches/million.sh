#!/usr/bin/env bash
# Measures three local nodes of Plimsoll with a million keys of 64 bytes, and values of 256:
#
#     benches/million.sh [--keys N] [--realtime] [--baseline FILE_OR_COMMIT]
#
# This is the row `million` of benches/cluster.sh for one number of keys.
exec "$(dirname "$0")/cluster.sh" --only million --sizes 1000000 "${@/#--keys/--sizes}"

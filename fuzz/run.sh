#!/usr/bin/env bash
# Runs fuzz targets in turn, each for SECONDS seconds, and prints the figures of each:
#
#     fuzz/run.sh SECONDS [TARGET...]
#
# Exits with 1 if a target finds a failure; see README.md for the next steps.
set -euo pipefail
cd "$(dirname "$0")"

seconds=${1:?"how many seconds for each target: fuzz/run.sh SECONDS [TARGET...]"}
shift
if [ $# -eq 0 ]; then
    for file in fuzz_targets/*.rs; do set -- "$@" "$(basename "$file" .rs)"; done
fi

# No sanitizer: the only unsafe code is the C of Lua and SQLite, which it would not instrument.
# `conditional_write` reads choices, not numbers, so it gains nothing from tracing comparisons.
fuzz() {
    local flags=(--sanitizer none)
    [ "$2" != conditional_write ] || flags+=(-O --no-trace-compares)
    cargo fuzz "$1" "${flags[@]}" "${@:2}"
}

log=$(mktemp)
trap 'rm -f "$log"' EXIT
status=0

stat() { sed -n "s/^stat::$1: *//p" "$log" | tail -n 1; }
count() { find "$1" -type f | wc -l; }

for target in "$@"; do
    fuzz build "$target"
    mkdir -p "found/$target" "artifacts/$target"
    options=(-max_total_time="$seconds" -timeout=40 -rss_limit_mb=2048 -print_final_stats=1)
    # Allow long inputs from the start, since short scripts do little, but no longer than a target reads.
    case $target in lua_*) options+=(-len_control=0 -max_len=384) ;; esac
    if [ "$target" = conditional_write ]; then
        # The last three options turn off bookkeeping that takes as long as these short programs.
        options+=(-len_control=0 -max_len=64 -entropic=0 -reduce_inputs=0 -use_counters=0)
    fi
    [ ! -f "dictionaries/$target.dict" ] || options+=(-dict="dictionaries/$target.dict")
    before=$(count "artifacts/$target")
    fuzz run "$target" "found/$target" "corpus/$target" -- "${options[@]}" >"$log" 2>&1 || status=1
    findings=$(($(count "artifacts/$target") - before))
    [ "$findings" -eq 0 ] || grep -a -A 2 panicked "$log" || true
    echo "$target executions=$(stat number_of_executed_units) per_second=$(stat average_exec_per_sec)" \
        "new_inputs=$(stat new_units_added) findings=$findings"
done
exit "$status"

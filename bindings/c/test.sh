#!/usr/bin/env bash
# Tests the C library as it is installed. Needs `cargo build` in bindings/, cc, c++, pkg-config, valgrind, SQLite and Python.
set -euo pipefail
target=$(realpath "${CARGO_TARGET_DIR:-$(dirname "$0")/../target}")
here=$(realpath "$(dirname "$0")")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

"$here/header.sh" >"$work/plimsoll.h"
diff -u "$here/include/plimsoll.h" "$work/plimsoll.h" || { echo "plimsoll.h is stale; see header.sh" >&2 && exit 1; }

(cd "$here/.." && CARGO_TARGET_DIR=$target "${CARGO:-cargo}" test --quiet --tests call::tests) | tee "$work/log"
grep -q '^test result: ok. [1-9]' "$work/log"

cd "$work"
"$here/install.sh" --from "$target/debug" prefix >/dev/null
export PKG_CONFIG_PATH=$work/prefix/lib/pkgconfig
read -ra shared <<<"$(pkg-config --cflags --libs plimsoll)"
read -ra static <<<"$(pkg-config --cflags --libs plimsoll-static)"
strict=(-g -Wall -Wextra -Werror -pedantic)
memcheck=(valgrind --quiet --leak-check=full --error-exitcode=1)

# The shared library exports the functions of the header, and nothing else.
diff <(grep -v '^ *//' plimsoll.h | grep -oP 'plimsoll_\w+(?=\()' | sort) \
    <(nm -D --defined-only --format=just-symbols prefix/lib/libplimsoll.so | sort)

block() { sed -n "/^\`\`\`$1\$/,/^\`\`\`\$/{/^\`\`\`/!p}" "$here/README.md"; }
block c >first.c
cc -std=c99 "${strict[@]}" first.c "${shared[@]}" -o first
cc -std=c99 "${strict[@]}" first.c "${static[@]}" -o first-static
c++ -std=c++11 "${strict[@]}" "$here/tests/header.cpp" "${shared[@]}" -o header
cc -std=c99 "${strict[@]}" "$here/example.c" "${shared[@]}" -o example
cc -std=c99 "${strict[@]}" -pthread "$here/tests/api.c" "${shared[@]}" -o api
cc -std=c99 "${strict[@]}" "$here/tests/driver.c" "${shared[@]}" -o driver
cc -std=c99 "${strict[@]}" "$here/tests/sqlite.c" -lsqlite3 "${shared[@]}" -o sqlite-shared
cc -std=c99 "${strict[@]}" "$here/tests/sqlite.c" -lsqlite3 "${static[@]}" -o sqlite-static
cc -std=c99 "${strict[@]}" "$here/tests/sqlite.c" "${static[@]}" -o sqlite-of-archive
# With Cargo's archive, the host and the engine have one SQLite.
cc -std=c99 "${strict[@]}" "$here/tests/sqlite.c" -Iprefix/include "$target/debug/libplimsoll_c.a" -pthread -ldl -lm -o sqlite-one

run() { (cd "$(mktemp -d -p "$work")" && "$@"); }
# The second run finds the data of the first.
./first | diff <(block text) -
./first-static | diff <(block text) -
for program in "$work"/sqlite-*; do
    for mode in wal delete; do
        for start in early late; do
            run "$program" $mode $start || { echo "failed: $program $mode $start" >&2 && exit 1; }
        done
    done
done
run "$work/header"
run "$work/api"
run "${memcheck[@]}" "$work/example"
python3 -B "$here/../conformance/run.py" "$work/driver"

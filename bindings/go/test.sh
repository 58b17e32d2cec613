#!/usr/bin/env bash
# Tests the Go package. Needs `cargo build` in bindings/, Go, cc, pkg-config, SQLite and Python.
#
# It leaves the conformance driver in the target folder as go/driver, for clusters of several languages.
set -euo pipefail
target=$(realpath "${CARGO_TARGET_DIR:-$(dirname "$0")/../target}")
here=$(realpath "$(dirname "$0")")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

"$here/../c/install.sh" --from "$target/debug" "$target/go" >/dev/null
export PKG_CONFIG_PATH=$target/go/lib/pkgconfig CGO_ENABLED=1 CC=${CC:-cc} GOTOOLCHAIN=local GOPROXY=off
# All builds detect races, so that the standard library is compiled once.
export GOFLAGS="-race -buildvcs=false"
# Go's cache notices neither another prefix nor another header, but other flags.
CGO_CPPFLAGS="-DLIBRARY=$(cat "$PKG_CONFIG_PATH/plimsoll.pc" "$target/go/include/plimsoll.h" | cksum | tr ' ' -)"
export CGO_CPPFLAGS

block() { awk -v fence="\`\`\`$1" -v n="$2" '/^```/ { inside = $0 == fence && ++seen == n; next } inside' "$here/README.md"; }
block go 1 >"$work/main.go"

cd "$here"
gofmt -d . "$work/main.go" | diff /dev/null -
go vet ./...
go test -count=1 -v . | tee "$work/log" | grep -v '^=== RUN'
grep -q '^--- PASS: Test' "$work/log"
grep -q '^--- PASS: Example' "$work/log"
go build -o "$target/go/driver" ./internal/driver
python3 -B ../conformance/run.py "$target/go/driver"
for tags in "" plimsoll_static; do
    go build -tags "$tags" -o "$work/sqlite" ./internal/sqlite
    (cd "$(mktemp -d -p "$work")" && ../sqlite)
done

cd "$work"
block sh 2 | clone=$here/../.. bash -e | diff <(block text 1) -
go build -tags plimsoll_static -o static .
./static | diff <(block text 1) -
if grep -q 'libplimsoll\.so' <(readelf -d static); then echo "the static program loads the library" >&2 && exit 1; fi

#!/usr/bin/env bash
# Prints plimsoll.h. After a change of the API, run: bindings/c/header.sh > bindings/c/include/plimsoll.h
set -euo pipefail
here=$(dirname "$0")
tools=$("$here/../../.ci/cache" install cbindgen -- "${CARGO:-cargo}" install --quiet --debug --locked --root {} cbindgen@0.29.4)

# Two Rust types are renamed to pointers, after which cbindgen puts a space.
"$tools/bin/cbindgen" --quiet --config "$here/cbindgen.toml" "$here/src/lib.rs" | sed -E 's/(char|_t) \* /\1 */g'

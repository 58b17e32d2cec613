#!/bin/sh
# Builds the module for a Lua interpreter. Usage: build.sh INTERPRETER
#
# The result is plimsoll.so in this folder. PLIMSOLL_PROFILE=dev selects the debug build.
set -eu
cd "$(dirname "$0")"

version=$("$1" -e 'io.write((_VERSION:gsub("%D", "")))')
profile=${PLIMSOLL_PROFILE:-release}
target=${CARGO_TARGET_DIR:-../target}
"${CARGO:-cargo}" build --locked --profile "$profile" --target-dir "$target" \
    --workspace --example plimsoll_lua --features "plimsoll-lua/lua$version"

[ "$profile" != dev ] || profile=debug
[ "$(uname)" = Darwin ] && extension=dylib || extension=so
# A program may still have the old file mapped.
rm -f plimsoll.so
cp "$target/$profile/examples/libplimsoll_lua.$extension" plimsoll.so

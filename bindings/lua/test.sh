#!/usr/bin/env bash
# Installs the module for an interpreter, and tests it there: test.sh [lua5.4] [luajit]. Without arguments, it does both.
#
# It needs LuaRocks with the headers of Lua 5.4 or 5.1, luacheck, SQLite and Python. The builds share most dependencies with
# `cargo build` in bindings/.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
root=$(cd "$here/../.." && pwd)
target=$(realpath -m "${CARGO_TARGET_DIR:-$here/../target}")
PLIMSOLL=$(realpath "${PLIMSOLL:-$root/target/debug/plimsoll}")
export PLIMSOLL CARGO_TARGET_DIR=$target PLIMSOLL_PROFILE=dev
work=$(mktemp -d)
trap 'rm -rf "$work" "$here/plimsoll.so"' EXIT

cd "$here"
luacheck --quiet tests ./*.rockspec ../../src/api/lua/{take_over,loops,explore}.lua
luacheck --quiet ../../tests/explore ../../examples/visits.lua --read-globals errors json

# Installs the module in a tree of its own. Clippy compiles it, because a separate run would check the engine again.
install() {
    RUSTC_WORKSPACE_WRAPPER=clippy-driver luarocks --lua-version "$1" --tree "$work/$1" make 2>&1 | tee "$work/log"
    if grep -q '^warning' "$work/log"; then return 1; fi
    cc -shared -fPIC -Wall -Werror -I"$(luarocks --lua-version "$1" config variables.LUA_INCDIR)" tests/system.c \
        -lsqlite3 -o "$work/$1/lib/lua/$1/system.so"
}

check() (
    libraries=$work/$1/lib/lua/$1
    export LUA_CPATH="$libraries/?.so"
    mkdir "$work/$2" && cd "$work/$2"
    echo "== $2"
    "$2" "$here/tests/cases.lua"
    LD_PRELOAD=$libraries/system.so "$2" "$here/tests/scripts.lua" "$root"/tests/{lua,kv}_scripts/*.lua
    python3 -B "$here/../conformance/run.py" "$2" "$here/tests/driver.lua"
)

[ $# -gt 0 ] || set -- lua5.4 luajit
for interpreter; do
    case $interpreter in
    lua5.4) version=5.4 ;;
    luajit) version=5.1 ;;
    *) echo "unknown interpreter \`$interpreter\`; use lua5.4 or luajit" >&2 && exit 2 ;;
    esac
    install "$version"
    check "$version" "$interpreter"
done

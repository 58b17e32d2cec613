#!/usr/bin/env bash
# Builds the package: build.sh [kv] [lua] [simulator] [page]. Without arguments, it builds all four.
#
# The modules go to js/, and the page to dist/index.html. toolchain.sh lists the compilers that they need.
set -euo pipefail
cd "$(dirname "$0")"
. ./toolchain.sh

# Arguments: the name of the module, and options for Cargo.
build_module() {
    cargo build "${cargo_options[@]}" --bin "$@"
    install -m 644 "target/$target/release/$1.wasm" js/
}

[ $# -gt 0 ] || set -- kv lua simulator page
set_up_rust
for part; do
    case $part in
    kv) build_module kv ;;
    lua)
        set_up_c
        build_module lua --features lua
        ;;
    simulator) build_module simulator --features simulator ;;
    page)
        [ -f js/lua.wasm ] || fail "the page needs the module \`lua\`; run build.sh lua page"
        npm ci --silent
        node page/build.js
        ;;
    *) fail "unknown part \`$part\`; use kv, lua, simulator or page" ;;
    esac
done

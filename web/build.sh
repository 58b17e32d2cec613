#!/usr/bin/env bash
# Builds the package: build.sh [kv] [lua] [simulator] [page] [playground]. Without arguments, it builds all.
#
# The modules go to js/, and the two pages to dist/. toolchain.sh lists the compilers that they need.
set -euo pipefail
cd "$(dirname "$0")"
. ./toolchain.sh

# Arguments: the name of the module, and options for Cargo.
build_module() {
    cargo build "${cargo_options[@]}" --bin "$@"
    install -m 644 "target/$target/release/$1.wasm" js/
}

[ $# -gt 0 ] || set -- kv lua simulator page playground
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
        node page/build.js page js/lua.wasm index.html
        ;;
    playground)
        # Only this page has the deliberate bugs, so its module stays out of js/.
        PLIMSOLL_BUGS=all cargo build "${cargo_options[@]}" --bin playground --features simulator
        npm ci --silent
        node page/build.js playground "target/$target/release/playground.wasm" playground.html
        ;;
    *) fail "unknown part \`$part\`; use kv, lua, simulator, page or playground" ;;
    esac
done

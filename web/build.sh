#!/usr/bin/env bash
# Builds js/kv.wasm. It needs either `rustup target add wasm32-unknown-unknown`, or Debian's rustc-web and rust-web-src.
# It installs one of the two where it can.
set -euo pipefail
cd "$(dirname "$0")"
target=wasm32-unknown-unknown

has_target() { [ -d "$(rustc --print target-libdir --target $target)" ]; }
has_debian_sources() { [ -x /usr/bin/rustc ] && [ -d "$(/usr/bin/rustc --print sysroot)/lib/rustlib/src/rust/library" ]; }

install_debian_sources() {
    command -v apt-get >/dev/null && [ "$(id -u)" -eq 0 ] || return 1
    export DEBIAN_FRONTEND=noninteractive
    apt-get update -qq && apt-get install -y -qq --no-install-recommends rustc-web rust-web-src >/dev/null
}

if ! has_target && ! has_debian_sources; then
    rustup target add $target 2>/dev/null || install_debian_sources || {
        echo "no Rust for WebAssembly: run \`rustup target add $target\`" >&2
        exit 1
    }
fi

options=(--release --locked --target $target --target-dir target)
if ! has_target; then
    # Debian's compiler builds the standard library from its sources. The linker comes from the usual compiler.
    CARGO_TARGET_WASM32_UNKNOWN_UNKNOWN_LINKER=$(rustc --print target-libdir)/../bin/rust-lld
    export CARGO_TARGET_WASM32_UNKNOWN_UNKNOWN_LINKER RUSTC=/usr/bin/rustc RUSTC_BOOTSTRAP=1
    options+=(-Z build-std=std,panic_abort)
fi
cargo build "${options[@]}"
install -m 644 target/$target/release/plimsoll_web.wasm js/kv.wasm

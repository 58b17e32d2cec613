# Finds the compilers for WebAssembly, and installs them where it can. build.sh and test.sh read this file.
#
# Rust needs either `rustup target add wasm32-unknown-unknown`, or Debian's rustc-web and rust-web-src.
# Lua needs clang 20 or newer and wasi-libc. The variables CLANG and WASI_SYSROOT can name the compiler and the folder of the library.
# WASM_C_FOLDER can name a folder for the C libraries that several clones share.

c_folder=${WASM_C_FOLDER:-$PWD/target/c}
target=wasm32-unknown-unknown
cargo_options=(--release --locked --target $target --target-dir "$PWD/target")

fail() {
    echo "$1" >&2
    exit 1
}

install_packages() {
    command -v apt-get >/dev/null && [ "$(id -u)" -eq 0 ] || return 1
    export DEBIAN_FRONTEND=noninteractive
    apt-get update -qq && apt-get install -y -qq --no-install-recommends --no-remove "$@" >/dev/null
}

has_rust_target() { [ -d "$(rustc --print target-libdir --target $target)" ]; }
has_debian_rust() { [ "$(dpkg-query -W -f '${db:Status-Status} ' rustc-web rust-web-src 2>/dev/null)" = "installed installed " ]; }

set_up_rust() {
    has_rust_target || has_debian_rust || rustup target add $target 2>/dev/null || install_packages rustc-web rust-web-src ||
        fail "no Rust for WebAssembly: run \`rustup target add $target\`"

    # The modules get their random numbers from JavaScript. All modules have the same flags, so that they share dependencies.
    local flags=(--cfg 'getrandom_backend="unsupported"' "-L$c_folder" -Clink-arg=--compress-relocations)
    # With this variable, a path may contain spaces.
    CARGO_ENCODED_RUSTFLAGS=$(IFS=$'\x1f' && echo "${flags[*]}")
    export CARGO_ENCODED_RUSTFLAGS
    has_rust_target && return

    # Debian's compiler builds the standard library from its sources. The linker comes from the usual compiler.
    CARGO_TARGET_WASM32_UNKNOWN_UNKNOWN_LINKER=$(rustc --print target-libdir)/../bin/rust-lld
    export CARGO_TARGET_WASM32_UNKNOWN_UNKNOWN_LINKER RUSTC=/usr/bin/rustc RUSTC_BOOTSTRAP=1
    cargo_options+=(-Z build-std=std,panic_abort)
}

find_clang() {
    local clang
    for clang in ${CLANG:+"$CLANG"} clang clang-{29..20}; do
        [ "$("$clang" -dumpversion 2>/dev/null | cut -d . -f 1)" -ge 20 ] 2>/dev/null &&
            [[ $("$clang" -print-targets) == *wasm32* ]] && echo "$clang" && return
    done
}

find_libc() {
    local libc
    for libc in "${WASI_SYSROOT:-/usr}"/lib/wasm32-wasi{p1,}; do
        [ -f "$libc/libc.a" ] && echo "$libc" && return
    done
}

# Lets Cargo compile Lua, and collects the C libraries and the header that Lua needs in one folder.
set_up_c() {
    local clang libc ar new
    { find_clang && find_libc; } >/dev/null || install_packages clang-22 wasi-libc || true
    clang=$(find_clang) || fail "Lua needs clang 20 or newer; install it, or build only \`kv\` and \`simulator\`"
    libc=$(find_libc) || fail "Lua needs wasi-libc; install it, or name its folder in WASI_SYSROOT"

    local flags=(--target=wasm32-wasip1 -nostdlibinc -isystem "$c_folder" -isystem "${libc%/lib/*}/include/${libc##*/}")
    # longjmp becomes an exception. The older instructions for exceptions also run in Node 20.
    flags+=(-mllvm -wasm-enable-sjlj -mllvm -wasm-use-legacy-eh=true)
    # Apple's ar can't read WebAssembly.
    ar=$(command -v "$("$clang" -print-prog-name=llvm-ar)") || ar=ar
    export CC_wasm32_unknown_unknown=$clang AR_wasm32_unknown_unknown=$ar
    export CC_SHELL_ESCAPED_FLAGS=1 CFLAGS_wasm32_unknown_unknown=$(printf '"%s" ' "${flags[@]}")

    # Another clone may be reading the folder, so only complete files move there.
    mkdir -p "$c_folder"
    new=$(mktemp -d "$c_folder/new.XXXXXX")
    "$clang" -isystem c "${flags[@]}" -Os -c c/runtime.c -o "$new/runtime.o"
    # The build of Lua expects setjmp in an archive of this name.
    "$ar" rc "$new/libsetjmp.a" "$new/runtime.o"
    cp c/setjmp.h "$libc/libc.a" "$libc/libwasi-emulated-signal.a" "$new"
    mv -f "$new"/* "$c_folder"
    rmdir "$new"
}

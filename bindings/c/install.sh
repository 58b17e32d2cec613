#!/bin/sh
# Builds libplimsoll, and installs it with its header and pkg-config files.
set -eu

usage() {
    cat <<EOF
usage: $0 [--from FOLDER] PREFIX

Installs into PREFIX/include and PREFIX/lib, below \$DESTDIR if that is set.
  --from FOLDER  installs the libraries that cargo has built into FOLDER, instead of building a release
EOF
}

built=
case ${1:-} in
    -h | --help) usage && exit ;;
    --from) [ $# -eq 3 ] && built=$2 && shift 2 ;;
esac
case $#:${1:-} in
    1:/*) prefix=$1 ;;
    1:[!-]*) prefix=$PWD/$1 ;;
    *) usage >&2 && exit 2 ;;
esac

here=$(dirname "$0")
lib=${DESTDIR:-}$prefix/lib
include=${DESTDIR:-}$prefix/include
# This fails before the long build if the prefix is not writable.
mkdir -p "$lib/pkgconfig" "$include"

if [ -z "$built" ]; then
    target=${CARGO_TARGET_DIR:-$here/../target}
    "${CARGO:-cargo}" build --release --locked --manifest-path "$here/Cargo.toml" --target-dir "$target"
    built=$target/release
fi

if [ "$(uname)" = Darwin ]; then
    suffix=dylib shared=libplimsoll.0.dylib system="-liconv -framework CoreFoundation -framework SystemConfiguration"
else
    suffix=so shared=libplimsoll.so.0 system="-lpthread -ldl -lm"
fi
# `install` replaces a file, so a program that has the old library open keeps running.
install -m 755 "$built/libplimsoll_c.$suffix" "$lib/$shared"
ln -sf "$shared" "$lib/libplimsoll.$suffix"
archive=$built/libplimsoll_c.a
# The engine changes how its SQLite locks files (core/src/sqlite_locks.c), so that copy gets names of its own.
# An unchanged copy stays in the archive, for programs that take their SQLite from there.
if [ "$(uname)" = Linux ] && member=$("${AR:-ar}" t "$archive" | grep 'sqlite3\.o$'); then
    work=$(mktemp -d)
    trap 'rm -rf "$work"' EXIT
    "${AR:-ar}" p "$archive" "$member" >"$work/sqlite3.o"
    "${NM:-nm}" -gP --defined-only "$work/sqlite3.o" >"$work/symbols"
    awk '/^sqlite3/ { print $1, "plimsoll_" $1 }' "$work/symbols" >"$work/names"
    # Binutils can't index an object with the bitcode of a newer LLVM, which only rustc would use.
    "${OBJCOPY:-objcopy}" --redefine-syms "$work/names" -R .llvmbc -R .llvmcmd "$archive" "$work/libplimsoll.a"
    archive=$work/libplimsoll.a
    "${AR:-ar}" qs "$archive" "$work/sqlite3.o"
fi
install -m 644 "$archive" "$lib/libplimsoll.a"
install -m 644 "$here/include/plimsoll.h" "$include/plimsoll.h"

describe() {
    cat >"$lib/pkgconfig/$1.pc" <<EOF
prefix=$(printf '%s\n' "$prefix" | sed 's/[ "#'\''\\]/\\&/g')
libdir=\${prefix}/lib
includedir=\${prefix}/include

Name: $1
Description: Key-value engine with memory, SQL, Raft and CRDT stores
Version: $(sed -n 's/^version = "\(.*\)"$/\1/p' "$here/../Cargo.toml")
Cflags: -I\${includedir}
Libs: $2
Libs.private: $system
EOF
}
describe plimsoll '-L${libdir} -Wl,-rpath,${libdir} -lplimsoll'
describe plimsoll-static "\${libdir}/libplimsoll.a $system"

echo "Installed. If pkg-config does not find plimsoll, add $prefix/lib/pkgconfig to PKG_CONFIG_PATH."

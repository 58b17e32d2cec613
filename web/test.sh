#!/usr/bin/env bash
# Builds the package and runs its tests in Node and in Chromium: test.sh [build] [run]. Without arguments, it does both.
#
# The variable CHROMIUM can name the browser, and PLIMSOLL_SIM the native simulator, which `cargo sim` builds otherwise.
# It needs the deliberate bugs. PLIMSOLL can name the program `plimsoll`.
set -euo pipefail
cd "$(dirname "$0")"
. ./toolchain.sh

build() {
    command -v "${CHROMIUM:-chromium}" >/dev/null || install_packages chromium ||
        fail "the tests need Chromium; install it, or name it in the variable CHROMIUM"
    cargo fmt --check
    cargo clippy --locked --all-features --target-dir target -- -D warnings
    ./build.sh
    npx tsc --noEmit --strict --target es2022 --module nodenext test/types.ts
    npx tsc --noEmit --strict --target es2023 --module nodenext --moduleDetection force --allowJs \
        playground/*.js playground/*.d.ts ../src/adapters/explain/timeline.js
    (cd .. && web/node_modules/.bin/eslint --config web/eslint.config.js web/playground web/test/playground.test.js src/adapters/explain)
}

run() {
    # One file at a time, because some tests measure time.
    node --test --test-concurrency=1 --test-reporter=spec test/*.test.js
}

[ $# -gt 0 ] || set -- build run
for step; do
    case $step in
    build | run) $step ;;
    *) fail "unknown step \`$step\`; use build or run" ;;
    esac
done

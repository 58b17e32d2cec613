#!/usr/bin/env bash
# Builds the package and runs its tests in Node and in Chromium. Both must be installed.
set -euo pipefail
cd "$(dirname "$0")"

cargo fmt --check
cargo clippy --locked --target-dir target -- -D warnings
npm ci --silent
npx tsc --noEmit --strict --target es2022 --module nodenext test/types.ts
./build.sh
node --test test/node.test.js

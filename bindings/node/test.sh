#!/usr/bin/env bash
# Checks the source, packs the debug build, installs it in an empty folder, and tests it there.
#
# It needs `cargo build` in `bindings/`, make, c++, Node's headers, and the command line in the variable PLIMSOLL.
set -euo pipefail
source=$(cd "$(dirname "$0")" && pwd)
target=$(cd "${CARGO_TARGET_DIR:-$source/../target}" && pwd)
plimsoll=${PLIMSOLL:?name the program plimsoll}
[[ $plimsoll != */* ]] || plimsoll=$(realpath "$plimsoll")
export PLIMSOLL=$plimsoll
export npm_config_audit=false npm_config_fund=false npm_config_update_notifier=false npm_config_loglevel=error

# The binaries of better-sqlite3 and Node's headers are in no registry, so this compiles it with the installed headers, without
# optimization.
install_tools='
    mkdir "$1"
    cp "$2"/package{,-lock}.json "$1"
    cd "$1"
    npm ci --ignore-scripts
    CFLAGS=-O0 CXXFLAGS=-O0 JOBS=2 npm_config_build_from_source=true npm_config_nodedir=$3 npm rebuild better-sqlite3'
headers=$(node -p 'path.join(process.execPath, "../..")')
tools=$("$source/../../.ci/cache" install node "$source"/package{,-lock}.json -- bash -ec "$install_tools" - {} "$source" "$headers")

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir "$work/package" "$work/project"

cd "$work/package"
cp -r "$source"/{*.js,*.json,*.ts,README.md,lib,test} .
ln -s "$tools/node_modules" .
cp "$source/../../examples/payouts/payouts.mjs" .
node_modules/.bin/eslint --max-warnings 0
node_modules/.bin/tsc
library=$target/debug/libplimsoll_node.so
[ -f "$library" ] || library=${library%.so}.dylib
cp "$library" plimsoll.node
strip -x plimsoll.node
npm pack --ignore-scripts --pack-destination "$work" >/dev/null

cd "$work/project"
echo '{}' >package.json
npm install --offline "$work"/plimsoll-kv-*.tgz
ln -s "$tools"/node_modules/{better-sqlite3,esbuild} node_modules
cp -r "$source/test" .
"$tools/node_modules/.bin/tsc" --strict --target es2022 --module node16 test/types.mts

# One file at a time, because some tests measure time.
node --test --test-concurrency=1 --test-reporter=spec test/*.test.js | tee "$work/log"
grep -Eq 'pass [1-9]' "$work/log"
python3 -B "$source/../conformance/run.py" node "$PWD/test/conformance-driver.js"
"$plimsoll" fuzz "exec:node test/fuzz-driver.js" --for 6s

# For clusters of several languages.
rm -rf "$target/node"
mkdir "$target/node"
cp -r "$work/project" "$target/node/project"

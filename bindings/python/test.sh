#!/usr/bin/env bash
# Lints and tests the Python package. Run `cargo build` in bindings/ first; $PLIMSOLL names the command line.
# Arguments go to pytest. $PLIMSOLL_PYTHONS names a folder with further installations of Python.
set -euo pipefail
target=$(realpath "${CARGO_TARGET_DIR:-$(dirname "$0")/../target}")
PLIMSOLL=$(realpath "$(command -v "${PLIMSOLL:-plimsoll}")")
cd "$(dirname "$0")"

cache=../../.ci/cache
pip=(-m pip install --quiet --disable-pip-version-check --root-user-action ignore --target {})
pytest=pytest==9.2.0
tools=$($cache install python-tools -- python3 "${pip[@]}" \
    django==5.2.20 freezegun==1.5.5 gevent==26.9.0 gunicorn==27.0.1 limits==5.8.0 mypy==2.5.0 "$pytest" ruff==0.17.8 \
    time-machine==3.6.0)

# All clones share the tools, but each has its own environment for the package.
venv=$target/python
python3 -m venv --clear --without-pip "$venv"
packages=$("$venv/bin/python" -c 'import sysconfig; print(sysconfig.get_path("platlib"))')
echo "$tools" >"$packages/tools.pth"

# The package as a wheel would install it, but with the debug build that all packages share.
package=$packages/plimsoll
library=$target/debug/libplimsoll_python.so
[ -e "$library" ] || library=${library%.so}.dylib
cp -r src/plimsoll "$package"
cp "$library" "$package/_native.abi3.so"

export PLIMSOLL PATH=$venv/bin:$PATH MYPY_CACHE_DIR=$target/mypy
"$tools/bin/ruff" check --no-cache --config ../ruff.toml . ../conformance ../../benches ../../examples/tickets
"$tools/bin/ruff" format --no-cache --check --quiet . ../conformance
python -m mypy src/plimsoll tests ../conformance ../../benches ../../examples/tickets
python -m mypy --platform win32 src/plimsoll
(cd "$venv" && python -m mypy.stubtest plimsoll._native)
python -m pytest -q -p no:cacheprovider "$@"

# The same library serves each version. These tests depend on the interpreter's exit, event loop and objects.
[ -n "${PLIMSOLL_PYTHONS:-}" ] || exit 0
mkdir "$venv/others"
ln -s "$package" "$venv/others/plimsoll"
for installation in "$PLIMSOLL_PYTHONS"/*; do
    python=$installation/bin/python
    modules=$($cache install "pytest-$(basename "$installation")" -- "$python" "${pip[@]}" "$pytest")
    "$python" --version
    PYTHONPATH=$venv/others:$modules "$python" -m pytest -q -p no:cacheprovider tests/test_{exit,order,values}.py
done

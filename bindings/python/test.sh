#!/usr/bin/env bash
# Lints and tests the Python package. Run `cargo build` in bindings/ first; $PLIMSOLL names the command line.
# Arguments go to pytest. $PLIMSOLL_PYTHONS names a folder with further installations of Python.
set -euo pipefail
target=$(realpath "${CARGO_TARGET_DIR:-$(dirname "$0")/../target}")
PLIMSOLL=$(realpath "$(command -v "${PLIMSOLL:-plimsoll}")")
cd "$(dirname "$0")"

venv=$target/python
pytest=pytest==9.2.0
tools=(freezegun==1.5.5 gevent==26.9.0 gunicorn==27.0.1 mypy==2.5.0 "$pytest" ruff==0.17.8 time-machine==3.6.0)
if [ "$(cat "$venv/tools" 2>/dev/null)" != "${tools[*]}" ]; then
    python3 -m venv --clear "$venv"
    "$venv/bin/pip" install --quiet --disable-pip-version-check "${tools[@]}"
    echo "${tools[*]}" >"$venv/tools"
fi

# The package as a wheel would install it, but with the debug build that all packages share.
package=$("$venv/bin/python" -c 'import sysconfig; print(sysconfig.get_path("platlib"))')/plimsoll
library=$target/debug/libplimsoll_python.so
[ -e "$library" ] || library=${library%.so}.dylib
rm -rf "$package"
cp -r src/plimsoll "$package"
cp "$library" "$package/_native.abi3.so"

export PLIMSOLL PATH=$venv/bin:$PATH MYPY_CACHE_DIR=$venv/mypy
ruff check --no-cache --config ../ruff.toml . ../conformance ../../benches ../../examples/tickets
ruff format --no-cache --check --quiet . ../conformance
mypy src/plimsoll tests ../conformance ../../benches ../../examples/tickets
mypy --platform win32 src/plimsoll
(cd "$venv" && stubtest plimsoll._native)
pytest -q -p no:cacheprovider "$@"

# The same library serves each version. These tests depend on the interpreter's exit, event loop and objects.
[ -n "${PLIMSOLL_PYTHONS:-}" ] || exit 0
for installation in "$PLIMSOLL_PYTHONS"/*; do
    python=$installation/bin/python
    modules=$venv/others/$(basename "$installation")
    [ -d "$modules" ] || "$python" -m pip install --quiet --disable-pip-version-check --root-user-action ignore --target "$modules" "$pytest"
    ln -sfn "$package" "$modules/plimsoll"
    "$python" --version
    PYTHONPATH=$modules "$python" -m pytest -q -p no:cacheprovider tests/test_{exit,order,values}.py
done

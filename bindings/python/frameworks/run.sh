#!/usr/bin/env bash
# Runs the adapters under the tests of their frameworks, and in real web servers. Run `cargo build` in bindings/ first.
# It needs Debian's uwsgi-plugin-python3. The frameworks' tests come from their source packages.
set -euo pipefail
here=$(realpath "$(dirname "$0")")
target=$(realpath "${CARGO_TARGET_DIR:-$here/../../target}")
django=django-5.2.20
limits=limits-5.8.0

install='
    python3 -m venv "$0"
    "$0/bin/pip" install --quiet --disable-pip-version-check "$1" "$2" django-ratelimit==4.1.0 fastapi==0.170.12 flaky==3.8.1 \
        flask==3.1.3 flask-limiter==4.1.1 gunicorn==27.0.1 pytest==9.2.0 pytest-asyncio==1.5.0 pytest-lazy-fixtures==1.4.0 \
        redis==8.2.1 slowapi==0.1.10 uvicorn==0.59.0
    "$0/bin/pip" download --quiet --disable-pip-version-check --no-deps --no-binary django,limits --dest "$0/sources" "$1" "$2"'
tools=$("$here/../../../.ci/cache" install frameworks -- bash -ec "$install" {} "${django/-/==}" "${limits/-/==}")
python=$tools/bin/python

# The folder is on the disk of the build, because a temporary one may be in memory.
work=$target/frameworks
rm -rf "$work"
mkdir -p "$work/packages"
cd "$work"
cp -r "$here/../src/plimsoll" packages
cp "$target/debug/libplimsoll_python.so" packages/plimsoll/_native.abi3.so
tar xf "$tools/sources/$django.tar.gz"
tar xf "$tools/sources/$limits.tar.gz"
export PYTHONPATH=$work/packages:$here PYTHONDONTWRITEBYTECODE=1
pytest=("$python" -m pytest -q -p no:cacheprovider --basetemp "$work/tests")

echo "-- the tests of Django"
mkdir "$django/tests/plimsoll_tests"
cp "$here/django_suite.py" "$django/tests/plimsoll_tests/tests.py"
touch "$django/tests/plimsoll_tests/__init__.py"
# Django installs the models of an application only if a label names it. The option -k then leaves out their own tests.
"$python" "$django/tests/runtests.py" --parallel 1 -k plimsoll_tests plimsoll_tests cache sessions_tests 2>&1 | tee django.log
grep -Eq '^Ran [1-9]' django.log

echo "-- the tests of limits"
cd "$limits"
# Their conftest.py and pytest.ini start other stores in Docker.
"${pytest[@]}" --noconftest --override-ini addopts= -p limits_suite --no-flaky-report \
    --override-ini asyncio_default_fixture_loop_scope=function \
    tests/{,aio/}test_{storage,strategy}.py tests/integration/test_concurrency.py

echo "-- real web servers"
cd "$work"
"${pytest[@]}" -p no:asyncio "$here/test_servers.py"

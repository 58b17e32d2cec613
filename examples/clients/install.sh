#!/bin/sh
# Installs the client libraries for Python and Node into target/clients, where the tests of these examples find them,
# and the linters of both languages. An argument names another folder.
set -eu
folder=${1:-$(dirname "$0")/../../target/clients}
# `.ci/install` makes the usual folder a link into a cache that other clones share.
[ ! -L "$folder" ] || rm "$folder"
mkdir -p "$folder"
npm install --prefix "$folder" --no-audit --no-fund --ignore-scripts \
    @grpc/grpc-js@1.14.7 @grpc/proto-loader@0.8.1 eventsource@4.1.1 eslint@9.39.5 @eslint/js@9.39.5
[ -d "$folder/python/grpc_tools" ] || python3 -m pip install --quiet --target "$folder/python" grpcio==1.86.1 grpcio-tools==1.86.1 protobuf==7.37.1
[ -x "$folder/linters/bin/pip" ] || python3 -m venv --clear "$folder/linters"
"$folder/linters/bin/pip" install --quiet --disable-pip-version-check mypy==2.5.0 ruff==0.17.8

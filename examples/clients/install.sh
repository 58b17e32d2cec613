#!/bin/sh
# Installs the client libraries for Python and Node into target/clients, where the tests of these examples find them,
# and the linters of both languages.
set -eu
folder=$(dirname "$0")/../../target/clients
mkdir -p "$folder"
npm install --prefix "$folder" --no-audit --no-fund --ignore-scripts @grpc/grpc-js@1 @grpc/proto-loader@0.8 eventsource@4 eslint@9 @eslint/js@9
[ -d "$folder/python/grpc_tools" ] || python3 -m pip install --quiet --target "$folder/python" 'grpcio==1.*' 'grpcio-tools==1.*'
[ -d "$folder/linters/ruff" ] || python3 -m pip install --quiet --target "$folder/linters" 'ruff==0.*'

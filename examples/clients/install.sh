#!/bin/sh
# Installs the gRPC libraries for Python and Node into target/clients, where the tests of these examples find them.
set -eu
folder=$(dirname "$0")/../../target/clients
mkdir -p "$folder"
npm install --prefix "$folder" --no-audit --no-fund --ignore-scripts @grpc/grpc-js@1 @grpc/proto-loader@0.8
[ -d "$folder/python/grpc_tools" ] || python3 -m pip install --quiet --target "$folder/python" 'grpcio==1.*' 'grpcio-tools==1.*'

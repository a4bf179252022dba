#!/bin/sh
# Installs the mesh binary at $1. Uses target/image/mesh if it exists, and otherwise builds it.
set -eu
if [ -f target/image/mesh ]; then
    install -m 0755 target/image/mesh "$1"
    exit
fi
apt-get update -qq
apt-get install --no-install-recommends -y -qq protobuf-compiler
cargo build --locked --release -p mesh
install -m 0755 target/release/mesh "$1"

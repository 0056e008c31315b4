#!/bin/bash
# Builds the container image from a program compiled on this machine: build.sh [BINARY [TAG]]
set -euo pipefail
umask 022
binary=${1:-target/release/ashlar}
if [ ! -x "$binary" ]; then
    echo "$binary is not a program: run cargo build --release, or pass its path" >&2
    exit 1
fi
context=$(mktemp -d)
trap 'rm -rf "$context"' EXIT

install -Ds "$binary" "$context/rootfs/usr/bin/ashlar"
for library in $(ldd "$binary" | grep -o '/[^ ]*'); do
    # Before version 2.34, glibc loads its resolver at run time.
    for file in "$library" "${library%/*}"/lib{nss_dns,nss_files,resolv}.so.2; do
        if [ -e "$file" ]; then install -D "$file" "$context/rootfs$file"; fi
    done
done
for bundle in /etc/ssl/certs/ca-certificates.crt /etc/pki/tls/certs/ca-bundle.crt; do
    if [ -e "$bundle" ]; then install -Dm644 "$bundle" "$context/rootfs$bundle"; fi
done
mkdir -p "$context/rootfs/etc" "$context"/mounts/{tmp,data,data{1..16}}
echo 'hosts: files dns' >"$context/rootfs/etc/nsswitch.conf"
cp "$(dirname "$0")/Dockerfile" "$context"
docker build --tag "${2:-ashlar}" "$context"

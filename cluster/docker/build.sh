#!/bin/bash
# Builds the images TAG and TAG-root from the programs on this machine: build.sh [BINARY [TAG]]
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
# For health checks, entry point scripts, `kubectl cp` and recovery.
for name in bash cat chmod chown cp curl df du env grep head ls mkdir mv printenv rm sleep tail tar test timeout touch true; do
    path=$(PATH=/usr/bin:/bin type -P "$name") || { echo "the image needs $name: install it" >&2; exit 1; }
    install "$path" "$context/rootfs/usr/bin"
done
for library in $(ldd "$context"/rootfs/usr/bin/* | grep -v ':$' | grep -o '/[^ ]*' | sort -u); do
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
echo root:x:0:0::/root:/bin/sh >"$context/rootfs/etc/passwd"
install "$(dirname "$0")"/{minio,mc} "$context/rootfs/usr/bin"
ln -s bash "$context/rootfs/usr/bin/sh"
ln -s minio "$context/rootfs/usr/bin/docker-entrypoint.sh"
ln -s usr/bin "$context/rootfs/bin"
cp "$(dirname "$0")/Dockerfile" "$context"
docker build --network none --target root --tag "${2:-ashlar}-root" "$context"
docker build --network none --tag "${2:-ashlar}" "$context"

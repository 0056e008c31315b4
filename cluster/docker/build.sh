#!/bin/bash
# Builds the images TAG and TAG-root from a binary and the current Debian packages: build.sh [BINARY [TAG]]
set -euo pipefail
binary=${1:-target/release/ashlar}
if [ ! -x "$binary" ]; then
    echo "$binary is not a program: run cargo build --release, or pass its path" >&2
    exit 1
fi
exec python3 -B "$(dirname "$(realpath "$0")")/../dist/local.py" image "$binary" "${2:-ashlar}"

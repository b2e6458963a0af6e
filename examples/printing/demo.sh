#!/usr/bin/env bash
# The sessions demo, in a temporary folder: demo.sh BUILD_FOLDER. `cargo xtask demo sessions` runs it on a new server.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
"$1/countersign" migrate --database secret://env/DATABASE_URL > /dev/null
"$1/examples/print-client" "$1/printing"

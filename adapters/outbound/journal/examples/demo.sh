#!/usr/bin/env bash
# The journal demo, in a temporary folder: demo.sh BUILD_FOLDER. `cargo xtask demo journal` runs it.
set -euo pipefail
PATH=$1:$1/examples:$PATH
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"

echo "== Append two events"
owners owners.journal "North Depot" "South Depot"
echo "== A new process rebuilds its state from the file, and appends a third"
owners owners.journal "East Depot"
echo "== Verify the hash chain"
countersign journal verify --registry facts owners.journal
echo "== Change one letter of the second event, and verify again"
perl -pi -e 's/South/Mouth/' owners.journal
if countersign journal verify --registry facts owners.journal; then
    echo "the change was not detected" >&2
    exit 1
fi

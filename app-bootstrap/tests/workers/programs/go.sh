#!/bin/sh
# The worker of the Go library. ../README.md describes the commands.
set -eu
root=$(realpath "$(dirname "$0")/../../../..")
program=$root/target/workers/go/tableworker

case $1 in
# These are the flags of the client's test.sh, so that both use the same build cache.
build) go -C "$root/shared-contract/clients/go/test" build -buildvcs=false '-gcflags=all=-N -l -dwarf=false' -o "$program" ./tableworker ;;
kinds) printf '%s\n' pgx sql-pgx sql-pq sql-bun ;;
run) exec "$program" "$2" ;;
esac

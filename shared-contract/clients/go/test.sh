#!/bin/sh
# Vets and tests the client, then the module in test/, which has the frameworks. The tests create their own databases
# and topics, and run the `countersign` binary from target/debug, or else from PATH.
set -eu
cd "$(dirname "$0")"
: "${COUNTERSIGN_TEST_POSTGRES_URL:?names a PostgreSQL 16 where databases may be created}"
: "${COUNTERSIGN_TEST_KAFKA_BOOTSTRAP:?names a Kafka broker where topics may be created}"
PATH="$PWD/../../../target/debug:$PATH"
# Most of a first run is spent compiling the frameworks, which is quicker without optimization.
unoptimized='-gcflags=all=-N -l -dwarf=false'
for module in . test; do
    go -C "$module" vet "$unoptimized" ./...
    go -C "$module" test "$unoptimized" -vet=off -count=1 -skip '^(TestInstallsFromAGitURL|TestWorkerAppliesEveryEventOnceThroughAKill|TestWorkerChecksItsModelsAgainstALateSchema)$' "$@" ./...
done

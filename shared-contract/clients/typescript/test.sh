#!/bin/sh
# Lints, type-checks and tests the client. The tests create their own databases and topics, and run the `countersign`
# binary from target/debug, or else from PATH.
set -eu
cd "$(dirname "$0")"
: "${COUNTERSIGN_TEST_POSTGRES_URL:?names a PostgreSQL 16 where databases may be created}"
: "${COUNTERSIGN_TEST_KAFKA_BOOTSTRAP:?names a Kafka broker where topics may be created}"
PATH="$PWD/../../../target/debug:$PWD/node_modules/.bin:$PATH"
node22_release=22.22.3
node22=$(cd ../../.. && pwd)/target/tools/node-$node22_release

install_node22() {
    rm -rf "$node22"
    if command -v micromamba > /dev/null; then
        micromamba create --quiet --yes --prefix "$node22" --override-channels --channel conda-forge "nodejs=$node22_release"
    else
        npm install --silent --ignore-scripts --no-audit --no-fund --global --prefix "$node22" \
            "node-linux-$(node -p process.arch)@$node22_release"
    fi
}

[ -x "$node22/bin/node" ] || install_node22
npm ci --prefix test-node22 --ignore-scripts --no-audit --no-fund --prefer-offline --silent &
install=$!
npm ci --ignore-scripts --no-audit --no-fund --prefer-offline --silent
wait "$install"
# Generating a client does not use the schema engine. These settings turn off its download and Prisma's telemetry.
PRISMA_SCHEMA_ENGINE_BINARY=/usr/bin/false CHECKPOINT_DISABLE=1 prisma generate --no-hints --schema test/schema.prisma
eslint --max-warnings 0 src test &
lint=$!
status=0
npm test --silent || status=$?
wait "$lint" || status=$?

# These tests import what `npm test` has compiled.
(tsc -p test-node22 && eslint --max-warnings 0 test-node22) &
lint=$!
PATH="$node22/bin:$PATH" node --test --test-concurrency=1 test-node22/*.test.ts || status=$?
wait "$lint" || status=$?
exit "$status"

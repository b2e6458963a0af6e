#!/bin/sh
# Lints, type-checks and tests the client. The tests create their own databases and topics, and run the `countersign`
# binary from target/debug, or else from PATH. `test.sh extended` runs the rest: packaging, Next.js, workers on each
# framework, Prisma 8, MikroORM 7 and the migration recipes.
set -eu
cd "$(dirname "$0")"
: "${COUNTERSIGN_TEST_POSTGRES_URL:?names a PostgreSQL 16 where databases may be created}"
: "${COUNTERSIGN_TEST_KAFKA_BOOTSTRAP:?names a Kafka broker where topics may be created}"
PATH="$PWD/../../../target/debug:$PWD/node_modules/.bin:$PATH"

install_next_application() {
    npm ci --prefix test-next --ignore-scripts --no-audit --no-fund --prefer-offline --silent
    mkdir -p test-next/node_modules/countersign/dist
    cp package.json test-next/node_modules/countersign
    cp -R dist/src test-next/node_modules/countersign/dist
}

npm ci --ignore-scripts --no-audit --no-fund --prefer-offline --silent
# Generating a client does not use the schema engine. These settings turn off its download and Prisma's telemetry.
PRISMA_SCHEMA_ENGINE_BINARY=/usr/bin/false CHECKPOINT_DISABLE=1 prisma generate --no-hints --schema test/schema.prisma
tsc
status=0
if [ "${1-}" = extended ]; then
    npm ci --prefix test-latest-orms --ignore-scripts --no-audit --no-fund --prefer-offline --silent
    install_next_application
    (tsc -p test-latest-orms && eslint --max-warnings 0 test-latest-orms test-next) &
    lint=$!
    node --test --test-concurrency=1 test-latest-orms/*.test.ts || status=$?
    node --test --test-concurrency=1 dist/test/packaging.test.js dist/test/next-build.js dist/test/worker-extended.js || status=$?
else
    eslint --max-warnings 0 src test &
    lint=$!
    find dist/test -name '*.test.js' ! -name packaging.test.js \
        -exec node --test --test-concurrency=3 --test-timeout=300000 {} + || status=$?
fi
wait "$lint" || status=$?
exit "$status"

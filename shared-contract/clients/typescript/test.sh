#!/bin/sh
# Lints, type-checks and tests the client. The tests create their own databases and topics, and run the `countersign`
# binary from target/debug, or else from PATH. `test.sh extended` runs the rest: packaging, Next.js, workers on each
# framework, and what needs Node.js 22.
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
    [ -x "$node22/bin/node" ] || install_node22
    npm ci --prefix test-node22 --ignore-scripts --no-audit --no-fund --prefer-offline --silent
    install_next_application
    (tsc -p test-node22 && eslint --max-warnings 0 test-node22 test-next) &
    lint=$!
    PATH="$node22/bin:$PATH" node --test --test-concurrency=1 test-node22/*.test.ts || status=$?
    node --test --test-concurrency=1 dist/test/packaging.test.js dist/test/next-build.js dist/test/worker-extended.js || status=$?
else
    eslint --max-warnings 0 src test &
    lint=$!
    find dist/test -name '*.test.js' ! -name packaging.test.js -exec node --test --test-concurrency=3 {} + || status=$?
fi
wait "$lint" || status=$?
exit "$status"

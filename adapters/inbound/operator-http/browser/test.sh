#!/bin/sh
# The console in a real Chromium, on a relay of its own with the `countersign` on the path. Screenshots of failed pages are
# left in target/console. `test.sh pictures` takes those of the docs instead. The production tests run `test.sh sso`.
# CI runs two of the test files, and `test.sh extended` runs the others.
set -eu
cd "$(dirname "$0")"
CHROMIUM=$(command -v chromium) || { echo "chromium is not installed" >&2; exit 1; }
export CHROMIUM
npm ci --ignore-scripts --no-audit --no-fund --silent
[ "${1-}" != sso ] || exec node --max-http-header-size=65536 --test-reporter=tap sso.mjs
: "${COUNTERSIGN_TEST_POSTGRES_URL:?names a PostgreSQL 16 where databases may be created}"
: "${COUNTERSIGN_TEST_KAFKA_BOOTSTRAP:?names a Kafka with the topic shop.events}"
: "${COUNTERSIGN_TEST_KAFKA_CLASSPATH:?names the jars of a Kafka distribution}"
[ "${1-}" != pictures ] || exec node pictures.mjs
if [ "${1-}" = extended ]; then select='!'; else select=; fi
exec find . -maxdepth 1 -name '*.test.mjs' ${select:+"$select"} \( -name console.test.mjs -o -name retries.test.mjs \) \
    -exec node --test --test-concurrency=1 --test-reporter=tap {} +

#!/bin/sh
# Lints, packages and tests the client. The tests create their own databases and topics, and run the `countersign`
# binary from target/debug, or else from PATH.
set -eu
cd "$(dirname "$0")"
: "${COUNTERSIGN_TEST_POSTGRES_URL:?names a PostgreSQL 16 where databases may be created}"
: "${COUNTERSIGN_TEST_KAFKA_BOOTSTRAP:?names a Kafka broker where topics may be created}"
PATH="$PWD/../../../target/debug:$PATH"
# PackagingTest needs the jar, so it is built before the tests. A test that hangs is interrupted, and prints each thread's stack.
exec mvn --batch-mode --no-transfer-progress -Dmaven.compiler.failOnWarning -DargLine=-XX:TieredStopAtLevel=1 \
    -Djunit.jupiter.execution.timeout.default=5m -Djunit.jupiter.execution.timeout.threaddump.enabled=true \
    test-compile jar:jar surefire:test "$@"

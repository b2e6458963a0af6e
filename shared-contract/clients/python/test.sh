#!/bin/sh
# Lints, type-checks and tests the client. The tests create their own databases and topics, and run the `countersign`
# binary from target/debug, or else from PATH. Arguments go to pytest.
set -eu
cd "$(dirname "$0")"
: "${COUNTERSIGN_TEST_POSTGRES_URL:?names a PostgreSQL 16 where databases may be created}"
: "${COUNTERSIGN_TEST_KAFKA_BOOTSTRAP:?names a Kafka broker where topics may be created}"
PATH="$PWD/../../../target/debug:$PATH"

[ -x .venv/bin/python ] || python3 -m venv .venv
.venv/bin/python -m pip install --quiet --no-compile -r requirements-test.txt
.venv/bin/python -m ruff check --no-cache
.venv/bin/python -m mypy
exec .venv/bin/python -m pytest -m 'not extended' "$@"

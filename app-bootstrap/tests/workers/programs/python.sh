#!/bin/sh
# The worker of the Python library. ../README.md describes the commands.
set -eu
root=$(realpath "$(dirname "$0")/../../../..")
client=$root/shared-contract/clients/python
environment=$root/target/workers/python

case $1 in
build)
    cat "$0" "$client/requirements-test.txt" | cmp -s - "$environment/installed.txt" && exit
    python3 -m venv "$environment"
    "$environment/bin/python" -m pip install --quiet -c "$client/requirements-test.txt" \
        asyncpg Django greenlet jsonschema-rs opentelemetry-sdk psycopg psycopg-binary psycopg-pool SQLAlchemy
    cat "$0" "$client/requirements-test.txt" > "$environment/installed.txt"
    ;;
kinds)
    printf '%s\n' psycopg asyncpg psycopg-async django django-pool \
        sqlalchemy-session sqlalchemy-core sqlalchemy-session-async sqlalchemy-core-async
    ;;
run) PYTHONPATH=${PYTHONPATH:+$PYTHONPATH:}$client exec "$environment/bin/python" -u "$client/test/table_worker.py" "$2" ;;
esac

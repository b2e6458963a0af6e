#!/bin/sh
# The worker in plain SQL. ../README.md describes the commands.
set -eu
here=$(dirname "$(realpath "$0")")
environment=$here/../../../../target/workers/sql

case $1 in
build)
    [ -x "$environment/bin/python" ] || python3 -m venv "$environment"
    "$environment/bin/python" -m pip install --quiet -c "$here/../../frameworks/requirements.txt" psycopg psycopg-binary
    ;;
kinds) echo psycopg ;;
run) exec "$environment/bin/python" -u "$here/sql.py" ;;
esac

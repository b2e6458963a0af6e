#!/bin/sh
# Runs the tests marked `extended`, and the handlers' tests again on SQLAlchemy 2.0.
# They need the same servers and binary as test.sh.
set -eu
cd "$(dirname "$0")"
PATH="$PWD/../../../target/debug:$PATH"
venv=$PWD/.venv/sqlalchemy-2.0

[ -x "$venv/bin/python" ] || python3 -m venv "$venv"
sed -E 's/^SQLAlchemy==.*/SQLAlchemy==2.0.59/; /^(mypy|ruff)==/d' requirements-test.txt > "$venv/requirements.txt"
"$venv/bin/python" -m pip install --quiet --no-compile -r "$venv/requirements.txt"
exec "$venv/bin/python" -m pytest -k 'extended or test_guards or test_misuse or test_project_setup or test_handlers or test_well_behaved'

#!/bin/sh
# Lints, type-checks and tests the client. The tests create their own databases and topics, and run the `countersign`
# binary from target/debug, or else from PATH. Arguments go to pytest, and leave out the second run, on Django 6.1.
set -eu
cd "$(dirname "$0")"
: "${COUNTERSIGN_TEST_POSTGRES_URL:?names a PostgreSQL 16 where databases may be created}"
: "${COUNTERSIGN_TEST_KAFKA_BOOTSTRAP:?names a Kafka broker where topics may be created}"
PATH="$PWD/../../../target/debug:$PATH"
django6=$PWD/.venv/django6

# Django 6 needs Python 3.12 or later.
create_django6_environment() {
    for python in python3 python3.14 python3.13 python3.12 "${PYENV_ROOT:-$HOME/.pyenv}"/versions/3.*/bin/python3; do
        if "$python" -c 'import ensurepip, sys; sys.exit(sys.version_info < (3, 12))' 2> /dev/null; then
            "$python" -m venv "$django6"
            return
        fi
    done
    if command -v micromamba > /dev/null; then
        micromamba create --quiet --yes --prefix "$django6" --override-channels --channel conda-forge python=3.12 pip
    else
        .venv/bin/python -m pip install --quiet uv
        .venv/bin/uv venv --quiet --seed --python 3.12 "$django6"
    fi
}

[ -x .venv/bin/python ] || python3 -m venv .venv
.venv/bin/python -m pip install --quiet --no-compile -r requirements-test.txt
.venv/bin/python -m ruff check --no-cache
.venv/bin/python -m mypy
.venv/bin/python -m pytest "$@"
[ $# -eq 0 ] || exit 0

[ -x "$django6/bin/python" ] || create_django6_environment
sed -E 's/^Django==.*/Django==6.1.4/; /^(mypy|ruff)==/d' requirements-test.txt > "$django6/requirements.txt"
"$django6/bin/python" -m pip install --quiet --no-compile -r "$django6/requirements.txt"
exec "$django6/bin/python" -m pytest -k 'django or test_misuse or test_project_setup'

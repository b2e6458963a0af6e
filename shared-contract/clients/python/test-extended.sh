#!/bin/sh
# Runs the tests marked `extended`, the Django tests again on Django 6.1, and the handlers' tests on SQLAlchemy 2.0.
# They need the same servers and binary as test.sh.
set -eu
cd "$(dirname "$0")"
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
        [ -x .venv/bin/python ] || python3 -m venv .venv
        .venv/bin/python -m pip install --quiet uv
        .venv/bin/uv venv --quiet --seed --python 3.12 "$django6"
    fi
}

[ -x "$django6/bin/python" ] || create_django6_environment
sed -E 's/^Django==.*/Django==6.1.4/; s/^SQLAlchemy==.*/SQLAlchemy==2.0.44/; /^(mypy|ruff)==/d' \
    requirements-test.txt > "$django6/requirements.txt"
"$django6/bin/python" -m pip install --quiet --no-compile -r "$django6/requirements.txt"
exec "$django6/bin/python" -m pytest -k 'extended or django or test_misuse or test_project_setup or test_handlers or test_well_behaved'

#!/bin/sh
# Lints, builds and tests the applications that hold the guides' recipes for NestJS, Micronaut, Rails and PDO. It needs
# the packages of `xtask/setup.sh frameworks`, and the `countersign` binary on PATH. Arguments go to pytest.
set -eu
cd "$(dirname "$0")"
: "${COUNTERSIGN_TEST_POSTGRES_URL:?names a PostgreSQL 16 where databases and roles may be created}"
clients=$PWD/../clients

build_nestjs() (
    cd nestjs
    npm ci --ignore-scripts --no-audit --no-fund --prefer-offline --silent
    PATH="$PWD/node_modules/.bin:$PATH"

    tsc -p "$clients/typescript/tsconfig.build.json" --typeRoots node_modules/@types --outDir node_modules/countersign/dist
    cp "$clients/typescript/package.json" node_modules/countersign

    tsc
    eslint --max-warnings 0 src
    node --test dist/side-writes.test.js
)

build_micronaut() {
    mvn --batch-mode --quiet -Dmaven.test.skip --file "$clients/java" install
    mvn --batch-mode --quiet --file micronaut clean compile dependency:copy-dependencies
}

rubocop --cache false --format quiet rails
phpcs --standard=PSR12 pdo
build_nestjs
build_micronaut

[ -x .venv/bin/python ] || python3 -m venv .venv
.venv/bin/python -m pip install --quiet --no-compile --constraint "$clients/python/requirements-test.txt" \
    jsonschema-rs psycopg psycopg-binary pytest
PYTHONPATH=$clients/python exec .venv/bin/python -m pytest -p no:cacheprovider test_recipes.py "$@"

#!/bin/sh
# Runs the tests with the tag `extended`. One of them needs the Quarkus application, which takes the client from the
# local Maven repository.
set -eu
cd "$(dirname "$0")"

mvn --batch-mode --quiet -Dmaven.test.skip install
mvn --batch-mode --quiet -Dquarkus.analytics.disabled=true --file test-quarkus clean package
exec ./test.sh -Pextended "$@"

#!/bin/sh
# Runs the tests with the tag `extended`. One of them needs the Quarkus application, which takes the client from the
# local Maven repository. It then runs the tests of Spring's commits on the earlier supported versions of Spring.
set -eu
cd "$(dirname "$0")"

mvn --batch-mode --quiet -Dmaven.test.skip install
mvn --batch-mode --quiet -Dquarkus.analytics.disabled=true --file test-quarkus clean package
./test.sh -Pextended "$@"

# SpringCommitChecks and SpringHooks read Spring's stack frames, which any release can change. As in an application, the
# classes stay compiled for the version in pom.xml.
mvn --batch-mode --quiet test-compile
for version in 6.2.19 7.0.12; do
    PATH="$PWD/../../../target/debug:$PATH" mvn --batch-mode --no-transfer-progress -DargLine=-XX:TieredStopAtLevel=1 \
        -Dtest=CompletionTest,LateAppendTest -Dspring.version="$version" surefire:test
done

#!/bin/sh
# Installs the client into a new module, which compiles its dependencies again, kills a worker under `serve`, and starts
# one before its schema. It needs the same servers as test.sh.
set -eu
cd "$(dirname "$0")"
PATH="$PWD/../../../target/debug:$PATH"
exec go -C test test -count=1 -run '^(TestInstallsFromAGitURL|TestWorkerAppliesEveryEventOnceThroughAKill|TestWorkerChecksItsModelsAgainstALateSchema)$' .

#!/bin/sh
# Installs the client into a new module, which compiles its dependencies again, and kills a worker under `serve`.
# It needs the same servers as test.sh.
set -eu
cd "$(dirname "$0")"
PATH="$PWD/../../../target/debug:$PATH"
exec go -C test test -count=1 -run '^(TestInstallsFromAGitURL|TestWorkerAppliesEveryEventOnceThroughAKill)$' .

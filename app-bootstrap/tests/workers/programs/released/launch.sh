#!/bin/sh
# Builds or runs a worker that follows the last release's guide, with the library of any tree:
# launch.sh build|run LANGUAGE TREE FOLDER
#
# The program goes into FOLDER. It borrows the drivers of the table's program, so build that first.
set -eu
here=$(realpath "$(dirname "$0")")
drivers=$here/../../../../../target/workers/$2
client=$3/shared-contract/clients/$2
mkdir -p "$4"
cd "$4"

case "$1 $2" in
"build python") ;;
"run python") PYTHONPATH=$client exec "$drivers/bin/python" -B "$here/worker.py" ;;

"build typescript")
    cp -R "$client/src" "$client/package.json" "$client"/tsconfig*.json "$here/worker.mjs" .
    ln -s "$drivers/node_modules" .
    node_modules/.bin/tsc -p tsconfig.build.json
    ;;
"run typescript") exec node worker.mjs ;;

"build java")
    javac -proc:none -nowarn -cp "$(cat "$drivers/classpath")" -d . "$client"/src/main/java/countersign/*.java "$here/GuideWorker.java"
    ;;
"run java") exec java -XX:TieredStopAtLevel=1 -XX:+UseSerialGC -cp ".:$(cat "$drivers/classpath")" GuideWorker ;;

"build go")
    cp "$here/main.go" .
    go mod init worker
    go mod edit -require countersign@v0.0.0 -replace "countersign=$client"
    go mod tidy
    go build -buildvcs=false
    ;;
"run go") exec ./worker ;;
esac

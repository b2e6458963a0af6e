#!/bin/sh
# Usage: read.sh python|java BROKERS TOPIC COUNT
# Reads COUNT records with that language's CloudEvents SDK and prints each event as a line of JSON.
set -eu
cd "$(dirname "$0")"
language=$1
shift
mkdir -p ../../../target/cloudevents
work=$(cd ../../../target/cloudevents && pwd)
if [ "$language" = python ]; then
    [ -x "$work/venv/bin/python" ] || python3 -m venv "$work/venv"
    "$work/venv/bin/python" -m pip install --quiet --disable-pip-version-check -r requirements.txt >&2
    exec "$work/venv/bin/python" read.py "$@"
fi
mvn --batch-mode --quiet org.apache.maven.plugins:maven-dependency-plugin:3.11.0:build-classpath \
    "-Dmdep.outputFile=$work/classpath" >&2
classpath=$(cat "$work/classpath")
javac -Xlint:all,-classfile -Werror -proc:none -cp "$classpath" -d "$work" Read.java
exec java -cp "$work:$classpath" Read "$@"

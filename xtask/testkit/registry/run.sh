#!/usr/bin/env bash
# Runs a program of this folder with the libraries that it needs, which it installs once: run.sh FILE ARGUMENT…
set -euo pipefail
here=$(dirname "$(realpath "$0")") program=$1
shift
tmp=$here/../../../target/tmp
mkdir -p "$tmp"

if [[ $program == *.java ]]; then
    # shellcheck source=../../services/fetch.sh
    source "$here/../../services/fetch.sh"
    jars="$(fetch avro)/*"
    classes=$(mktemp -d)
    trap 'rm -r "$classes"' EXIT
    javac -Xlint:all,-classfile,-path -Werror -proc:none -encoding UTF-8 -cp "$jars" -d "$classes" "$here"/*.java
    java -Xmx256m -XX:TieredStopAtLevel=1 -cp "$classes:$jars" "${program%.java}" "$@"
    exit
fi

venv=$tmp/registry-venv
(
    flock 9
    if ! cmp -s "$here/requirements.txt" "$venv/requirements.txt"; then
        python3 -m venv "$venv"
        "$venv/bin/python" -m pip install --quiet --no-compile -r "$here/requirements.txt"
        cp "$here/requirements.txt" "$venv"
    fi
) 9> "$venv.lock" >&2 < /dev/null
exec "$venv/bin/python" "$here/$program" "$@"

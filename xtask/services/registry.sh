#!/usr/bin/env bash
# Runs an in-memory Apicurio schema registry in the foreground: registry.sh FOLDER PORT
#
# FOLDER/url appears when its Confluent-compatible API answers. It is killed when its standard input ends.
set -euo pipefail
source "$(dirname "$0")/fetch.sh"
folder=$(realpath "$1") port=$2

archive=$(fetch registry)
cd "$folder"
tar -xzf "$archive"/*.tar.gz

ready() {
    {
        printf 'GET /apis/ccompat/v6/subjects HTTP/1.0\r\nHost: localhost\r\n\r\n' >&4
        read -r answer <&4
    } 2> /dev/null 4<> "/dev/tcp/127.0.0.1/$port" && [[ $answer == *" 200 "* ]]
}
announce KILL "http://127.0.0.1:$port/apis/ccompat/v6" ready
exec java -Xmx400m -XX:TieredStopAtLevel=1 -Dquarkus.http.host=127.0.0.1 "-Dquarkus.http.port=$port" -jar ./*-runner.jar

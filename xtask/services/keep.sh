#!/usr/bin/env bash
# Keeps a shared test fixture's servers running: keep.sh FOLDER PID
#
# They read FOLDER/lifeline, a FIFO, and stop when this script closes it: when process PID has ended, or when no test
# has locked FOLDER/users for 30 seconds.
set -euo pipefail
folder=$1 run=$2
exec 3<> "$folder/lifeline" 4< "$folder/users"
idle=0
while sleep 1 && kill -0 "$run" 2> /dev/null; do
    if flock --nonblock 4; then
        ((++idle < 30)) || break
        flock --unlock 4
    else
        idle=0
    fi
done
rm -f "$folder/ready"
exec 3>&- 4<&-
sleep 3
rm -rf "$folder"
kill -0 "$run" 2> /dev/null || rm -rf "${folder%/*}"

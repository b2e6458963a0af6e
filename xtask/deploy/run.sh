#!/usr/bin/env bash
# Runs one script of parts/ in private namespaces, and removes what it leaves: run.sh BINARY PART
# The engines' logs stay in target/deploy-test/PART.
set -euo pipefail
binary=$(realpath -m "$1")
part=$2
cd "$(dirname "$0")/../.."
export PATH=$PWD/target/tools/bin:$PATH:/usr/sbin

# require DESCRIPTION COMMAND...
require() {
    if ! "${@:2}" > /dev/null 2>&1; then
        echo "deploy-test needs $1; see xtask/README.md#deployment-tests" >&2
        exit 1
    fi
}

[ "$part" = testcontainers ] || require "an executable at $binary" test -f "$binary" -a -x "$binary"
require "root" test "$EUID" = 0
require "cgroup v1" test -e /sys/fs/cgroup/memory/tasks
require "permission to create namespaces" unshare --net --mount --pid --cgroup --fork true
require "Debian 12" grep -x VERSION_CODENAME=bookworm /etc/os-release
require "micromamba" command -v micromamba

# Nothing can be downloaded inside the namespaces.
xtask/setup.sh deployment
xtask/deploy/install.sh "$PWD/target/tools/engines"
# shellcheck source=../services/fetch.sh
source xtask/services/fetch.sh
postgres_home > /dev/null
kafka_home > /dev/null
if [ "$part" = testcontainers ]; then
    cargo fetch --quiet --locked
    fetch debezium > /dev/null
    fetch registry > /dev/null
fi

logs=$PWD/target/deploy-test/$part
rm -rf "$logs"
mkdir -p "$logs"

# PostgreSQL runs as another user, who must be able to enter this folder.
work=$(mktemp -d /var/tmp/countersign-deploy.XXXXXX)
chmod 711 "$work"

# A part has its own /var/tmp, which would hide a binary from build.sh.
[ "$part" = testcontainers ] || install -D "$binary" "$work/deployed/countersign"
binary=$work/deployed/countersign

# Cgroups outlive namespaces, so the containers' are created below one that can be removed.
cgroups=()
while IFS=: read -r _ controller path; do
    [ -z "$controller" ] || cgroups+=("/sys/fs/cgroup/${controller#name=}$path/${work##*/}")
done < /proc/self/cgroup

enter_cgroups() {
    for cgroup in "${cgroups[@]}"; do
        mkdir "$cgroup"
        if [ -e "$cgroup/cpuset.cpus" ]; then
            cp "$cgroup"/../cpuset.{cpus,mems} "$cgroup"
        fi
        echo "$BASHPID" > "$cgroup/cgroup.procs"
    done
}

clean_up() {
    trap '' INT TERM PIPE
    # unshare ignores other signals. Its end kills every process in the namespaces.
    jobs -rp | xargs --no-run-if-empty kill -KILL
    while grep --quiet --no-messages --recursive --include=tasks . "${cgroups[0]}"; do
        sleep 0.2
    done

    rm -rf "$work"
    find "${cgroups[@]}" -depth -type d -delete
}
trap clean_up EXIT

(
    enter_cgroups
    export DEPLOY_TEST_BINARY=$binary DEPLOY_TEST_WORK=$work DEPLOY_TEST_LOGS=$logs
    exec setpriv --pdeathsig KILL unshare --net --mount --pid --uts --ipc --cgroup --mount-proc --kill-child \
        xtask/deploy/host.sh "$PWD/xtask/deploy/parts/$part.sh"
) &
wait $!

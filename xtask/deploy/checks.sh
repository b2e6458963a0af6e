# The paths, waits and assertions of the scripts that run inside the namespaces.
# shellcheck shell=bash disable=SC2034 # The scripts that source this file use its variables.
shopt -s inherit_errexit
set -o errtrace
trap 'echo "failed at ${BASH_SOURCE[0]}:$LINENO" >&2' ERR

# This also keeps the scripts away from the developer's own engine and cluster.
work=${DEPLOY_TEST_WORK:?start this script with cargo xtask deploy-test}
binary=${DEPLOY_TEST_BINARY:?}
logs=${DEPLOY_TEST_LOGS:?}
deploy=$(dirname "$(realpath "${BASH_SOURCE[0]}")")
root=$(realpath "$deploy/../..")
engines=$root/target/tools/engines

step() { echo "--- $1 (at $SECONDS s)"; }

fail() {
    echo "$1" >&2
    exit 1
}

# daemon PROGRAM ARGUMENT...: runs a program until the namespaces end.
daemon() { "$@" > "$logs/$1.log" 2>&1 & }

# eventually COMMAND...: repeats a command until it succeeds, and shows its last output if it never does.
eventually() {
    local deadline=$((SECONDS + 300)) output
    until output=$("$@" 2>&1); do
        ((SECONDS < deadline)) || fail "timed out waiting for: $*"$'\n'"$output"
        sleep 1
    done
}

# prints PATTERN COMMAND...: requires that a command succeeds, and that a line of its output matches.
prints() {
    local output
    if ! output=$("${@:2}" 2>&1) || ! grep -qE -- "$1" <<< "$output"; then
        fail "expected '$1' from $2, which printed:"$'\n'"$output"
    fi
}

fails() { ! "$@"; }

# documented PAGE HEADING: runs the first shell block below a heading of the manual.
documented() {
    local commands
    commands=$(awk -v heading="$2" '
        $0 ~ "^#+ " heading "$" { found = 1 }
        inside && $0 == "```" { exit }
        inside { print }
        found && $0 == "```sh" { inside = 1 }' "$root/$1")
    bash -euo pipefail -c "${commands:?$1 has no commands under $2}"
}

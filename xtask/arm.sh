#!/usr/bin/env bash
# Cross-builds a debug binary for Linux on ARM, and runs the demo and a relay under QEMU: arm.sh [COMMIT]
#
# It builds COMMIT, or HEAD. It needs Debian or Ubuntu on x86-64, and the servers of `cargo xtask services up`.
set -euo pipefail
cd "$(dirname "$0")/.."
commit=${1:-HEAD}
work=$PWD/target/arm
triple=aarch64-unknown-linux-gnu
binary=$work/$triple/debug/countersign
events=200

if [ ! -e target/services/env ]; then
    echo "the test servers are not running; start them with 'cargo xtask services up'" >&2
    exit 2
fi
# shellcheck source=/dev/null
source target/services/env

install_tools() {
    local as_root=()
    [ "$(id -u)" = 0 ] || as_root=(sudo)

    if ! hash aarch64-linux-gnu-g++ qemu-aarch64-static jq 2> /dev/null; then
        "${as_root[@]}" apt-get -q update
        "${as_root[@]}" apt-get -q -y install --no-install-recommends g++-aarch64-linux-gnu qemu-user-static jq
    fi
    rustup target add $triple
}

build() (
    rm -rf "$work/source"
    mkdir -p "$work/source"
    git archive "$commit" | tar -x -C "$work/source"
    cd "$work/source"

    # Like xtask/cc.sh, this keeps OpenSSL and librdkafka from being optimized.
    printf '#!/bin/sh\nexec aarch64-linux-gnu-gcc "$@" -O0 -g0\n' | install /dev/stdin "$work/cc"

    # librdkafka's configure script reads only the plain variables, so the host's compiler gets its own.
    export CC=$work/cc CXX=aarch64-linux-gnu-g++ HOST_CC=cc
    export CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER=aarch64-linux-gnu-gcc
    export CARGO_INCREMENTAL=0 LIBZ_SYS_STATIC=1
    cargo build --locked --target $triple --target-dir "$work" --package app-bootstrap --bin countersign
)

emulated=(qemu-aarch64-static -L /usr/aarch64-linux-gnu "$binary")

kafka_tool() {
    java -cp "$COUNTERSIGN_TEST_KAFKA_CLASSPATH" "org.apache.kafka.tools.$1" \
        --bootstrap-server "$COUNTERSIGN_TEST_KAFKA_BOOTSTRAP" --topic "$name" "${@:2}"
}

clean_up() {
    [ -z "${relay-}" ] || kill "$relay" 2> /dev/null || true
    psql -q "$COUNTERSIGN_TEST_POSTGRES_URL" -c "DROP DATABASE IF EXISTS $name (FORCE)"
    kafka_tool TopicCommand --delete --if-exists
    rm -rf "$project"
}

# Runs the sample project. Kafka's own consumer must read every appended event, in order.
relay_events() {
    psql -q "$COUNTERSIGN_TEST_POSTGRES_URL" -c "CREATE DATABASE $name"
    kafka_tool TopicCommand --create --partitions 1
    export DATABASE_URL=${COUNTERSIGN_TEST_POSTGRES_URL%/*}/$name

    "${emulated[@]}" init
    sed -i "s/localhost:9092/$COUNTERSIGN_TEST_KAFKA_BOOTSTRAP/; s/\"shop\.events\"/\"$name\"/" countersign.toml
    "${emulated[@]}" migrate
    "${emulated[@]}" contracts publish
    "${emulated[@]}" serve &
    relay=$!

    for _ in $(seq $events); do cat append.sql; done | psql -qAt "$DATABASE_URL" -v ON_ERROR_STOP=1 > appended
    kafka_tool consumer.ConsoleConsumer --partition 0 --offset earliest --max-messages $events --timeout-ms 180000 |
        jq -r .eventId > consumed
    diff appended consumed

    kill "$relay"
    wait "$relay"
    relay=
    echo "ARM: the demo passed, and $(wc -l < consumed) of $events events arrived in order"
}

install_tools
build

name=arm$$
project=$(mktemp -d)
trap clean_up EXIT
cd "$project"
"${emulated[@]}" demo
relay_events

#!/usr/bin/env bash
# xtask starts both servers through testcontainers, tests the store and the producer on them, and removes them.
set -euo pipefail
source "$(dirname "$0")/../checks.sh"

step "build the images"
"$deploy/images.sh" postgres kafka

step "run the tests"
cd "$root"
unset COUNTERSIGN_TEST_POSTGRES_URL COUNTERSIGN_TEST_KAFKA_BOOTSTRAP
# These come from the outer `cargo xtask`, and would make some build scripts run again.
unset "${!CARGO_PKG_@}" "${!CARGO_MANIFEST_@}"
export COUNTERSIGN_TEST_SERVICES=containers COUNTERSIGN_TEST_INSTALL=0 CARGO_NET_OFFLINE=true
cargo xtask test --test postgres --test kafka -p outbound-persistence-postgres -p outbound-messaging-kafka

step "both containers ran, and none is left"
for image in postgres:16 apache/kafka:4.3.1; do
    prints "$image" docker events --since 1 --until "$(date +%s.%N)" --filter event=destroy
done
prints '^0$' docker info --format '{{.Containers}}'

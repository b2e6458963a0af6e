#!/usr/bin/env bash
# Builds and tests a copy of the example outside the workspace, with a fresh lock file and the crates of the last commit.
# The copy also gets libraries whose features would change the workspace's build. It needs the test services.
set -euo pipefail
root=$(git -C "$(dirname "$0")" rev-parse --show-toplevel)
copy=$(mktemp -d)
trap 'rm -rf "$copy"' EXIT
cp -r "$root/examples/orders/." "$root/rust-toolchain.toml" "$copy"
cd "$copy"
sed -i -e '/^\[lints\]/,/^$/d' -e "s|path = \"[^\"]*\"|git = \"file://$root\"|" Cargo.toml
cat >> Cargo.toml << 'TOML'
rustls = "0.23"
sqlx = { version = "0.9.1", default-features = false, features = ["macros", "migrate"] }
tokio-postgres = "0.7"
TOML
mv standalone/host.rs tests/
export CARGO_TARGET_DIR=$root/target/standalone CARGO_PROFILE_DEV_DEBUG=false CARGO_INCREMENTAL=0 CC=${CC:-$root/xtask/cc.sh}
DATABASE_URL=$COUNTERSIGN_TEST_POSTGRES_URL cargo test --tests

# The production check reads the repository's lock file, so the copy must have resolved the same clients.
for client in rdkafka rdkafka-sys sqlx; do
    diff <(grep -A1 -x "name = \"$client\"" Cargo.lock) <(grep -A1 -x "name = \"$client\"" "$root/Cargo.lock")
done
if grep -x 'name = "portfolio"' Cargo.lock; then
    echo "the relay crate includes the demo" >&2
    exit 1
fi

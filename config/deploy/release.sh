#!/usr/bin/env bash
# Builds a stamped release: config/deploy/release.sh FILE [RESULT]
#
# RESULT is the test result for the checked-out commit, from CI or `cargo xtask test --release-tier --extended`;
# the default is target/evidence/result.json. Needs cargo-auditable.
set -euo pipefail
file=$(realpath -m "${1:?usage: release.sh FILE [RESULT]}")
result=${2:+$(realpath -m "$2")}
cd "$(dirname "$0")/../.."

stamp=$(cargo xtask stamp ${result:+"$result"})
COUNTERSIGN_STAMP=$stamp config/deploy/build.sh "$file"

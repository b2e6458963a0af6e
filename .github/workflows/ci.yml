name: CI
on:
  push:
    branches: [main]
  pull_request:
  workflow_call:
permissions:
  contents: read
# A new commit cancels the run of its pull request. A run on main or for a release always finishes.
concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}
jobs:
  test:
    strategy:
      fail-fast: false
      matrix:
        include:
          - {tier: ci, command: .ci/run}
          - {tier: extended, command: cargo xtask test --release-tier --extended}
    name: ${{ matrix.tier }}
    runs-on: ubuntu-24.04
    # The suite installs Debian's packages, including Chromium. The journal's full-disk test needs user namespaces.
    container:
      image: rust:1.100.1-bookworm
      options: --privileged
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
        with:
          # The compatibility tests read earlier releases from the history.
          fetch-depth: 0
          persist-credentials: false
      - run: git config --global --add safe.directory "$PWD"
      - uses: jdx/mise-action@v4
      # A release is tested without a cache.
      - uses: Swatinem/rust-cache@v2
        if: github.ref_type != 'tag'
        with:
          save-if: ${{ github.ref == 'refs/heads/main' }}
          cache-on-failure: true
      # The step has its own limit, so that the logs of a run that hangs are uploaded too.
      - run: mkdir -p target && ${{ matrix.command }} 2>&1 | tee target/tests.log
        shell: bash
        timeout-minutes: 85
      - uses: actions/upload-artifact@v4
        if: matrix.tier == 'extended'
        with:
          name: evidence
          path: target/evidence/result.json
      # The output includes the log of each process that a failed test started.
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: logs-${{ matrix.tier }}
          path: |
            target/tests.log
            target/services/*.log

  containers:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    env:
      COUNTERSIGN_TEST_SERVICES: containers
      COUNTERSIGN_TEST_INSTALL: "0"
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: Swatinem/rust-cache@v2
        if: github.ref_type != 'tag'
        with:
          save-if: ${{ github.ref == 'refs/heads/main' }}
      - run: cargo run --package xtask --features containers -- services up
      - name: Use both servers
        shell: bash
        run: |
          # shellcheck source=/dev/null
          source target/services/env
          psql "$COUNTERSIGN_TEST_POSTGRES_URL" -v ON_ERROR_STOP=1 \
            -c "SELECT pg_create_logical_replication_slot('slot_' || n, 'pgoutput', true) FROM generate_series(1, 40) n"
          java -cp "$COUNTERSIGN_TEST_KAFKA_CLASSPATH" org.apache.kafka.tools.TopicCommand \
            --bootstrap-server "$COUNTERSIGN_TEST_KAFKA_BOOTSTRAP" --describe --topic shop.events
      - run: cargo run --package xtask --features containers -- services down
      - if: failure()
        run: cat target/services/services.log

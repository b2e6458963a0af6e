name: Release
on:
  push:
    tags: ["v[0-9]*"]
permissions:
  contents: read
concurrency:
  group: release-${{ github.ref }}
jobs:
  tag:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Compare the tag with the version
        run: grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml

  ci:
    needs: tag
    uses: ./.github/workflows/ci.yml

  packages:
    needs: ci
    runs-on: ubuntu-24.04
    # The builder's glibc is the oldest that the binary runs on.
    container:
      image: rust:1.100.1-bookworm
      options: --privileged
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
          persist-credentials: false
      - run: git config --global --add safe.directory "$PWD"
      - uses: jdx/mise-action@v4
      - run: mkdir -p target && cargo xtask test --release-tier 2>&1 | tee target/tests.log
        shell: bash
      - run: cargo xtask dist
      - uses: actions/upload-artifact@v4
        with:
          name: dist
          path: target/dist
      # The output includes the log of each process that a failed test started.
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: release-tier-logs
          path: |
            target/tests.log
            target/services/*.log

  draft:
    needs: packages
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: dist
      - run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --generate-notes -- *
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}

  # These binaries are built and started, but not tested. No other job of the tested release depends on them.
  untested:
    needs: ci
    continue-on-error: true
    strategy:
      fail-fast: false
      matrix:
        include:
          - {runner: ubuntu-22.04-arm, platform: linux-aarch64}
          - {runner: macos-15, platform: macos-arm64}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    env:
      LIBZ_SYS_STATIC: "1"
      PLATFORM: ${{ matrix.platform }}
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: cargo build --release --locked --package app-bootstrap --no-default-features
      - run: target/release/countersign --version
      - run: tar -czf "countersign-${GITHUB_REF_NAME#v}-$PLATFORM-untested.tar.gz" README.md CHANGELOG.md docs runbooks -C "$PWD/config/deploy" Dockerfile -C "$PWD/target/release" countersign
      - uses: actions/upload-artifact@v4
        with:
          name: untested-${{ matrix.platform }}
          path: countersign-*-untested.tar.gz

  attach-untested:
    needs: [draft, untested]
    continue-on-error: true
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          pattern: untested-*
          merge-multiple: true
      - run: sha256sum -- *.tar.gz > SHA256SUMS-untested
      - run: gh release upload "$GITHUB_REF_NAME" -- *
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}

# Runs .ci/run, which says and installs what it needs. This file only gives it a fresh machine, root, and what earlier runs have built.
name: ci
on:
  push:
    branches: [main]
  pull_request:
  # release.yml
  workflow_call:
permissions:
  contents: read
concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: true

jobs:
  ci:
    # Its redis-server is 7.0, with which the tests compare.
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    steps:
      - uses: actions/checkout@v4
        with:
          # .ci/run builds an older version from the history.
          fetch-depth: 0
      - name: Restore compiled dependencies
        uses: actions/cache@v4
        with:
          path: |
            ~/.cargo/registry
            ~/.cargo/git
            target/debug
            target/older/*/holdfast
          key: cargo-${{ hashFiles('Cargo.lock', 'Cargo.toml', 'rust-toolchain.toml') }}
          restore-keys: cargo-
      # The key names the files that list the packages. An installed set of packages is never changed, so there are no restore-keys.
      - name: Restore Python and Node packages of the tests
        uses: actions/cache@v4
        with:
          path: target/clients
          key: clients-${{ hashFiles('tests/harness/src/foreign_clients.rs', 'tests/system/applications/mod.rs') }}
      - uses: actions/setup-node@v4
        with:
          node-version: 26
      # .ci/install gets the newest Redis and Valkey, and MinIO, from conda-forge.
      - uses: mamba-org/setup-micromamba@v2
      # Tests make loop devices, network namespaces and containers with systemd. Only root may do that.
      - name: .ci/run
        run: sudo env "HOME=$HOME" "PATH=$PATH" HOLDFAST_CACHE=off .ci/run
      # What the next run compiles again would only fill the cache.
      - name: Keep only dependencies
        run: sudo env "HOME=$HOME" "PATH=$PATH" cargo clean --workspace

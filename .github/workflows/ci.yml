# All checks are in .ci/run, so that you can run the same on your own computer.
name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 150
    container:
      # tests/setup.sh installs Debian's packages. The version of Rust is `rust-version` in Cargo.toml.
      image: rust:1.100-bookworm
      # The tests create network namespaces and mounts, and need a PID 1 that reaps orphans.
      # Without the host's /dev, the partitions of a new loop device would not appear.
      options: --privileged --init -v /dev:/dev
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
          # The tests build the last release from the history.
          fetch-depth: 0
      - uses: actions/cache@v6
        with:
          path: ~/.cache/bootfabric/released
          key: released-${{ hashFiles('tests/released/releases.txt') }}
      # The checkout belongs to another user than the container's root.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      # The runner's Ubuntu forbids that, also in a privileged container. Some tests run as the user `nobody`.
      - name: Let ordinary users make user namespaces
        run: sysctl --ignore kernel.apparmor_restrict_unprivileged_userns=0
      - uses: actions/setup-node@v7
        with:
          node-version: 26
      - run: rustup component add clippy rustfmt
      # Keeps the compiled libraries and cargo-nextest, but not the crates of this workspace.
      - uses: Swatinem/rust-cache@v2
      - run: .ci/run

# The long tests, those that need the registries of container images, and the README's commands in a minimal Debian.
# docs/internals/contributing.md describes the jobs.
name: Weekly

on:
  schedule:
    # Sunday, in UTC. GitHub delays the jobs that begin at a full hour most.
    - cron: '23 2 * * 0'
  workflow_dispatch:

permissions:
  contents: read

jobs:
  long:
    name: ${{ matrix.name }}
    strategy:
      fail-fast: false
      matrix:
        include:
          # Each run has a new id, and keeps it when you repeat the run.
          - name: storm, SEED=${{ github.run_id }}
            command: |
              tests/setup.sh test
              tests/released/build.sh --unoptimised
              SEED=${{ github.run_id }} MINUTES=15 tests/run.sh --soak --no-capture soak_a_short_storm
          - name: verify
            command: make verify
          - name: distributions
            command: make distributions
          - name: debian-12
            command: tests/in-debian.sh 12 demo test
          - name: debian-13
            command: tests/in-debian.sh 13 demo test
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    # The same container and sysctl as in ci.yml, which gives the reasons.
    container:
      image: rust:1.100-bookworm
      options: --privileged --init -v /dev:/dev
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
          # The last release is built from the history.
          fetch-depth: 0
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - name: Let ordinary users make user namespaces
        run: sysctl --ignore kernel.apparmor_restrict_unprivileged_userns=0
      # tests/setup.sh takes Kubernetes from conda-forge.
      - uses: mamba-org/setup-micromamba@v3
        if: matrix.name == 'verify'
        with:
          init-shell: none
      - run: ${{ matrix.command }}
        shell: bash

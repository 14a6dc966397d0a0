name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  checks:
    runs-on: ubuntu-latest
    timeout-minutes: 180
    # The checks install their servers from Debian's packages, which needs root.
    container:
      image: rust:1-bookworm
      # The tests leave orphaned processes, which only an init process reaps. Their PostgreSQL
      # servers share /dev/shm, which has only 64 MB by default.
      options: --init --shm-size 2g
    steps:
      - uses: actions/checkout@v5
        with:
          # scripts/test-released extracts the released versions from the history.
          fetch-depth: 0
          persist-credentials: false
      - name: Let root use the checkout, which belongs to the runner's user
        run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - name: Install the Rust that rust-toolchain.toml selects
        run: rustup toolchain install --no-self-update
      - name: Install micromamba, without which the MySQL tests are skipped
        uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: .ci/run

name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 4 * * 1"

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  checks:
    name: Debian (${{ matrix.debian }})
    if: github.event_name != 'schedule'
    strategy:
      fail-fast: false
      matrix:
        # These are Debian 12 and 13, which have different releases of every server.
        debian: [bookworm, trixie]
    runs-on: ubuntu-latest
    timeout-minutes: 180
    # The checks install their servers from Debian's packages, which needs root.
    container:
      image: rust:1-${{ matrix.debian }}
      # The tests leave orphaned processes, which only an init process reaps. Their PostgreSQL
      # servers share /dev/shm, which has only 64 MB by default.
      options: --init --shm-size 2g
    steps:
      - uses: actions/checkout@v5
        with:
          # scripts/test-released extracts the previous release from the history.
          fetch-depth: 0
          persist-credentials: false
      - name: Let root use the checkout, which belongs to the runner's user
        run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - name: Install the Rust that rust-toolchain.toml selects
        run: rustup toolchain install --no-self-update
      - uses: Swatinem/rust-cache@v2
        with:
          key: ${{ matrix.debian }}
      - run: .ci/run

  readme:
    name: Without servers (${{ matrix.system }})
    if: github.event_name != 'schedule'
    strategy:
      fail-fast: false
      matrix:
        system: [macos-latest, windows-latest]
    runs-on: ${{ matrix.system }}
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Install the Rust that rust-toolchain.toml selects
        run: rustup toolchain install --no-self-update
      - uses: Swatinem/rust-cache@v2
      - run: cargo run -p two_ports -- --drive
      - run: cargo test
      - run: cargo test --lib -p zklock-macros -p zklock-runtime --features mysql,postgres,redis,sqlite,zookeeper

  # zklock relies on the internals of sqlx, so a new release of a dependency can break it without
  # any change in this repository.
  weekly:
    name: The newest dependencies, and MySQL
    if: github.event_name == 'schedule'
    runs-on: ubuntu-latest
    timeout-minutes: 180
    container:
      image: rust:1-trixie
      options: --init --shm-size 2g
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Install the Rust that rust-toolchain.toml selects
        run: rustup toolchain install --no-self-update
      - name: Install micromamba, with which scripts/test installs MySQL
        uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: cargo update
      - run: scripts/test
      - run: scripts/test --mysql
        if: ${{ !cancelled() }}
